"""Tests for locks, semaphores and elections."""

from itertools import product
from typing import Any

import pytest
from msgspec.msgpack import encode

from quorate.consensus.fsm.coordination import wait_queues
from quorate.consensus.fsm.records.coordination import attempt_lease
from quorate.consensus.protocol.commands import (
    Acquire,
    Claim,
    Finish,
    ForceRelease,
    OpenClientSession,
    Proclaim,
    Release,
    Requeue,
    SetResult,
    Withdraw,
)
from quorate.consensus.protocol.commands.coordination import UNLIMITED
from quorate.consensus.protocol.commands.entry import Expiry, LogEntry
from quorate.consensus.protocol.events import LockEvent
from quorate.scheduling.model.effects import CustomEvent, StagedRelease
from tests.consensus.fsm.coordination.builders import (
    acquire,
    acquire_command,
    begin,
    end,
    held,
    holders,
    release,
    waiting,
)
from tests.consensus.fsm.harness import LogHarness, check_invariants, id_of, new


@pytest.fixture
def log() -> LogHarness:
    """Return a state machine test harness in which four client sessions are open."""
    log = LogHarness()
    begin(log, "a", "b", "c", "d")
    return log


def test_release_grants_lock_to_next_waiter_in_same_log_entry(log: LogHarness) -> None:
    _, first = acquire(log, "a", "door")
    assert len(acquire(log, "b", "door")) == 1
    assert (held(log, "door"), waiting(log, "door")) == (["a"], ["b"])
    release(log, "a", "door")
    assert held(log, "door") == ["b"]
    assert holders(log, "door")[0].fence > first
    assert log.kinds() == ["released", "granted"]
    check_invariants(log.machine)


def test_release_wakes_only_one_waiter(log: LogHarness) -> None:
    for session in "abcd":
        acquire(log, session, "door")
    release(log, "a", "door")
    assert log.kinds() == ["released", "granted"]


def test_repeated_acquire_is_idempotent(log: LogHarness) -> None:
    acquire(log, "a", "door")
    ticket = acquire(log, "b", "door")
    acquire(log, "c", "door")
    assert acquire(log, "b", "door") == ticket
    release(log, "a", "door")
    granted = acquire(log, "b", "door")
    assert granted == acquire(log, "b", "door") == (*ticket, holders(log, "door")[0].fence)
    assert waiting(log, "door") == ["c"]


def test_lock_is_reentrant_for_same_owner(log: LogHarness) -> None:
    granted = acquire(log, "a", "door", key="outer")
    assert acquire(log, "a", "door", key="inner") == granted
    release(log, "a", "door", key="inner")
    release(log, "a", "door", key="inner")  # The repeated release has no effect.
    assert held(log, "door") == ["a"]
    release(log, "a", "door", key="outer")
    assert held(log, "door") == []
    assert len(log.machine.coordination.primitives) == 0


def test_release_rejects_stale_fencing_token(log: LogHarness) -> None:
    _, fence = acquire(log, "a", "door")
    release(log, "a", "door")
    acquire(log, "a", "door", key="again")
    log.rejected(Release("lock", "default", "door", "a", "", fence), "not_held", "fence")
    log.rejected(Release("lock", "default", "door", "b", "", holders(log, "door")[0].fence), "not_held", "fence")


def test_failed_nonblocking_acquire_reports_who_holds_the_lock(log: LogHarness) -> None:
    acquire(log, "a", "door")
    assert "held by a" in log.rejected(acquire_command("b", "door", wait_ms=0), "held").detail


def test_waiting_writer_blocks_new_readers(log: LogHarness) -> None:
    acquire(log, "a", "book", share=1)
    acquire(log, "b", "book", share=1)
    acquire(log, "c", "book")
    acquire(log, "d", "book", share=1)
    assert (held(log, "book"), waiting(log, "book")) == (["a", "b"], ["c", "d"])
    release(log, "a", "book")
    release(log, "b", "book")
    assert (held(log, "book"), waiting(log, "book")) == (["c"], ["d"])
    release(log, "c", "book")
    assert held(log, "book") == ["d"]
    check_invariants(log.machine)


def test_read_lock_cannot_be_upgraded_but_write_lock_holder_can_take_read_lock(log: LogHarness) -> None:
    acquire(log, "a", "book", share=1)
    log.rejected(acquire_command("a", "book", key="more"), "cannot_upgrade", "shared")
    granted = acquire(log, "b", "other")
    assert acquire(log, "b", "other", key="read", share=1) == granted


def test_semaphore_counts_permits_of_all_acquisitions_towards_its_limit(log: LogHarness) -> None:
    pool: dict[str, Any] = {"kind": "semaphore", "limit": 3}
    acquire(log, "a", "pool", share=1, key="1", **pool)
    acquire(log, "a", "pool", share=1, key="2", **pool)
    assert len(acquire(log, "b", "pool", share=2, **pool)) == 1
    assert len(acquire(log, "c", "pool", share=1, **pool)) == 1, "must not overtake the larger request"
    log.rejected(acquire_command("d", "pool", kind="semaphore", limit=4, share=1), "limit_mismatch", "limit")
    log.rejected(acquire_command("d", "pool", share=4, **pool), "too_many_permits", "permits")
    end(log, "a")
    assert held(log, "pool", "semaphore") == ["b", "c"]
    check_invariants(log.machine)


def test_waiters_are_ordered_by_priority_then_arrival(log: LogHarness) -> None:
    acquire(log, "a", "door")
    acquire(log, "b", "door")
    acquire(log, "c", "door", priority=5)
    acquire(log, "d", "door", priority=5)
    assert waiting(log, "door") == ["c", "d", "b"]


def test_holder_inherits_priority_of_waiter(log: LogHarness) -> None:
    """High-priority session `c` waits for a lock held by `b`, so `b` overtakes `d` in another lock's queue."""
    acquire(log, "a", "inner")
    acquire(log, "b", "outer")
    acquire(log, "d", "inner", priority=3)
    acquire(log, "b", "inner")
    assert waiting(log, "inner") == ["d", "b"]
    acquire(log, "c", "outer", priority=9)
    assert waiting(log, "inner") == ["b", "d"]
    check_invariants(log.machine)


def test_lock_holder_uses_priority_inherited_from_waiter_when_requesting_other_locks(log: LogHarness) -> None:
    acquire(log, "a", "inner")
    acquire(log, "b", "outer")
    acquire(log, "c", "outer", priority=9)
    acquire(log, "d", "inner", priority=3)
    acquire(log, "b", "inner")
    assert waiting(log, "inner") == ["b", "d"]


def test_waiter_is_removed_after_timeout(log: LogHarness) -> None:
    acquire(log, "a", "door")
    acquire(log, "b", "door", wait_ms=500)
    log.wait(498)
    assert waiting(log, "door") == ["b"]
    log.wait(1)
    assert log.kinds() == ["abandoned"]
    assert waiting(log, "door") == []


def test_expired_session_releases_lock_after_lock_delay(log: LogHarness) -> None:
    acquire(log, "a", "door", delay_ms=3_000)
    acquire(log, "b", "door")
    log.wait(9_000)
    log.renew_clients("b", "c")
    log.wait(900)
    log.wait(100)
    assert ("lost" in log.kinds(), held(log, "door"), waiting(log, "door")) == (True, [], ["b"])
    check_invariants(log.machine)
    log.wait(2_900)
    assert held(log, "door") == []
    log.wait(100)
    assert held(log, "door") == ["b"]
    assert [name for name in "ab" if log.machine.coordination.renewable_session(name)] == ["b"]


def test_gracefully_closed_session_frees_its_lock_without_delay(log: LogHarness) -> None:
    acquire(log, "a", "door", delay_ms=3_000)
    acquire(log, "b", "door")
    end(log, "a")
    assert held(log, "door") == ["b"]


def test_withdrawing_lock_request_removes_it_whether_waiting_or_granted(log: LogHarness) -> None:
    acquire(log, "a", "door")
    acquire(log, "b", "door")
    log.done(Withdraw("lock", "default", ("door",), "b", "", "k"))
    assert waiting(log, "door") == []
    log.done(Withdraw("lock", "default", ("door",), "a", "", "k"))
    log.done(Withdraw("lock", "default", ("door",), "a", "", "k"))
    assert held(log, "door") == []


def test_request_for_several_locks_completes_when_all_of_them_are_acquired(log: LogHarness) -> None:
    acquire(log, "a", "y")
    (request,) = acquire(log, "b", "x", "y", "z")
    assert (held(log, "x"), held(log, "z")) == (["b"], [])
    assert not log.machine.coordination.is_fully_granted(request)
    release(log, "a", "y")
    assert log.machine.coordination.is_fully_granted(request)
    assert len(acquire(log, "b", "x", "y", "z")) == 4
    check_invariants(log.machine)
    release(log, "b", "y")
    assert (held(log, "x"), held(log, "y"), held(log, "z")) == (["b"], [], ["b"]), "only y is released"


def test_locks_acquired_together_are_released_individually(log: LogHarness) -> None:
    acquire(log, "a", "x", "y", "z")
    for left, name in ((("x", "y"), "z"), (("y",), "x")):
        release(log, "a", name)
        assert [name for name in "xyz" if held(log, name)] == list(left)
        check_invariants(log.machine)


def test_deadlock_detection_accounts_for_queue_order_changed_by_priority_inheritance(log: LogHarness) -> None:
    """Regression test: the state machine raised an exception when deadlock detection ignored inherited priority."""
    acquire(log, "b", "inner")
    acquire(log, "a", "outer")
    acquire(log, "c", "shared", share=1)
    acquire(log, "d", "shared", priority=10)
    acquire(log, "b", "outer", priority=50)
    log.rejected(acquire_command("a", "shared", "inner", share=1, key="both"), "deadlock", "name")


def test_multi_lock_request_releases_already_acquired_locks_on_timeout(log: LogHarness) -> None:
    acquire(log, "a", "y")
    acquire(log, "b", "x", "y", "z", wait_ms=100)
    acquire(log, "c", "x")
    log.wait(200)
    assert held(log, "x") == ["c"]
    log.rejected(acquire_command("d", "w", "x", wait_ms=0), "held")


def test_deadlock_rejection_describes_cycle(log: LogHarness) -> None:
    for session, name in ("ax", "by", "cz"):
        acquire(log, session, name)
    acquire(log, "a", "y")
    acquire(log, "b", "z")
    detail = log.rejected(acquire_command("c", "x"), "deadlock", "name").detail
    assert detail.endswith("c -> lock 'x' -> a -> lock 'y' -> b -> lock 'z' -> c")


def test_request_for_several_locks_is_aborted_if_waiting_for_its_next_lock_would_deadlock(log: LogHarness) -> None:
    acquire(log, "d", "s")
    acquire(log, "c", "r")
    (request,) = acquire(log, "c", "s", "q", key="2")
    acquire(log, "b", "q")
    acquire(log, "b", "r", key="2")  # Session b now waits for c.
    log.rejected(acquire_command("c", "t", "q", key="3"), "deadlock", "name")
    release(log, "d", "s")
    assert log.machine.coordination.tickets_of(request) == []
    assert "deadlock" in log.kinds()
    assert (held(log, "s"), held(log, "r")) == ([], ["c"])
    check_invariants(log.machine)


def test_semaphore_deadlocks_only_when_all_holders_are_blocked(log: LogHarness) -> None:
    pool: dict[str, Any] = {"kind": "semaphore", "limit": 2, "share": 1}
    acquire(log, "a", "pool", **pool)
    acquire(log, "b", "pool", **pool)
    acquire(log, "c", "door")
    acquire(log, "a", "door")
    assert len(acquire(log, "c", "pool", key="1", **pool)) == 1, "no deadlock, because b can still release"
    log.done(Withdraw("semaphore", "default", ("pool",), "c", "", "1"))
    acquire(log, "b", "door")
    log.rejected(acquire_command("c", "pool", key="2", **pool), "deadlock", "name")


def test_deadlock_detection_gives_up_on_semaphore_with_too_many_holders(
    log: LogHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(wait_queues, "SEARCH_LIMIT", 2)
    acquire(log, "a", "door")
    for session in "bc":
        acquire(log, session, "s", kind="semaphore", share=1, limit=2)
        acquire(log, session, "door", key="2")
    assert len(acquire(log, "a", "s", kind="semaphore", share=1, limit=2)) == 1


def test_lock_held_by_task_is_freed_at_once_on_requeue_but_after_a_delay_on_peer_crash(log: LogHarness) -> None:
    log.open()
    log.submit(new(1))
    log.claim(1)
    lease = attempt_lease(log.task(1))
    acquire(log, lease, "door", delay_ms=1_000)
    acquire(log, "a", "door")
    log.done(Finish(id_of(1), log.task(1).fence, (Requeue("stopping"),)))
    assert held(log, "door") == ["a"]
    release(log, "a", "door")
    log.claim(1)
    lost = attempt_lease(log.task(1))
    acquire(log, lost, "door", delay_ms=1_000)
    log.open(incarnation=2)  # The peer restarts and loses the attempt.
    assert (held(log, "door"), "lost" in log.kinds()) == ([], True)
    log.rejected(acquire_command("a", "door", wait_ms=0), "held")
    log.rejected(acquire_command(lost, "other"), "no_session", "session")
    check_invariants(log.machine)


def test_number_of_locks_held_by_one_task_attempt_is_limited(log: LogHarness) -> None:
    log.open()
    log.submit(new(1))
    log.claim(1)
    lease = attempt_lease(log.task(1))
    acquire(log, lease, *[f"n{number}" for number in range(16)])
    log.rejected(acquire_command(lease, "one more", key="2"), "too_many_held", "names")


def test_handler_can_release_lock_atomically_with_commit_of_its_task_result(log: LogHarness) -> None:
    log.open()
    for number, is_broken in ((1, False), (2, True)):
        log.submit(new(number))
        log.claim(number)
        lease = attempt_lease(log.task(number))
        _, fence = acquire(log, lease, "door")
        acquire(log, "a", "door", key=f"{number}")
        if is_broken:
            log.done(ForceRelease("lock", "default", "door", fence, "", "ann", is_immediate=True))
        ops = (SetResult(b"1"), StagedRelease("lock", "default", "door", fence), CustomEvent("done"))
        result = log.done(Finish(id_of(number), log.task(number).fence, ops))
        assert result == (["staged_refused", "not_held"] if is_broken else [])
        assert held(log, "door") == ["a"]
        release(log, "a", "door")
    check_invariants(log.machine)


def test_acquire_rejects_reused_idempotency_key(log: LogHarness) -> None:
    acquire(log, "a", "x", "y")
    assert acquire(log, "a", "x", "y")
    log.rejected(acquire_command("a", "x"), "key_reused", "Idempotency-Key")
    log.rejected(acquire_command("a", "x", "y", share=1), "key_reused", "Idempotency-Key")


@pytest.mark.parametrize("ending", ["release", "close", "lease", "immediate"])
def test_revoked_holder_keeps_others_out_until_it_confirms_or_its_lease_ends(log: LogHarness, ending: str) -> None:
    ticket, fence = acquire(log, "a", "door")
    acquire(log, "b", "door")
    log.done(ForceRelease("lock", "default", "door", 0, "stuck", "ann"))
    log.rejected(acquire_command("a", "door"), "not_held", "owner")
    assert held(log, "door") == ["a"]
    check_invariants(log.machine)
    if ending == "release":
        release(log, "a", "door")
    elif ending == "close":
        end(log, "a")
    elif ending == "lease":
        log.raw(encode(LogEntry(log.elapsed, log.wall_ms << 16, False, [], Expiry(revoked=(ticket,)))))
    else:
        log.done(ForceRelease("lock", "default", "door", fence, "", "ann", is_immediate=True))
    assert held(log, "door") == ["b"]
    assert not log.machine.coordination.revoked_from("a")


def test_audit_record_of_forced_lock_release_is_kept_for_one_week(log: LogHarness) -> None:
    _, fence = acquire(log, "a", "door")
    acquire(log, "b", "door")
    log.rejected(ForceRelease("lock", "default", "door", fence + 7, "", "ann"), "not_held", "fence")
    assert log.done(ForceRelease("lock", "default", "door", fence, "stuck since noon", "ann", True)) == [str(fence)]
    assert held(log, "door") == ["b"]
    end(log, "b")
    primitive = log.machine.coordination.primitives.get(("lock", "default", "door"))
    assert primitive is not None
    assert primitive.broken is not None
    assert (primitive.broken.principal, primitive.broken.reason, primitive.broken.fence) == (
        "ann",
        "stuck since noon",
        fence,
    )
    check_invariants(log.machine)
    log.wait(8 * 24 * 3600 * 1000)
    assert log.machine.coordination.primitives.get(("lock", "default", "door")) is None


def test_proclaim_updates_leader_value_and_emits_event(log: LogHarness) -> None:
    _, fence = acquire(log, "a", "chief", kind="election", data=b'"here"')
    log.done(Proclaim("election", "default", "chief", "a", "", fence, b'"there"'))
    (event,) = log.changes[-1].events
    assert isinstance(event, LockEvent)
    assert (event.kind, event.data) == ("proclaimed", b'"there"')
    assert holders(log, "chief", "election")[0].data == b'"there"'
    log.rejected(Proclaim("election", "default", "chief", "b", "", fence, b"1"), "not_held", "fence")


def test_expired_session_releases_many_locks_in_batches(log: LogHarness) -> None:
    for number in range(1_500):
        acquire(log, "a", f"n{number}", key=str(number))
    acquire(log, "b", "n1499")
    log.wait(9_999)
    assert 0 < len(log.machine.coordination.tickets) < 1_500
    log.wait(1)
    log.wait(1)
    assert len(log.machine.coordination.tickets) <= 1
    check_invariants(log.machine)


def test_locks_and_task_attempts_draw_fencing_tokens_from_one_counter(log: LogHarness) -> None:
    log.open()
    log.submit(new(1))
    _, fence = acquire(log, "a", "door")
    (granted,) = log.done(Claim("a", 1, ((id_of(1), 0),)), "a")
    assert int(granted) > fence
    assert holders(log, "door")[0].share == 0 < UNLIMITED


def test_listing_matches_a_filter_over_all_addresses() -> None:
    log = LogHarness()
    log.done(OpenClientSession("lister", 60_000))
    held = list(product(("n", "n1", "o"), ("a", "ab", "abc", "b", "c")))
    for space, name in held:
        log.done(Acquire("lock", space, (name,), "lister", "", "key"))
        log.done(Acquire("election", space, ("other",), "lister", "", "key"))
    for namespace, prefix, after in product((None, "n1", "z"), ("", "ab", "b", "d"), [("", ""), *held]):
        start = after if namespace is None else (namespace, after[1])
        expected = [
            each for each in held if namespace in (None, each[0]) and each[1].startswith(prefix) and each > start
        ]
        found = log.machine.coordination.addresses("lock", namespace, prefix, after)
        assert [address[1:] for address in found] == expected
