"""`quorate.as_completed` in async workflows."""

import asyncio
from typing import Any

import pytest

import quorate
from quorate.testing import Cluster
from tests.workflows.test_natural_code import HOUR, approval, double, double_async, nap, run

pytestmark = pytest.mark.exhaustive


@pytest.mark.parametrize("delay_s", [0, 100])
def test_items_are_yielded_in_journal_order_however_late_the_body_asks(cluster: Cluster, delay_s: int) -> None:
    @quorate.workflow("races.flow")
    async def flow() -> list[Any]:
        items: list[Any] = [
            asyncio.create_task(asyncio.sleep(50, "late")),
            asyncio.create_task(nap(40)),
            approval,
            await double.asubmit(2, 20),
            double.submit(1, 10),
            asyncio.create_task(asyncio.sleep(2, "second")),
            asyncio.create_task(asyncio.sleep(1, "first")),
        ]
        await asyncio.sleep(delay_s)
        done = [item async for item in quorate.as_completed([*items, approval])]
        assert done == items[::-1]
        return [await item for item in done]

    cluster.register(flow, double)
    handle = flow.submit()
    cluster.run(30)
    handle.signal(approval, True)
    assert handle.result() == ["first", "second", 2, 4, True, 40, "late"]


@pytest.mark.parametrize("is_asyncio", [False, True])
def test_coroutines_start_in_the_given_order(cluster: Cluster, is_asyncio: bool) -> None:
    async def body() -> list[int]:
        started: list[int] = []

        async def branch(n: int) -> int:
            started.append(n)
            return await double_async(n, 20 - n)

        coroutines = [branch(n) for n in range(12)]
        if is_asyncio:
            results = [await each for each in asyncio.as_completed(coroutines)]
        else:
            results = [await each async for each in quorate.as_completed(coroutines)]
        return started + results

    assert run(cluster, body) == [*range(12), *range(22, -1, -2)]


def test_timeout_covers_all_items_and_cancels_nothing(cluster: Cluster) -> None:
    async def body() -> list[int]:
        slow, results = double.submit(2, 15), []
        try:
            async for item in quorate.as_completed(list[Any]([slow, double_async(1, 8), approval]), timeout=10):
                results.append(await item)  # noqa: PERF401
        except TimeoutError:
            results.append(0)
        return [*results, await slow]

    assert run(cluster, body) == [2, 0, 4]


def test_signal_that_loses_is_not_consumed(cluster: Cluster) -> None:
    @quorate.workflow("races.flow")
    async def flow() -> bool:
        winner = await anext(quorate.as_completed(list[Any]([approval, asyncio.gather(nap(1))])))
        assert winner is not approval
        await asyncio.sleep(HOUR)
        return await approval

    cluster.register(flow)
    handle = flow.submit()
    cluster.run(30)
    handle.signal(approval, True)
    assert handle.result() is True


@pytest.mark.parametrize(("is_async", "advice"), [(False, "use `async for`"), (True, "got 1, expected a handle")])
def test_misuse_fails_with_advice(cluster: Cluster, is_async: bool, advice: str) -> None:
    async def body() -> Any:
        return await anext(quorate.as_completed([1])) if is_async else next(quorate.as_completed([approval]))

    with pytest.raises(quorate.TaskFailedError, match=advice):
        run(cluster, body)


def test_workflow_that_is_called_directly_can_race_coroutines() -> None:
    @quorate.workflow("races.flow")
    async def flow() -> list[float]:
        return [await each async for each in quorate.as_completed([nap(0.05), nap(0)])]

    assert asyncio.run(flow()) == [0, 0.05]
