"""Concurrent branches of a workflow, and what it leaves unfinished when a block or the function ends."""

import asyncio
import contextlib
import gc
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest

import quorate
from quorate.testing import Cluster
from tests.workflows.test_scenarios import HOUR, Outside, Style, approval, inline, owe, style, work, work_async

pytestmark = pytest.mark.exhaustive

__all__ = ["style"]


@pytest.fixture(params=[False, True], ids=["cached", "replaying"])
def start(request: pytest.FixtureRequest, cluster: Cluster) -> Any:
    Outside.cluster, Outside.broken, cluster.force_replays = cluster, set(), request.param
    cluster.register(work, work_async)

    def submit(body: Any) -> Any:
        cluster.register(workflow := quorate.workflow("t.flow")(body))
        return workflow.submit()

    return submit


async def book(name: str, seconds: float, undo_seconds: float = 0) -> None:
    async with quorate.saga():
        owe(f"undo {name}")
        owe(f"stop {name}", undo_seconds)
        await work_async(name, seconds)


def test_wait_returns_the_handles_that_it_was_given(start: Any) -> None:
    async def body() -> bool:
        handles: list[Any] = [work.submit("slow", 20), work.submit("fast")]
        done, pending = await asyncio.wait(handles, return_when=asyncio.FIRST_COMPLETED)
        return [*pending, *done] == handles

    assert start(body).result()


def test_cancellation_during_compensations_spares_the_cleanup_after_them(cluster: Cluster, start: Any) -> None:
    def body() -> None:
        try:
            with quorate.saga():
                owe("refund", 10)
                raise quorate.Fail
        finally:
            work("cleanup")

    handle = start(body)
    cluster.run(5)
    handle.cancel()
    handle.exception()
    assert (handle.state, Outside.calls()) == ("cancelled", ["refund", "cleanup"])


@pytest.mark.parametrize("state", ["failed", "cancelled"])
def test_every_gathered_saga_finishes_its_compensations(cluster: Cluster, start: Any, state: str) -> None:
    async def body() -> None:
        await asyncio.gather(book("a", 10), book("b", 100, 5))

    Outside.broken = {"a"}
    handle = start(body)
    cluster.run(5)
    if state == "cancelled":
        handle.cancel()
    handle.exception()
    assert (handle.state, Outside.calls()[-4:]) == (state, ["stop a", "undo a", "stop b", "undo b"])


def test_saga_ends_its_branches_before_it_compensates(start: Any) -> None:
    async def late() -> None:
        try:
            await asyncio.sleep(5)
            await work_async("charge")
        finally:
            await work_async("cleanup", 1)

    async def body() -> None:
        async with quorate.saga():
            owe("refund", 10)
            await asyncio.gather(late(), work_async("a"))

    Outside.broken = {"a"}
    start(body).exception()
    assert Outside.calls() == ["a", "cleanup", "refund"]


@pytest.mark.parametrize("cancels", [False, True])
def test_loser_of_a_race_runs_on_after_the_return_unless_it_is_cancelled(
    cluster: Cluster, start: Any, cancels: bool
) -> None:
    async def body() -> None:
        loser = asyncio.create_task(work_async("slow", 20))
        await work_async("fast")
        if cancels:
            loser.cancel()

    start(body).result()
    assert Outside.calls() == ["fast"]
    cluster.run(60)
    assert ("slow" not in Outside.calls()) == cancels


def test_branch_that_survived_an_earlier_cancellation_does_not_delay_the_end(start: Any) -> None:
    async def remind() -> None:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(HOUR)
        await approval

    async def body() -> None:
        reminder = asyncio.create_task(remind())
        await asyncio.sleep(1)
        reminder.cancel()
        await asyncio.sleep(1)

    start(body).result(60)


def test_cancellation_interrupts_the_sync_steps_of_an_async_body(cluster: Cluster, start: Any) -> None:
    @quorate.step
    def charge() -> None:
        quorate.current().sleep(10)

    async def body() -> None:
        async with quorate.saga():
            owe("refund")
            charge()
            inline("ship")

    handle = start(body)
    cluster.run(5)
    handle.cancel()
    handle.exception()
    assert (handle.state, Outside.calls()) == ("cancelled", ["refund"])


def test_compensation_waits_for_the_running_retry_of_a_step(start: Any) -> None:
    @quorate.step(retry=quorate.Retry(schedule=[1]))
    async def charge() -> None:
        if quorate.current().attempt == 1:
            raise ConnectionError
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(20)
        await asyncio.sleep(5)
        Outside.call("charge")

    async def body() -> None:
        async with quorate.saga(), asyncio.timeout(10):
            owe("refund")
            await charge()

    start(body).exception()
    assert Outside.calls() == ["charge", "refund"]


def test_restart_from_a_task_group_compensates_nothing(start: Any) -> None:
    async def body(is_first: bool = True) -> None:
        async with quorate.saga(), asyncio.TaskGroup():
            owe("refund")
            if is_first:
                quorate.restart(False)

    start(body).result()
    assert Outside.calls() == []


def test_detached_task_is_submitted_although_the_workflow_fails_next(cluster: Cluster, start: Any) -> None:
    def body() -> None:
        work.submit("child", 5)
        quorate.current().submit_detached(work, "alert")
        raise quorate.Fail

    start(body).exception()
    cluster.run(60)
    assert Outside.calls() == ["alert"]


def test_suspension_does_not_run_the_cleanup_of_a_generator(cluster: Cluster, style: Style) -> None:
    def pages() -> Iterator[int]:
        try:
            yield 1
        finally:
            inline("close")

    async def pages_async() -> AsyncIterator[int]:
        try:
            yield 1
        finally:
            inline("close")

    def flow() -> None:
        for _ in (_kept := pages()):
            quorate.sleep(HOUR)

    async def flow_async() -> None:
        async for _ in (_kept := pages_async()):
            await asyncio.sleep(HOUR)

    handle = style.deploy(flow, flow_async).submit()
    cluster.run(60)
    gc.collect()
    assert Outside.calls() == []
    handle.result()
    assert Outside.calls() == ["close"]


def test_patched_is_false_for_a_workflow_that_waits_for_a_signal_beyond_it(cluster: Cluster, style: Style) -> None:
    def deploy(is_new: bool) -> Any:
        def flow() -> list[bool]:
            return [is_new and quorate.patched("before"), approval.get(), quorate.patched("after")]

        async def flow_async() -> list[bool]:
            return [is_new and quorate.patched("before"), await approval, quorate.patched("after")]

        handle = style.deploy(flow, flow_async).submit()
        cluster.run(60)
        return handle

    old, new = deploy(False), deploy(True)
    for handle in (old, new):
        handle.signal(approval, True)
    assert (old.result(), new.result()) == ([False, True, True], [True, True, True])
