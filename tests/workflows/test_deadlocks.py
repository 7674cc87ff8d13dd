"""A wait that no journal entry can end holds its workflow, and the reason names the wait."""

import asyncio
import contextlib
import functools
import math
from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import Any

import pytest

import quorate
from quorate.testing import Cluster

DAY = 86_400
go = quorate.Signal("go", int)
NEVER = asyncio.Event()


@quorate.step
async def work(seconds: int) -> int:
    await asyncio.sleep(seconds)
    return seconds


def read_hold(cluster: Cluster, handle: Any) -> str:
    cluster.run(DAY)
    info = handle.info()
    assert (info.state, info.reason) == ("held", "deadlocked")
    return str(info.workflow.waiting_for)


async def wait_for_condition() -> None:
    async with (condition := asyncio.Condition()):
        await condition.wait()


@pytest.mark.parametrize(
    ("wait", "subject"),
    [
        (lambda: asyncio.Semaphore(0).acquire(), "an asyncio Semaphore"),
        (lambda: asyncio.Queue[int]().get(), "an asyncio Queue"),
        (wait_for_condition, "an asyncio Condition"),
        (asyncio.Future, "an asyncio future"),
    ],
)
def test_last_branch_that_nothing_can_wake_holds_the_workflow(
    cluster: Cluster, wait: Callable[[], Awaitable[Any]], subject: str
) -> None:
    async def branch() -> None:
        await wait()

    @quorate.workflow("deadlock.gather")
    async def gather() -> None:
        await asyncio.gather(work(5), branch())

    cluster.register(gather)
    reason = read_hold(cluster, handle := gather.submit())
    assert subject in reason
    assert "at test_deadlocks.py:" in reason
    handle.cancel()
    cluster.run(DAY)
    assert handle.state == "cancelled"


def test_wait_for_a_global_is_held_beside_a_signal_and_continues_after_a_fix(cluster: Cluster) -> None:
    def deploy(is_fixed: bool) -> Any:
        @quorate.workflow("deadlock.beside")
        async def beside() -> int:
            await work(1)
            return (await asyncio.gather(go, asyncio.sleep(0) if is_fixed else NEVER.wait()))[0]

        cluster.deploy(beside)
        return beside

    handle = deploy(False).submit()
    assert "which it shares with the rest of its process" in read_hold(cluster, handle)
    deploy(True)
    cluster.ready(handle.id)
    handle.signal(go, 7)
    assert handle.result() == 7


def test_every_waiter_for_a_shared_semaphore_is_held_and_none_fails(cluster: Cluster) -> None:
    class Limits:
        crawl = asyncio.Semaphore(1)

    @quorate.workflow("deadlock.crawl")
    async def crawl() -> None:
        async with asyncio.timeout(60), Limits.crawl:
            await work(5)

    cluster.force_replays = False
    cluster.register(crawl)
    handles = [crawl.submit() for _ in range(3)]
    cluster.run(DAY)
    assert sorted(handle.state.value for handle in handles) == ["held", "held", "succeeded"]


@pytest.mark.parametrize("is_cached", [False, True])
def test_shared_semaphore_is_recognized_wherever_it_is_stored(cluster: Cluster, is_cached: bool) -> None:
    find_limit = functools.cache(asyncio.Semaphore)

    @quorate.workflow("deadlock.listen")
    async def listen() -> None:
        listener = asyncio.ensure_future(go)
        async with find_limit(1):
            await work(5)
        listener.cancel()

    cluster.force_replays = not is_cached
    cluster.register(listen)
    first, second = listen.submit(), listen.options(delay=2).submit()
    assert "an asyncio Semaphore at test_deadlocks.py:" in read_hold(cluster, second)
    assert first.state == "succeeded"


@pytest.mark.parametrize(("is_shared", "state"), [(True, "held"), (False, "succeeded")])
def test_timeout_of_a_wait_for_a_shared_lock_holds_the_workflow(cluster: Cluster, is_shared: bool, state: str) -> None:
    shared = asyncio.Semaphore(0)

    @quorate.workflow("deadlock.impatient")
    async def impatient() -> None:
        background = asyncio.create_task(work(100))  # The workflow is not suspended while this step runs.
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for((shared if is_shared else asyncio.Semaphore(0)).acquire(), 10)
        background.cancel()

    cluster.register(impatient)
    handle = impatient.submit()
    cluster.run(DAY)
    assert handle.state == state


def test_wait_that_a_neighbour_ends_holds_the_waiter_and_spares_the_neighbour(cluster: Cluster) -> None:
    shared = SimpleNamespace(events=[])

    @quorate.step
    async def release() -> None:
        shared.events[0].set()

    @quorate.workflow("deadlock.release")
    async def releaser() -> None:
        await release()

    @quorate.workflow("deadlock.wait")
    async def waiter() -> None:
        shared.events.append(asyncio.Event())
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(shared.events[0].wait(), 60)

    cluster.force_replays = False
    cluster.register(waiter, releaser)
    handle = waiter.submit()
    releaser.options(delay=10).submit().result()
    assert "code outside the workflow has ended its wait for an asyncio Event" in read_hold(cluster, handle)


def test_future_of_another_loop_holds_the_workflow_without_compensating(cluster: Cluster) -> None:
    @quorate.step
    async def charge() -> None: ...

    @charge.compensation
    @quorate.step
    async def refund() -> None:
        cluster.effect("refund")

    @quorate.workflow("deadlock.foreign")
    async def foreign() -> None:
        async with quorate.saga():
            await charge()
            await future

    with contextlib.closing(asyncio.new_event_loop()) as loop:
        future = loop.create_future()
        cluster.register(foreign)
        assert "belongs to another event loop" in read_hold(cluster, foreign.submit())
    assert not cluster.effects("refund")


def test_waits_that_the_journal_can_end_are_not_held(cluster: Cluster) -> None:
    @quorate.workflow("deadlock.healthy")
    async def healthy() -> None:
        queue = asyncio.Queue[int]()

        async def forward() -> None:
            queue.put_nowait(await go)

        await asyncio.gather(queue.get(), forward())
        await asyncio.sleep(math.inf)

    cluster.register(healthy)
    handle = healthy.submit()
    cluster.run(DAY)
    assert handle.state == "blocked"
    handle.signal(go, 1)
    cluster.run(DAY)
    assert handle.state == "blocked"
