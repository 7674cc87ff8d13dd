"""Runs that are cancelled, time out or are evicted while their tools run in parallel."""

import asyncio
import contextlib
import gc
import weakref
from typing import Any

import anyio
import pytest
from anyio._backends._asyncio import CancelScope
from pydantic_ai.capabilities import Hooks
from pydantic_ai.exceptions import RunTimedOut

import quorate
from quorate.contrib.pydantic_ai.cancellation import order_cancellations
from quorate.testing import Cluster
from tests.agents.scripts import create_agent, store, submit, submit_run
from tests.polling import eventually

pytestmark = pytest.mark.slow

CALLS = [("work", {"number": number}) for number in range(6)]


def create_busy_agent(cluster: Cluster, **tool_options: Any) -> Any:
    agent = create_agent(cluster, CALLS, "done", retries=10)

    @agent.tool_plain(**tool_options)
    async def work(number: int) -> None:
        cluster.effect("start")
        await asyncio.sleep(100 if number else 0)
        cluster.effect("finish")

    return agent


@pytest.mark.parametrize("force_replays", [True, False])
def test_cancellation_stops_the_tools_and_compensates(cluster: Cluster, force_replays: bool) -> None:
    cluster.force_replays = force_replays
    agent = create_busy_agent(cluster)

    @quorate.step
    async def release() -> None:
        cluster.effect("release")

    async def body() -> None:
        async with quorate.saga() as undo:
            undo(release)
            await agent.run("go")

    handle = submit(cluster, body)
    cluster.run(10)
    handle.cancel()
    cluster.run(200)
    assert handle.state == "cancelled"
    assert [len(cluster.effects(name)) for name in ("model", "start", "finish", "release")] == [1, 6, 1, 1]


@pytest.mark.parametrize("kind", ["asyncio", "anyio", "run", "tool", "return"])
def test_timeout_stops_the_tools(cluster: Cluster, kind: str) -> None:
    agent = create_busy_agent(cluster, timeout=10 if kind == "tool" else None)

    async def body() -> None:
        with contextlib.suppress(TimeoutError, RunTimedOut), anyio.fail_after(10 if kind == "anyio" else None):
            async with asyncio.timeout(10 if kind == "asyncio" else None):
                run = agent.run("go", timeout=10 if kind == "run" else None)
                await (asyncio.wait([asyncio.create_task(run)], timeout=10) if kind == "return" else run)
        await store()

    submit(cluster, body).result(timeout=30)
    cluster.run(200)
    assert [len(cluster.effects(name)) for name in ("start", "finish")] == [6, 1]


def test_tool_that_exceeds_the_workflows_timeout_fails_the_run(cluster: Cluster) -> None:
    agent = create_agent(cluster, CALLS, "done")

    @agent.tool_plain
    async def work(number: int) -> None:
        await asyncio.sleep(1_000 * number)

    with pytest.raises(TimeoutError, match=r"step bot\.tool\.work timed out after 300 s"):
        submit_run(cluster, agent).result()


def test_evicted_run_is_freed_and_continues(cluster: Cluster) -> None:
    cluster.force_replays = False
    agent = create_agent(cluster, CALLS, "done")
    loops = weakref.WeakSet[object]()

    @agent.tool_plain(durable=False)
    async def work(number: int) -> None:
        loops.add(asyncio.get_running_loop())
        await asyncio.sleep(60 * number)

    handle = submit_run(cluster, agent)
    for _ in range(4):
        cluster.run(62)
        cluster.evict_workflows()
    assert handle.result() == "done"
    assert len(cluster.effects("model")) == 2
    cluster.run(3600)

    def is_freed() -> bool:
        gc.collect()
        return not loops

    eventually(is_freed, 60, "the event loops are freed")


@pytest.mark.parametrize("is_step", [True, False])
def test_eviction_reports_no_error(cluster: Cluster, caplog: pytest.LogCaptureFixture, is_step: bool) -> None:
    agent = create_agent(cluster, CALLS[:3], "done")
    errors: list[BaseException] = []
    starts: list[None] = []

    @agent.tool_plain(durable=is_step)
    async def work(number: int) -> None:
        await asyncio.sleep(60 * number)

    async def report(_context: object, *, error: BaseException, **_details: object) -> None:
        if isinstance(error, Exception):
            errors.append(error)
        raise error

    async def body() -> None:
        starts.append(None)
        hooks = Hooks(run_error=report, node_run_error=report, tool_execute_error=report, model_request_error=report)
        try:
            await agent.run("go", capabilities=[hooks], timeout=1_000)
        except (Exception, asyncio.CancelledError) as error:
            errors.append(error)
            raise

    submit(cluster, body).result()
    gc.collect()
    assert len(starts) > 2
    assert not errors
    assert not [record for record in caplog.records if record.levelname == "ERROR"]
    assert len(cluster.effects("model")) == 2


def test_task_group_cancels_its_tasks_in_the_order_of_their_start(cluster: Cluster) -> None:
    agent = create_agent(cluster, [("race", {})], "done")
    orders = set()

    @agent.tool_plain(durable=False)
    async def race() -> None:
        order = []

        async def lose(number: int) -> None:
            try:
                await anyio.sleep_forever()
            finally:
                order.append(number)

        async with anyio.create_task_group() as group:
            for number in range(30):
                group.start_soon(lose, number)
            await store()
            group.cancel_scope.cancel()
        orders.add(tuple(order))

    submit_run(cluster, agent).result()
    assert orders == {tuple(range(30))}


def test_saga_compensates_inside_a_cancelled_scope(cluster: Cluster) -> None:
    agent = create_agent(cluster, [("book", {})], "done")

    @quorate.step
    async def release() -> None:
        cluster.effect("release")

    @agent.tool_plain(durable=False)
    async def book() -> None:
        with anyio.move_on_after(5):
            async with quorate.saga() as undo:
                undo(release)
                await asyncio.sleep(60)

    assert submit_run(cluster, agent).result() == "done"
    assert len(cluster.effects("release")) == 1


def test_anyio_with_unknown_state_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(CancelScope, "_waiters", set(), raising=False)
    with pytest.raises(RuntimeError, match="cannot make the cancellations of anyio"):
        order_cancellations()
