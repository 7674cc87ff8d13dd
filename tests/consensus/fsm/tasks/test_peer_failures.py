"""A peer fails: what that meant, what is done about it, and what became of it, on the record."""

from quorate.consensus.fsm.records.peer_failures import PeerFailure
from quorate.consensus.fsm.tasks.peer_failures import MAX_RECORDS, REASSIGN_MS
from quorate.consensus.protocol.commands import CloseSession, OpenSession, PeerDescriptor
from quorate.consensus.protocol.events import PeerFailureEvent
from tests.consensus.fsm.harness import TTL_MS, LogHarness, check_invariants, copy_of, new


def last(log: LogHarness) -> PeerFailure:
    return log.machine.failures[max(log.machine.failures)]


def failure_events(log: LogHarness) -> list[str]:
    return [event.kind for event in log.changes[-1].events if isinstance(event, PeerFailureEvent)]


def after_losing_peer_a() -> LogHarness:
    """Two attempts, on a peer beside which there is another; something waits for the first."""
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


def test_a_peer_that_falls_silent_is_assessed_and_its_work_planned_in_the_entry_that_finds_it() -> None:
    log = after_losing_peer_a()
    assert failure_events(log) == ["assessed"]
    failure = last(log)
    assert (failure.peer, failure.kind, failure.correlated) == ("a", "silent", False)
    assert (failure.lost, failure.quarantined, failure.dependants, failure.unserved) == (2, 0, 1, [])
    assert (failure.plan, failure.expected_ms, len(failure.open)) == ("elsewhere", REASSIGN_MS, 2)
    check_invariants(log.machine)


def test_it_is_recovered_when_all_it_was_running_runs_again_or_has_ended() -> None:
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


def test_what_only_the_lost_peer_could_run_awaits_one_that_can() -> None:
    log = LogHarness()
    log.open("a")
    log.submit(new(1))
    log.claim(1)
    other = PeerDescriptor("", 10, ("other",))
    log.elapsed += TTL_MS - 10
    log.done(OpenSession("b", 1, TTL_MS, other), "b")
    log.wait(10)
    assert (last(log).plan, last(log).unserved, last(log).expected_ms) == ("await", ["h"], 0)


def test_a_peer_back_before_its_session_ended_has_failed_as_well_and_is_there_again() -> None:
    log = LogHarness()
    log.open("a")
    log.submit(new(1))
    log.claim(1)
    log.open("a", 2)
    assert failure_events(log) == ["assessed", "returned"]
    assert (last(log).kind, last(log).plan) == ("restarted", "elsewhere")
    log.claim(1, "a", 2)
    assert failure_events(log) == ["recovered"]


def test_whoever_leaves_in_peace_has_not_failed() -> None:
    log = LogHarness()
    log.open("a")
    log.submit(new(1))
    log.claim(1)
    log.done(CloseSession("a", 1), "a")
    assert not log.machine.failures


def test_peers_lost_together_are_told_as_such() -> None:
    log = LogHarness()
    log.open("a")
    log.open("b")
    log.wait(TTL_MS)
    assert [(one.peer, one.correlated, one.plan) for one in log.machine.failures.values()] == [
        ("a", False, "none"),
        ("b", True, "none"),
    ]


def test_the_last_so_many_are_kept_whatever_became_of_them() -> None:
    log = LogHarness()
    log.submit(new(1))
    log.open("a")
    log.claim(1)
    for life in range(2, MAX_RECORDS + 3):
        log.open("a", life)
    assert sorted(log.machine.failures) == list(range(2, MAX_RECORDS + 2))
    assert copy_of(log.machine)._store.recovering == log.machine._store.recovering == {}
    log.claim(1, "a", MAX_RECORDS + 2)
    check_invariants(log.machine)
