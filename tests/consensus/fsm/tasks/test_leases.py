"""Tests for peer sessions, lease expiry and poison task detection."""

import pytest

from quorate.consensus.protocol.commands import (
    Claim,
    CloseSession,
    Finish,
    Limits,
    LogEntry,
    MakeReady,
    OpenSession,
    PeerDescriptor,
    SetLimits,
    SetResult,
    UpdateSession,
)
from quorate.consensus.protocol.commands.entry import Expiry, SessionRef
from tests.consensus.fsm.harness import TTL_MS, LogHarness, check_invariants, encode, id_of, new, ready_head

PEERS = ("a", "b", "c")


def three(tasks: int = 3) -> LogHarness:
    """Return a harness with tasks 1, 2 and 3 running on peers a, b and c."""
    log = LogHarness()
    for peer in PEERS:
        log.open(peer)
    log.submit(*[new(number) for number in range(1, tasks + 1)])
    for number, peer in enumerate(PEERS, start=1):
        log.claim(number, peer)
    return log


def renew(log: LogHarness, *peers: str) -> None:
    for peer in peers:
        incarnation = log.machine.sessions[peer].incarnation
        log.renew(peer)
        log.done(UpdateSession(peer, incarnation, 10), peer, incarnation)


def lose(log: LogHarness, *peers: str) -> None:
    """Let the sessions of `peers` expire while renewing all others."""
    others = [peer for peer in log.machine.sessions if peer not in peers]
    log.wait(TTL_MS - 1_000)
    renew(log, *others)
    log.wait(1_000)
    renew(log, *others)


def expire(log: LogHarness, session: SessionRef) -> None:
    log.raw(encode(LogEntry(log.elapsed, log.wall_ms << 16, False, [], Expiry(session))))


def test_session_ends_only_when_an_entry_expires_it() -> None:
    log = three()
    log.raw(encode(LogEntry(10 * TTL_MS, log.wall_ms << 16, False, [])))
    assert list(log.machine.sessions) == list(PEERS)
    expire(log, SessionRef("b", log.machine.sessions["b"].opened_index))
    assert list(log.machine.sessions) == ["a", "c"]
    assert log.state(2) == "ready"


@pytest.mark.parametrize("incarnation", [1, 2])
def test_expiry_ignores_session_that_was_opened_again(incarnation: int) -> None:
    log = three()
    before = SessionRef("a", log.machine.sessions["a"].opened_index)
    log.open("a", incarnation)
    expire(log, before)
    expire(log, SessionRef("unknown", 1))
    assert (list(log.kinds()), sorted(log.machine.sessions)) == ([], list(PEERS))


def test_tasks_of_expired_session_return_to_their_original_queue_position() -> None:
    log = three(4)
    order = [task.id for task in ready_head(log.machine, ("h",), 9)]
    lose(log, "a")
    assert log.state(1) == "ready"
    assert [task.id for task in ready_head(log.machine, ("h",), 9)] == [id_of(1), *order]
    assert [log.task(2).state, log.task(3).state] == ["running", "running"]
    log.rejected(Finish(id_of(1), 1, (SetResult(b"1"),)), "stale_fence", "fence")
    check_invariants(log.machine)


def test_restarted_peer_replaces_its_session_and_its_tasks_are_requeued() -> None:
    log = three()
    log.open("a", 2)
    assert log.kinds() == ["requeued", "replaced", "opened", "assessed", "returned"]
    assert (log.task(1).state, log.task(1).peer_failures) == ("ready", 1)
    assert log.machine.sessions["a"].running == 0
    log.rejected(OpenSession("a", 1, TTL_MS, PeerDescriptor("", 1, ())), "superseded")
    check_invariants(log.machine)


def test_reopening_session_updates_stored_peer_metadata() -> None:
    log = three()
    log.open("a")
    assert log.kinds() == []
    log.done(OpenSession("a", 1, 9_000, PeerDescriptor("http://x:1", 5, ("h", "more"))))
    assert log.kinds() == ["renewed"]
    session = log.machine.sessions["a"]
    assert (session.slots, session.ttl_ms, session.running) == (5, 9_000, 1)
    assert list(log.machine.handlers) == ["h", "more"]
    check_invariants(log.machine)


def test_closing_session_gracefully_requeues_its_tasks_without_counting_a_failure() -> None:
    log = three()
    log.done(CloseSession("a", 1))
    assert log.kinds() == ["requeued", "closed"]
    assert (log.task(1).state, log.task(1).peer_failures) == ("ready", 0)
    log.rejected(CloseSession("a", 1), "no_session")
    log.rejected(UpdateSession("a", 1, 3), "no_session")
    check_invariants(log.machine)


def test_tasks_are_requeued_in_submission_order(log: LogHarness) -> None:
    log.submit(*[new(number) for number in range(1, 6)])
    for number in (4, 2, 5, 1, 3):
        log.claim(number)
    log.wait(TTL_MS)
    assert log.tasks_of("requeued") == [id_of(number) for number in range(1, 6)]


def test_tasks_running_on_a_peer_are_suspected_as_poison_when_only_that_peer_crashes() -> None:
    log = three()
    lose(log, "a")
    assert [log.task(number).peer_failures for number in (1, 2, 3)] == [1, 0, 0]
    assert not log.machine._store.peer_failures.losses.records, "the other peers have been active since"
    check_invariants(log.machine)


def test_tasks_are_not_suspected_as_poison_when_several_peers_crash_together() -> None:
    log = three()
    log.wait(TTL_MS)
    log.wait(0)
    log.wait(0)
    assert [log.task(number).peer_failures for number in (1, 2, 3)] == [0, 0, 0]
    assert [log.task(number).state for number in (1, 2, 3)] == ["ready"] * 3
    check_invariants(log.machine)


def test_tasks_are_not_suspected_as_poison_when_one_outage_expires_sessions_one_by_one() -> None:
    log = three()
    log.wait(1_000)
    renew(log, "b")
    log.wait(1_000)
    renew(log, "c")
    log.wait(TTL_MS - 2_000)
    assert log.task(1).peer_failures == 1
    log.wait(1_000)
    assert [log.task(number).peer_failures for number in (1, 2)] == [0, 0]
    check_invariants(log.machine)
    renew(log, "c")
    log.wait(TTL_MS)
    assert log.task(3).peer_failures == 1, "c renewed its session, so its failure is independent"


def test_tasks_are_not_suspected_as_poison_when_whole_cluster_restarts() -> None:
    log = three()
    for incarnation in range(2, 20):
        log.entry([], first_of_term=True)
        for number, peer in enumerate(PEERS, start=1):
            log.open(peer, incarnation)
            assert log.state(number) == "ready"
        check_invariants(log.machine)
        assert [log.task(number).peer_failures for number in (1, 2, 3)] == [0, 0, 0]
        for number, peer in enumerate(PEERS, start=1):
            log.claim(number, peer, incarnation)


def test_poison_task_is_quarantined_after_crashing_too_many_peers() -> None:
    log = three()
    log.done(SetLimits(Limits(poison_limit=3)))
    for failures, peer in enumerate(("a", "b", "c"), start=1):
        log.open(peer, failures + 1)
        assert log.task(1).peer_failures == failures
        if failures < 3:
            following = PEERS[failures]
            log.claim(1, following, 1)
            renew(log, *[other for other in PEERS if other != peer])
    assert (log.state(1), log.task(1).reason) == ("held", "quarantined")
    assert "quarantined" in log.kinds()
    check_invariants(log.machine)
    log.done(MakeReady(id_of(1)))
    assert (log.state(1), log.task(1).peer_failures, log.task(1).reason) == ("ready", 0, "")


def test_suspected_poison_task_leaves_quarantine_if_another_peer_crashed_at_the_same_time() -> None:
    log = three()
    log.done(SetLimits(Limits(poison_limit=1)))
    log.open("a", 2)
    assert log.state(1) == "held"
    log.open("b", 2)
    assert [log.state(1), log.state(2)] == ["ready", "ready"]
    assert log.kinds() == ["unquarantined", "requeued", "replaced", "opened", "assessed", "returned"]
    check_invariants(log.machine)


def test_two_peer_crashes_count_as_unrelated_if_second_peer_claimed_a_task_in_between() -> None:
    """Claiming a task proves that the second peer outlived the first, so one outage did not cause both crashes."""
    log = three(4)
    log.open("a", 2)
    log.claim(4, "b")
    log.open("b", 2)
    assert [log.task(1).peer_failures, log.task(2).peer_failures] == [1, 1]


@pytest.mark.parametrize("slots", [1, 999])
def test_events_per_log_entry_are_bounded_when_sessions_of_fully_loaded_peers_expire(slots: int) -> None:
    log = LogHarness()
    log.open("a", slots=slots)
    log.open("b", slots=slots)
    log.submit(*[new(number) for number in range(1, 2 * slots + 1)])
    for peer, first in (("a", 1), ("b", slots + 1)):
        claims = tuple((id_of(number), 0) for number in range(first, first + slots))
        assert "" not in log.done(Claim(peer, 1, claims), peer)
    log.wait(TTL_MS)
    while log.machine.sessions:
        assert len(log.changes[-1].events) <= slots + 2, "one event per attempt, plus session and failure"
        log.entry([])
    assert log.machine.ready_count == 2 * slots
    assert not log.machine.sessions
