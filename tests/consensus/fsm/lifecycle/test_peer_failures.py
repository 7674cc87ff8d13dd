"""Tests for peer failure reports."""

from quorate.consensus.fsm.lifecycle.peer_failures import MAX_RECORDS, REASSIGN_MS
from quorate.consensus.fsm.records.core import PeerFailure
from quorate.consensus.protocol.commands import CloseSession, OpenSession, PeerDescriptor
from quorate.consensus.protocol.events import PeerFailureEvent
from tests.consensus.fsm.harness import TTL_MS, LogHarness, check_invariants, copy_of, new


def last(log: LogHarness) -> PeerFailure:
    return log.machine.failures[max(log.machine.failures)]


def failure_events(log: LogHarness) -> list[str]:
    return [event.kind for event in log.changes[-1].events if isinstance(event, PeerFailureEvent)]


def after_losing_peer_a() -> LogHarness:
    """Return a harness in which peer `a` failed while running two tasks, and peer `b` is alive.

    A third task depends on one of the two interrupted tasks.
    """
    log = LogHarness()
    log.open("a")
    log.open("b")
    log.submit(new(1), new(2), new(3, after=(1,)))
    log.claim(1)
    log.claim(2)
    log.elapsed += TTL_MS - 10
    log.open("b")
    log.wait(10)
    return log


def test_session_expiry_records_impact_and_failover_plan() -> None:
    log = after_losing_peer_a()
    assert failure_events(log) == ["assessed"]
    failure = last(log)
    assert (failure.peer, failure.kind, failure.correlated) == ("a", "silent", False)
    assert (failure.lost, failure.quarantined, failure.dependents, failure.unserved) == (2, 0, 1, [])
    assert (failure.plan, failure.expected_ms, len(failure.open)) == ("elsewhere", REASSIGN_MS, 2)
    check_invariants(log.machine)


def test_peer_failure_is_marked_recovered_when_all_interrupted_tasks_restart_or_end() -> None:
    log = after_losing_peer_a()
    log.claim(1, "b")
    assert failure_events(log) == []
    log.cancel(2)
    assert failure_events(log) == ["recovered"]
    assert last(log).recovered_elapsed == log.elapsed
    assert not last(log).returned_elapsed
    log.open("a", 2)
    assert failure_events(log) == ["returned"]
    assert last(log).returned_elapsed == log.elapsed
    check_invariants(log.machine)


def test_failure_report_lists_handlers_that_no_remaining_peer_can_run() -> None:
    log = LogHarness()
    log.open("a")
    log.submit(new(1))
    log.claim(1)
    other = PeerDescriptor("", 10, ("other",))
    log.elapsed += TTL_MS - 10
    log.done(OpenSession("b", 1, TTL_MS, other), "b")
    log.wait(10)
    assert (last(log).plan, last(log).unserved, last(log).expected_ms) == ("await", ["h"], 0)


def test_peer_restart_is_recorded_as_peer_failure_even_if_its_session_has_not_expired() -> None:
    log = LogHarness()
    log.open("a")
    log.submit(new(1))
    log.claim(1)
    log.open("a", 2)
    assert failure_events(log) == ["assessed", "returned"]
    assert (last(log).kind, last(log).plan) == ("restarted", "elsewhere")
    log.claim(1, "a", 2)
    assert failure_events(log) == ["recovered"]


def test_graceful_shutdown_is_not_a_failure() -> None:
    log = LogHarness()
    log.open("a")
    log.submit(new(1))
    log.claim(1)
    log.done(CloseSession("a", 1), "a")
    assert not log.machine.failures


def test_simultaneous_failures_are_marked_correlated() -> None:
    log = LogHarness()
    log.open("a")
    log.open("b")
    log.wait(TTL_MS)
    log.wait(0)
    assert [(failure.peer, failure.correlated, failure.plan) for failure in log.machine.failures.values()] == [
        ("a", False, "none"),
        ("b", True, "none"),
    ]


def test_only_recent_failures_are_retained() -> None:
    log = LogHarness()
    log.submit(new(1))
    log.open("a")
    log.claim(1)
    for incarnation in range(2, MAX_RECORDS + 3):
        log.open("a", incarnation)
    assert sorted(log.machine.failures) == list(range(2, MAX_RECORDS + 2))
    assert copy_of(log.machine)._store.peer_failures.recovering == log.machine._store.peer_failures.recovering == {}
    log.claim(1, "a", MAX_RECORDS + 2)
    check_invariants(log.machine)
