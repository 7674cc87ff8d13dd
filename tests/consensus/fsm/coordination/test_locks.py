"""Locks, semaphores and elections in the replicated state."""

from typing import Any

import pytest

from quorate.consensus.fsm.coordination import wait_queues
from quorate.consensus.fsm.records.locks import attempt_lease
from quorate.consensus.protocol.commands import (
    Claim,
    Finish,
    ForceRelease,
    Proclaim,
    Release,
    RenewClientSessions,
    Requeue,
    SetResult,
    Withdraw,
)
from quorate.consensus.protocol.commands.coordination import UNLIMITED
from quorate.consensus.protocol.events import LockEvent
from quorate.scheduling.model.effects import CustomEvent, StagedRelease
from tests.consensus.fsm.coordination.helpers import (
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
    """With four clients."""
    log = LogHarness()
    begin(log, "a", "b", "c", "d")
    return log


def test_one_holds_it_and_the_next_gets_it_in_the_very_entry_in_which_it_is_released(log: LogHarness) -> None:
    _, first = acquire(log, "a", "door")
    assert len(acquire(log, "b", "door")) == 1
    assert (held(log, "door"), waiting(log, "door")) == (["a"], ["b"])
    release(log, "a", "door")
    assert held(log, "door") == ["b"]
    assert holders(log, "door")[0].fence > first
    assert log.kinds() == ["released", "granted"]
    check_invariants(log.machine)


def test_only_one_of_many_is_woken(log: LogHarness) -> None:
    for session in "abcd":
        acquire(log, session, "door")
    release(log, "a", "door")
    assert log.kinds() == ["released", "granted"]


def test_the_same_request_is_the_same_place_and_the_same_grant(log: LogHarness) -> None:
    acquire(log, "a", "door")
    place = acquire(log, "b", "door")
    acquire(log, "c", "door")
    assert acquire(log, "b", "door") == place
    release(log, "a", "door")
    granted = acquire(log, "b", "door")
    assert granted == acquire(log, "b", "door") == (*place, holders(log, "door")[0].fence)
    assert waiting(log, "door") == ["c"]


def test_another_request_of_the_owner_holds_it_once_more(log: LogHarness) -> None:
    granted = acquire(log, "a", "door", key="outer")
    assert acquire(log, "a", "door", key="inner") == granted
    release(log, "a", "door", key="inner")
    release(log, "a", "door", key="inner")  # said twice, done once
    assert held(log, "door") == ["a"]
    release(log, "a", "door", key="outer")
    assert held(log, "door") == []
    assert log.machine.coordination.count == 0


def test_a_fence_of_old_releases_nothing(log: LogHarness) -> None:
    _, fence = acquire(log, "a", "door")
    release(log, "a", "door")
    acquire(log, "a", "door", key="again")
    log.rejected(Release("lock", "default", "door", "a", "", fence), "not_held", "fence")
    log.rejected(Release("lock", "default", "door", "b", "", holders(log, "door")[0].fence), "not_held", "fence")


def test_who_does_not_want_to_wait_is_told_who_holds_it(log: LogHarness) -> None:
    acquire(log, "a", "door")
    assert "held by a" in log.rejected(acquire_command("b", "door", wait_ms=0), "held").detail


def test_readers_share_and_a_waiting_writer_lets_no_more_of_them_pass(log: LogHarness) -> None:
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


def test_a_reader_cannot_become_a_writer_and_a_writer_may_read(log: LogHarness) -> None:
    acquire(log, "a", "book", share=1)
    log.rejected(acquire_command("a", "book", key="more"), "cannot_upgrade", "shared")
    granted = acquire(log, "b", "other")
    assert acquire(log, "b", "other", key="read", share=1) == granted


def test_permits_of_a_semaphore_add_up(log: LogHarness) -> None:
    pool: dict[str, Any] = {"kind": "semaphore", "limit": 3}
    acquire(log, "a", "pool", share=1, key="1", **pool)
    acquire(log, "a", "pool", share=1, key="2", **pool)
    assert len(acquire(log, "b", "pool", share=2, **pool)) == 1
    assert len(acquire(log, "c", "pool", share=1, **pool)) == 1, "nobody overtakes who asked for more"
    log.rejected(acquire_command("d", "pool", kind="semaphore", limit=4, share=1), "limit_differs", "limit")
    log.rejected(acquire_command("d", "pool", share=4, **pool), "too_much", "permits")
    end(log, "a")
    assert held(log, "pool", "semaphore") == ["b", "c"]
    check_invariants(log.machine)


def test_the_urgent_go_first_and_equals_in_the_order_they_came(log: LogHarness) -> None:
    acquire(log, "a", "door")
    acquire(log, "b", "door")
    acquire(log, "c", "door", priority=5)
    acquire(log, "d", "door", priority=5)
    assert waiting(log, "door") == ["c", "d", "b"]


def test_who_keeps_the_urgent_waiting_is_as_urgent_wherever_it_waits_itself(log: LogHarness) -> None:
    """Otherwise c would wait for d, whom it precedes by far."""
    acquire(log, "a", "inner")
    acquire(log, "b", "outer")
    acquire(log, "d", "inner", priority=3)
    acquire(log, "b", "inner")
    assert waiting(log, "inner") == ["d", "b"]
    acquire(log, "c", "outer", priority=9)
    assert waiting(log, "inner") == ["b", "d"]
    check_invariants(log.machine)


def test_what_one_holds_lends_its_priority_also_to_what_one_asks_for_later(log: LogHarness) -> None:
    acquire(log, "a", "inner")
    acquire(log, "b", "outer")
    acquire(log, "c", "outer", priority=9)
    acquire(log, "d", "inner", priority=3)
    acquire(log, "b", "inner")
    assert waiting(log, "inner") == ["b", "d"]


def test_a_wait_ends_in_time(log: LogHarness) -> None:
    acquire(log, "a", "door")
    acquire(log, "b", "door", wait_ms=500)
    log.wait(498)
    assert waiting(log, "door") == ["b"]
    log.wait(1)
    assert log.kinds() == ["given_up"]
    assert waiting(log, "door") == []


def test_the_dead_let_go_and_what_they_held_may_rest(log: LogHarness) -> None:
    acquire(log, "a", "door", delay_ms=3_000)
    acquire(log, "b", "door")
    log.wait(9_000)
    assert log.done(RenewClientSessions(("b", "c"))) == []
    log.wait(900)
    log.wait(100)
    assert ("lost" in log.kinds(), held(log, "door"), waiting(log, "door")) == (True, [], ["b"])
    check_invariants(log.machine)
    log.wait(2_900)
    assert held(log, "door") == []
    log.wait(100)
    assert held(log, "door") == ["b"]
    assert log.done(RenewClientSessions(("a", "b"))) == ["a"]


def test_who_leaves_in_peace_leaves_nothing_to_rest(log: LogHarness) -> None:
    acquire(log, "a", "door", delay_ms=3_000)
    acquire(log, "b", "door")
    end(log, "a")
    assert held(log, "door") == ["b"]


def test_a_request_taken_back_waits_no_more_and_holds_nothing(log: LogHarness) -> None:
    acquire(log, "a", "door")
    acquire(log, "b", "door")
    log.done(Withdraw("lock", "default", ("door",), "b", "", "k"))
    assert waiting(log, "door") == []
    log.done(Withdraw("lock", "default", ("door",), "a", "", "k"))
    log.done(Withdraw("lock", "default", ("door",), "a", "", "k"))
    assert held(log, "door") == []


# --- several at once --------------------------------------------------------------------------------------------------
def test_several_are_held_together_or_not_at_all(log: LogHarness) -> None:
    acquire(log, "a", "y")
    (request,) = acquire(log, "b", "x", "y", "z")
    assert (held(log, "x"), held(log, "z")) == (["b"], [])
    assert not log.machine.coordination.is_fully_granted(request)
    release(log, "a", "y")
    assert log.machine.coordination.is_fully_granted(request)
    assert len(acquire(log, "b", "x", "y", "z")) == 4
    check_invariants(log.machine)
    release(log, "b", "y")
    assert (held(log, "x"), held(log, "y"), held(log, "z")) == (["b"], [], ["b"]), "each is let go by itself"


def test_of_several_that_are_held_together_each_is_let_go_by_itself(log: LogHarness) -> None:
    acquire(log, "a", "x", "y", "z")
    for left, name in ((("x", "y"), "z"), (("y",), "x")):
        release(log, "a", name)
        assert [name for name in "xyz" if held(log, name)] == list(left)
        check_invariants(log.machine)


def test_a_lent_priority_closes_no_circle_in_the_entry_in_which_it_counts(log: LogHarness) -> None:
    """Found as an exception in `apply`: the circle was looked for with the priority that was asked for."""
    acquire(log, "b", "inner")
    acquire(log, "a", "outer")
    acquire(log, "c", "shared", share=1)
    acquire(log, "d", "shared", priority=10)
    acquire(log, "b", "outer", priority=50)
    log.rejected(acquire_command("a", "shared", "inner", share=1, key="both"), "deadlock", "name")


def test_who_gives_up_waiting_for_one_keeps_none(log: LogHarness) -> None:
    acquire(log, "a", "y")
    acquire(log, "b", "x", "y", "z", wait_ms=100)
    acquire(log, "c", "x")
    log.wait(200)
    assert held(log, "x") == ["c"]
    log.rejected(acquire_command("d", "w", "x", wait_ms=0), "held")


# --- deadlocks --------------------------------------------------------------------------------------------------------
def test_a_circle_is_found_at_the_moment_it_closes_and_named(log: LogHarness) -> None:
    for session, name in ("ax", "by", "cz"):
        acquire(log, session, name)
    acquire(log, "a", "y")
    acquire(log, "b", "z")
    detail = log.rejected(acquire_command("c", "x"), "deadlock", "name").detail
    assert detail.endswith("c waits for lock 'x', a waits for lock 'y', b waits for lock 'z'")


def test_a_request_for_several_that_comes_to_close_a_circle_lets_all_go(log: LogHarness) -> None:
    """It waits for the first of them, and meanwhile the second is caught behind it."""
    acquire(log, "d", "s")
    acquire(log, "c", "r")
    (request,) = acquire(log, "c", "s", "q", key="2")
    acquire(log, "b", "q")
    acquire(log, "b", "r", key="2")  # b waits for c
    log.rejected(acquire_command("c", "t", "q", key="3"), "deadlock", "name")
    release(log, "d", "s")
    assert log.machine.coordination.tickets_of(request) == []
    assert "deadlock" in log.kinds()
    assert (held(log, "s"), held(log, "r")) == ([], ["c"])
    check_invariants(log.machine)


def test_a_semaphore_is_stuck_only_when_all_who_hold_it_are(log: LogHarness) -> None:
    pool: dict[str, Any] = {"kind": "semaphore", "limit": 2, "share": 1}
    acquire(log, "a", "pool", **pool)
    acquire(log, "b", "pool", **pool)
    acquire(log, "c", "door")
    acquire(log, "a", "door")
    assert len(acquire(log, "c", "pool", key="1", **pool)) == 1, "b may still let go"
    log.done(Withdraw("semaphore", "default", ("pool",), "c", "", "1"))
    acquire(log, "b", "door")
    log.rejected(acquire_command("c", "pool", key="2", **pool), "deadlock", "name")


# --- attempts ---------------------------------------------------------------------------------------------------------
def test_of_what_very_many_hold_somebody_is_taken_to_let_go(log: LogHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    """One new wait costs the log no more than so many looks, however many hold what is waited for."""
    monkeypatch.setattr(wait_queues, "SEARCH_LIMIT", 2)
    acquire(log, "a", "door")
    for session in "bc":
        acquire(log, session, "s", kind="semaphore", share=1, limit=2)
        acquire(log, session, "door", key="2")
    assert len(acquire(log, "a", "s", kind="semaphore", share=1, limit=2)) == 1


def test_an_attempt_holds_until_it_ends_and_longer_if_it_was_lost(log: LogHarness) -> None:
    log.open()
    log.submit(new(1))
    log.claim(1)
    life = attempt_lease(log.task(1))
    acquire(log, life, "door", delay_ms=1_000)
    acquire(log, "a", "door")
    log.done(Finish(id_of(1), log.task(1).fence, (Requeue("stopping"),)))
    assert held(log, "door") == ["a"]
    release(log, "a", "door")
    log.claim(1)
    lost = attempt_lease(log.task(1))
    acquire(log, lost, "door", delay_ms=1_000)
    log.open(incarnation=2)  # the peer died
    assert (held(log, "door"), "lost" in log.kinds()) == ([], True)
    log.rejected(acquire_command("a", "door", wait_ms=0), "held")
    log.rejected(acquire_command(lost, "other"), "no_session", "session")
    check_invariants(log.machine)


def test_an_attempt_holds_no_more_than_one_entry_can_let_go(log: LogHarness) -> None:
    log.open()
    log.submit(new(1))
    log.claim(1)
    life = attempt_lease(log.task(1))
    acquire(log, life, *[f"n{number}" for number in range(16)])
    log.rejected(acquire_command(life, "one more", key="2"), "too_many_held", "names")


def test_a_staged_release_and_the_result_come_together_or_not_at_all(log: LogHarness) -> None:
    log.open()
    for number, is_broken in ((1, False), (2, True)):
        log.submit(new(number))
        log.claim(number)
        life = attempt_lease(log.task(number))
        _, fence = acquire(log, life, "door")
        acquire(log, "a", "door", key=f"{number}")
        if is_broken:
            log.done(ForceRelease("lock", "default", "door", fence, "", "ann"))
        ops = (SetResult(b"1"), StagedRelease("lock", "default", "door", fence), CustomEvent("done"))
        told = log.done(Finish(id_of(number), log.task(number).fence, ops))
        assert told == (["staged_refused", "not_held"] if is_broken else [])
        assert held(log, "door") == ["a"]
        release(log, "a", "door")
    check_invariants(log.machine)


def test_the_same_key_for_something_else_is_refused(log: LogHarness) -> None:
    acquire(log, "a", "x", "y")
    assert acquire(log, "a", "x", "y")
    log.rejected(acquire_command("a", "x"), "key_reused", "Idempotency-Key")
    log.rejected(acquire_command("a", "x", "y", share=1), "key_reused", "Idempotency-Key")


# --- people -----------------------------------------------------------------------------------------------------------
def test_a_person_breaks_it_and_that_is_remembered_for_a_week(log: LogHarness) -> None:
    _, fence = acquire(log, "a", "door")
    acquire(log, "b", "door")
    log.rejected(ForceRelease("lock", "default", "door", fence + 7, "", "ann"), "not_held", "fence")
    assert log.done(ForceRelease("lock", "default", "door", fence, "stuck since noon", "ann")) == [str(fence)]
    assert held(log, "door") == ["b"]
    end(log, "b")
    primitive = log.machine.coordination.primitive(("lock", "default", "door"))
    assert primitive is not None
    assert primitive.broken is not None
    assert (primitive.broken.principal, primitive.broken.reason, primitive.broken.fence) == (
        "ann",
        "stuck since noon",
        fence,
    )
    check_invariants(log.machine)
    log.wait(8 * 24 * 3600 * 1000)
    assert log.machine.coordination.primitive(("lock", "default", "door")) is None


def test_a_leader_proclaims_and_its_followers_hear(log: LogHarness) -> None:
    _, fence = acquire(log, "a", "chief", kind="election", data=b'"here"')
    log.done(Proclaim("election", "default", "chief", "a", "", fence, b'"there"'))
    (event,) = log.changes[-1].events
    assert isinstance(event, LockEvent)
    assert (event.kind, event.data) == ("proclaimed", b'"there"')
    assert holders(log, "chief", "election")[0].data == b'"there"'
    log.rejected(Proclaim("election", "default", "chief", "b", "", fence, b"1"), "not_held", "fence")


def test_a_thousand_that_die_together_are_let_go_in_pieces(log: LogHarness) -> None:
    """No entry does more than its measure, and nobody takes the dead one's name up before all is done."""
    for number in range(1_500):
        acquire(log, "a", f"n{number}", key=str(number))
    acquire(log, "b", "n1499")
    log.wait(9_999)
    assert 0 < log.machine.coordination.ticket_count < 1_500
    log.wait(1)
    log.wait(1)
    assert log.machine.coordination.ticket_count <= 1
    check_invariants(log.machine)


def test_a_claim_of_tasks_is_not_disturbed(log: LogHarness) -> None:
    """Fences of locks and of attempts come from one line of numbers."""
    log.open()
    log.submit(new(1))
    _, fence = acquire(log, "a", "door")
    (granted,) = log.done(Claim("a", 1, ((id_of(1), 0),)), "a")
    assert int(granted) > fence
    assert holders(log, "door")[0].share == 0 < UNLIMITED
