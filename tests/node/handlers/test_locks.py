"""Locks inside a handler."""

from collections.abc import Callable

import pytest

from quorate.consensus.protocol.commands import Acquire, Done, Refused, Release, Unknown, Withdraw
from quorate.consensus.protocol.handler_rpc import AwaitGrant
from quorate.context import InvalidEffectError, OperationFailedError
from quorate.node.handlers.context import Context
from quorate.scheduling.model.effects import StagedRelease
from tests.node.handlers.test_effects import context_with


def test_a_lock_hangs_on_the_attempt_and_is_released_with_the_block() -> None:
    context, line = context_with(Done(["1", "7"]), Done())
    with context.lock("door") as held:
        assert (held.fence, held.lost) == (7, False)
    acquire, release = line.requests
    assert isinstance(acquire, Acquire)
    assert (acquire.lease, acquire.names) == (f"{context.task}.{context.fence}", ("door",))
    assert isinstance(release, Release)
    assert (release.fence, release.key) == (7, acquire.key)


def test_who_waits_asks_for_his_turn_until_it_comes() -> None:
    context, line = context_with(Unknown(), Done(["3"]), Done(), Done(["8", "9"]), Done(), Done())
    with context.lock("b", "a") as held:
        assert held.fences == {"a": 8, "b": 9}
    assert line.requests[0] == line.requests[1], "an unanswered request is repeated as it was"
    assert line.requests[2:4] == [AwaitGrant(3), AwaitGrant(3)]


def test_who_is_told_to_stop_leaves_the_line() -> None:
    context, line = context_with(Done(["3"]), Done())
    context.cancelled.set("timeout")
    with pytest.raises(OperationFailedError) as stopped:
        context.lock("door").acquire()
    assert stopped.value.reason == "timeout"
    assert [type(question) for question in line.requests] == [Withdraw]


@pytest.mark.parametrize(("answer", "reason"), [("given_up", "held"), ("deadlock", "deadlock"), ("held", "held")])
def test_a_wait_in_vain_says_why(answer: str, reason: str) -> None:
    context, _ = context_with(Done(["3"]), Refused(answer, "why"))
    with pytest.raises(OperationFailedError) as refused:
        context.lock("door", wait=5).acquire()
    assert refused.value.reason == reason


def test_a_staged_release_comes_with_the_result() -> None:
    context, line = context_with(Done(["1", "7"]))
    with context.lock("door") as held:
        context.release(held)
    assert context.effects == (StagedRelease("lock", "shop", "door", 7),)
    assert len(line.requests) == 1


def test_a_lock_taken_away_within_the_block_is_told_at_its_end() -> None:
    def use(error: Exception | None) -> None:
        with context_with(Done(["1", "7"]), Refused("not_held", "broken"))[0].lock("door"):
            if error is not None:
                raise error

    with pytest.raises(OperationFailedError, match="broken"):
        use(None)
    with pytest.raises(ZeroDivisionError):
        use(ZeroDivisionError())


def test_of_several_the_others_are_let_go_when_one_was_taken_away() -> None:
    context, line = context_with(Done(["1", "7", "8"]), Refused("not_held", "broken"), Done())
    held = context.lock("a", "b").acquire()
    with pytest.raises(OperationFailedError, match="broken"):
        held.release()
    assert [question.name for question in line.requests[1:]] == ["a", "b"]  # type: ignore[union-attr]  # two releases


@pytest.mark.parametrize(
    ("ask", "field"),
    [
        (lambda c: c.lock(), "name"),
        (lambda c: c.lock("x" * 257), "name"),
        (lambda c: c.lock("a", "\n"), "name"),
        (lambda c: c.lock("a", wait=-1), "wait"),
        (lambda c: c.lock("a", priority=101), "priority"),
        (lambda c: c.lock("a", namespace="other"), "namespace"),
        (lambda c: c.semaphore("a", limit=0), "limit"),
        (lambda c: c.semaphore("a", limit=2, permits=3), "permits"),
    ],
)
def test_what_cannot_be_asked_for_is_refused_at_once(ask: Callable[[Context], object], field: str) -> None:
    context, line = context_with()
    with pytest.raises(InvalidEffectError) as refused:
        ask(context)
    assert refused.value.field == field
    assert line.requests == []
