"""Tests of distributed locks that a task handler acquires through its context."""

import asyncio
import threading
from collections.abc import Callable

import pytest

from quorate.consensus.protocol.commands import Acquire, Done, Refused, Release, Unknown, Withdraw
from quorate.consensus.protocol.handler_rpc import AwaitGrant, RpcRequest, RpcResponse
from quorate.context import InvalidEffectError, OperationFailedError
from quorate.node.handlers.context import Context
from quorate.scheduling.model.effects import StagedRelease
from tests.node.handlers.test_effects import context_with
from tests.polling import eventually_async


def test_lock_belongs_to_task_attempt_and_is_released_when_with_block_ends() -> None:
    context, channel = context_with(Done(["1", "7"]), Done())
    with context.lock("door") as held:
        assert (held.fence, held.lost) == (7, False)
    acquire, release = channel.requests
    assert isinstance(acquire, Acquire)
    assert (acquire.lease, acquire.names) == (f"{context.task}.{context.fence}", ("door",))
    assert isinstance(release, Release)
    assert (release.fence, release.key) == (7, acquire.key)


def test_acquire_polls_until_granted() -> None:
    context, channel = context_with(Unknown(), Done(["3"]), Done(), Done(["8", "9"]), Done(), Done())
    with context.lock("b", "a") as held:
        assert held.fences == {"a": 8, "b": 9}
    assert channel.requests[0] == channel.requests[1], "the retry must be identical"
    assert channel.requests[2:4] == [AwaitGrant(3), AwaitGrant(3)]


def test_cancelled_attempt_withdraws_lock_request() -> None:
    context, channel = context_with(Done(["3"]), Done())
    context.cancelled.set("timeout")
    with pytest.raises(OperationFailedError) as stopped:
        context.lock("door").acquire()
    assert stopped.value.reason == "timeout"
    assert [type(request) for request in channel.requests] == [Withdraw]


@pytest.mark.parametrize(("response", "reason"), [("abandoned", "held"), ("deadlock", "deadlock"), ("held", "held")])
def test_failed_acquire_reports_reason(response: str, reason: str) -> None:
    context, _ = context_with(Done(["3"]), Refused(response, "why"))
    with pytest.raises(OperationFailedError) as raised:
        context.lock("door", wait=5).acquire()
    assert raised.value.reason == reason


def test_lock_released_through_task_context_stays_held_until_task_result_is_committed() -> None:
    context, channel = context_with(Done(["1", "7"]))
    with context.lock("door") as held:
        context.release(held)
    assert context.effects == (StagedRelease("lock", "shop", "door", 7),)
    assert len(channel.requests) == 1


def test_leaving_with_block_raises_if_lock_was_revoked() -> None:
    def use(error: Exception | None) -> None:
        with context_with(Done(["1", "7"]), Refused("not_held", "broken"))[0].lock("door"):
            if error is not None:
                raise error

    with pytest.raises(OperationFailedError, match="broken"):
        use(None)
    with pytest.raises(ZeroDivisionError):
        use(ZeroDivisionError())


def test_releasing_several_locks_continues_after_one_was_revoked() -> None:
    context, channel = context_with(Done(["1", "7", "8"]), Refused("not_held", "broken"), Done())
    held = context.lock("a", "b").acquire()
    with pytest.raises(OperationFailedError, match="broken"):
        held.release()
    assert [request.name for request in channel.requests[1:]] == ["a", "b"]  # type: ignore[union-attr]  # two releases


@pytest.mark.parametrize(
    ("operation", "field"),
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
def test_invalid_lock_options_are_rejected_locally(operation: Callable[[Context], object], field: str) -> None:
    context, channel = context_with()
    with pytest.raises(InvalidEffectError) as raised:
        operation(context)
    assert raised.value.field == field
    assert channel.requests == []


async def test_async_handler_acquires_and_releases_a_lock_without_blocking_the_loop() -> None:
    context, channel = context_with(Done(["1", "7"]), Done())
    with pytest.raises(RuntimeError, match="use `async with`"), context.lock("door"):
        pytest.fail("the lock was acquired")
    async with context.lock("door") as held:
        assert held.fence == 7
    assert [type(request) for request in channel.requests] == [Acquire, Release]


@pytest.mark.parametrize(("response", "last"), [(Done(["3"]), Withdraw), (Done(["3", "7"]), Release)])
async def test_cancelled_async_waiter_gives_up_its_place_or_its_grant(response: Done, last: type) -> None:
    context, channel = context_with(response, Done())
    cancelled, call = threading.Event(), channel.call
    requested = asyncio.Event()
    loop = asyncio.get_running_loop()

    def respond_after_cancellation(request: RpcRequest) -> RpcResponse:
        loop.call_soon_threadsafe(requested.set)
        cancelled.wait()
        return call(request)

    async def has_given_up() -> bool:
        return [type(request) for request in channel.requests] == [Acquire, last]

    channel.call = respond_after_cancellation  # type: ignore[method-assign]
    waiter = asyncio.create_task(context.lock("door").__aenter__())
    await requested.wait()
    waiter.cancel()
    await asyncio.wait([waiter])
    cancelled.set()
    await eventually_async(has_given_up, within_s=20, what="the request is withdrawn or released")
