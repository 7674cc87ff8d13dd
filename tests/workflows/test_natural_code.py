"""Ordinary Python in a workflow either works in every replay or fails with a clear error."""

import asyncio
import contextlib
import inspect
import random
import socket
import subprocess
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import datetime, timedelta
from time import sleep
from typing import Any

import anyio
import pytest

import quorate
from quorate.testing import Cluster

pytestmark = pytest.mark.exhaustive

HOUR = 3_600
approval = quorate.Signal("approval", bool)


@quorate.task("natural.double")
def double(n: int, seconds: float = 0) -> int:
    quorate.current().sleep(seconds)
    return 2 * n


@quorate.task("natural.double_async")
async def double_async(n: int, seconds: float = 0) -> int:
    await asyncio.sleep(seconds)
    return 2 * n


@quorate.step
def fresh() -> str:
    return str(uuid.uuid4())


@quorate.step
async def nap(seconds: float) -> float:
    await asyncio.sleep(seconds)
    return seconds


def run(cluster: Cluster, body: Callable[[], Any], **options: Any) -> Any:
    workflow = quorate.workflow("natural.flow", **options)(body)
    cluster.register(workflow, double, double_async)
    return cluster.run(workflow)


def in_async_body(operation: Callable[[], Any]) -> Callable[[], Any]:
    async def body() -> None:
        if hasattr(result := operation(), "__await__"):
            await result

    return body


def call_from_thread() -> None:
    with ThreadPoolExecutor() as pool:
        list(pool.map(double, [1]))


def enter_saga() -> None:
    with quorate.saga():
        pass


async def wait_for_async_handle() -> None:
    await asyncio.wait(list[Any]([await double.asubmit(1)]))


async def gather_async_handle() -> None:
    quorate.gather(list[Any]([await double.asubmit(1)]))


@pytest.mark.exhaustive(fast=2)
@pytest.mark.parametrize(
    ("body", "advice"),
    [
        (in_async_body(lambda: double(1)), "await double.submit"),
        (in_async_body(lambda: quorate.sleep(1)), "await asyncio.sleep"),
        (in_async_body(approval.get), "await signal"),
        (in_async_body(lambda: double.submit(1).result()), "await handle"),
        (in_async_body(lambda: quorate.gather([double.submit(1)])), "asyncio.gather"),
        (in_async_body(lambda: asyncio.wait([approval])), "asyncio.ensure_future"),
        (wait_for_async_handle, "use `f.submit(...)`"),
        (gather_async_handle, "asyncio.gather"),
        (in_async_body(enter_saga), "async with"),
        (in_async_body(lambda: asyncio.to_thread(print)), "@quorate.step"),
        (in_async_body(lambda: asyncio.open_connection("localhost", 1)), "@quorate.step"),
        (lambda: socket.create_connection(("127.0.0.1", 1)), "@quorate.step"),
        (lambda: subprocess.run(["true"], check=False), "@quorate.step"),
        (lambda: quorate.current().put("key", 1), "@quorate.step"),
        (lambda: quorate.current().lock("door"), "@quorate.step"),
        (lambda: double.options(key="k").submit(1), "submit_detached"),
        (lambda: bool(approval), ".get()"),
        (lambda: quorate.gather([double(1)]), "got 2, expected a handle"),  # type: ignore[list-item]
        (lambda: list(quorate.as_completed([double.submit(1), double(1)])), "got 2, expected a handle"),
        (lambda: double.submit(1).signal(approval, True), "which is not a workflow"),
        (lambda: double.submit(1).state, "pass `handle.id` to a @quorate.step"),
        (lambda: getattr(double.submit(1), "add_done_callback")(print), "quorate.as_completed"),  # noqa: B009
        (call_from_thread, "another thread"),
    ],
)
def test_code_that_cannot_be_replayed_fails_with_advice(cluster: Cluster, body: Callable[[], Any], advice: str) -> None:
    def sync_body() -> None:
        body()

    with pytest.raises(quorate.TaskFailedError) as failure:
        run(cluster, body if inspect.iscoroutinefunction(body) else sync_body)
    assert advice in failure.value.message


def test_async_handles_have_the_same_order_in_every_replay(cluster: Cluster) -> None:
    orders: set[tuple[str, ...]] = set()

    async def body() -> list[int]:
        handles = {await double.asubmit(n, 10 - n) for n in range(8)}
        orders.add(tuple(handle.id for handle in handles))
        return [await each for each in asyncio.as_completed(list[Any](handles))]

    assert run(cluster, body) == [14, 12, 10, 8, 6, 4, 2, 0]
    assert len(orders) == 1


def test_task_group_of_anyio_fails_with_advice(cluster: Cluster) -> None:
    async def body() -> None:
        async with anyio.create_task_group() as group:
            group.start_soon(asyncio.sleep, 1)

    with pytest.raises(quorate.TaskFailedError) as failure:
        run(cluster, body)
    assert "use `asyncio.TaskGroup`" in failure.value.traceback


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_call_without_await_fails_before_the_next_one_starts(cluster: Cluster) -> None:
    async def body() -> None:
        asyncio.create_task(nap(1)).cancel()
        await asyncio.sleep(1)
        double_async(1)  # type: ignore[unused-coroutine]
        await double.submit(2)

    with pytest.raises(quorate.TaskFailedError, match=r"natural.double_async at test_natural_code.py:\d+ was never"):
        run(cluster, body)
    assert [task.handler for task in cluster.tasks()] == ["natural.flow"]


def sleep_with_asyncio() -> None:
    asyncio.sleep(HOUR)  # type: ignore[unused-coroutine]
    double(1)


def end_with_asyncio_sleep() -> None:
    asyncio.sleep(HOUR)  # type: ignore[unused-coroutine]


async def sleep_without_await() -> None:
    asyncio.sleep(HOUR)  # type: ignore[unused-coroutine]
    await double_async(1)


async def submit_without_await() -> None:
    double.asubmit(1)  # type: ignore[unused-coroutine]


async def call_local_without_await() -> None:
    sleep_without_await()  # type: ignore[unused-coroutine]
    await approval


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize(
    "body",
    [sleep_with_asyncio, end_with_asyncio_sleep, sleep_without_await, submit_without_await, call_local_without_await],
)
def test_discarded_coroutine_fails_the_workflow(cluster: Cluster, body: Callable[[], Any]) -> None:
    with pytest.raises(quorate.TaskFailedError, match=r"at test_natural_code.py:\d+ was never awaited"):
        run(cluster, body)
    assert [task.handler for task in cluster.tasks()] == ["natural.flow"]


def test_time_random_values_and_uuids_are_the_same_in_every_replay(cluster: Cluster) -> None:
    seen: list[tuple[datetime, float, uuid.UUID]] = []

    def body() -> float:
        context = quorate.current()
        seen.append((context.now(), context.random.random(), context.uuid()))
        quorate.sleep(timedelta(hours=1))
        quorate.sleep(HOUR)
        return (context.now() - seen[0][0]).total_seconds()

    assert run(cluster, body) == pytest.approx(2 * HOUR, abs=5)
    assert len(seen) >= 3
    assert len(set(seen)) == 1


@pytest.mark.filterwarnings("ignore:step add changed its argument")
def test_step_cannot_change_the_arguments_of_its_caller(cluster: Cluster) -> None:
    @dataclass
    class Cart:
        items: list[int]

    @quorate.step
    def add(cart: Cart) -> Cart:
        cart.items.append(2)
        return cart

    def body() -> list[list[int]]:
        changed = add(cart := Cart([1]))
        return [cart.items, changed.items]

    assert run(cluster, body) == [[1], [1, 2]]


def test_retries_of_a_step_survive_suspension_and_keep_the_call_id(cluster: Cluster) -> None:
    @quorate.step(retry=quorate.Retry(schedule=[HOUR, HOUR]))
    def flaky() -> int:
        cluster.effect("try", key=quorate.current().call_id)
        if quorate.current().attempt < 3:
            raise ConnectionError
        return quorate.current().attempt

    def body() -> int:
        return flaky()

    assert run(cluster, body) == 3
    assert cluster.now > 2 * HOUR
    assert len({effect.data["key"] for effect in cluster.effects("try")}) == 1


def test_effects_of_a_step_commit_with_its_outcome(cluster: Cluster) -> None:
    @quorate.step
    def publish(version: int) -> str:
        quorate.current().put("status", version, expect=0)
        return double.submit(version).id

    def body() -> list[str]:
        task = publish(1)
        with pytest.raises(quorate.TaskFailedError) as failure:
            publish(2)
        return [task, failure.value.type]

    task, error = run(cluster, body)
    assert (cluster.task(task).result(), cluster.value("status"), error) == (2, 1, "StagedRefused")


def test_async_steps_run_concurrently_and_can_be_cancelled(cluster: Cluster) -> None:
    async def body() -> float:
        started = quorate.current().now()
        assert list(await asyncio.gather(nap(10), nap(11), nap(10))) == [10, 11, 10]
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(nap(100), 4)
        return (quorate.current().now() - started).total_seconds()

    assert run(cluster, body) == pytest.approx(15, abs=1)


def test_timeout_cancels_the_child_that_an_async_body_awaits(cluster: Cluster) -> None:
    async def body() -> str:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(5):
                await (handle := double.submit(1, 100))
        await asyncio.sleep(1)
        return handle.id

    assert cluster.task(run(cluster, body)).state == "cancelled"


def test_handle_is_an_argument_of_another_child(cluster: Cluster) -> None:
    def body() -> list[int]:
        first = double.submit(1)
        second = double.submit(first.output).result()
        quorate.sleep(HOUR)
        return [second, double(first.output)]

    assert run(cluster, body) == [4, 4]


def test_rejected_child_is_an_error_of_that_call_only(cluster: Cluster) -> None:
    def body() -> list[Any]:
        missing = "01ARZ3NDEKTSV4RRFFQ69G5FAV"
        handles = [double.submit(1), double.options(after=[missing]).submit(2), double.options(priority=999).submit(3)]
        quorate.sleep(HOUR)
        return [getattr(handle.exception(), "type", "") for handle in handles]

    assert run(cluster, body) == ["", "StagedRefused", "InvalidEffectError"]


@pytest.mark.usefixtures("unchecked_signals")
def test_sync_body_races_a_signal_against_a_task(cluster: Cluster) -> None:
    @quorate.workflow("natural.race")
    def race() -> list[Any]:
        slow = double.submit(1, 100)
        return [
            approval.get() if each is approval else slow.result() for each in quorate.as_completed([slow, approval])
        ]

    cluster.register(race, double)
    handle = cluster.submit(race)
    cluster.run(20)
    cluster.signal(handle.id, "approval", "not a bool")
    cluster.signal(handle.id, approval, True)
    assert handle.result() == [True, 2]


@pytest.mark.slow
@pytest.mark.parametrize("program", range(6))
def test_random_asyncio_program_has_one_trace(cluster: Cluster, program: int) -> None:  # noqa: C901
    traces: list[list[Any]] = []

    async def branch(trace: list[Any], dice: random.Random, lock: asyncio.Lock, depth: int) -> int:
        def fork() -> list[Any]:
            return [branch(trace, random.Random(dice.random()), lock, depth - 1) for _ in range(3)]

        for _ in range(2):
            match dice.randrange(4, 8) if depth else dice.randrange(4):
                case 0:
                    trace.append(await double_async(dice.randrange(2), dice.choice([0, 3])))
                case 1:
                    await asyncio.sleep(dice.choice([0, 1, 20]))
                case 2:
                    async with lock:
                        trace.append([fresh(), await nap(dice.choice([0, 2]))])
                case 3:
                    with contextlib.suppress(TimeoutError):
                        trace.append(await asyncio.wait_for(double.submit(1, 2), dice.choice([1, 2, 3])))
                case 4:
                    trace.extend([await each for each in asyncio.as_completed(fork())])
                case 5:
                    done, pending = await asyncio.wait(map(asyncio.create_task, fork()), return_when="FIRST_COMPLETED")
                    trace.append([[task.result() for task in done], [task.cancel() for task in pending]])
                case 6:
                    async with asyncio.TaskGroup() as group:
                        for coroutine in fork():
                            group.create_task(coroutine)
                case _:
                    handles: list[Any] = [double.submit(n, n % 2) for n in range(4)]
                    done, _ = await asyncio.wait(handles)
                    trace.append([handle.result() for handle in done])
        trace.append(quorate.current().now())
        return dice.randrange(1000)

    async def body() -> None:
        traces.append([])
        await branch(traces[-1], random.Random(program), asyncio.Lock(), 2)
        await asyncio.sleep(HOUR)

    run(cluster, body)
    assert len(traces) > 1
    assert all(trace == traces[-1][: len(trace)] for trace in traces)
    cluster.check()


def test_journal_records_once_that_a_timer_was_stopped_early(cluster: Cluster) -> None:
    def body() -> None:
        double.submit(1).result(timeout=HOUR)
        quorate.sleep(HOUR)
        quorate.sleep(HOUR)

    workflow = quorate.workflow("natural.flow")(body)
    cluster.register(workflow, double)
    handle = cluster.submit(workflow)
    handle.result()
    entries = list(cluster.journal(handle.id))
    stopped, *_ = [entry.call for entry in entries if entry.kind == "timer"]
    assert [entry.call for entry in entries if entry.event == "call_cancelled"] == [stopped]


def test_traceback_of_an_async_workflow_starts_in_its_function(cluster: Cluster) -> None:
    async def body() -> None:
        raise ValueError("no stock")

    with pytest.raises(quorate.TaskFailedError) as failure:
        run(cluster, body)
    assert __file__ in failure.value.traceback.splitlines()[1]


@pytest.mark.usefixtures("unchecked_signals")
def test_signal_of_the_wrong_type_is_rejected_by_the_sender_or_logged_once(
    cluster: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    @quorate.workflow("natural.flow")
    def flow() -> bool:
        return approval.get() and double(1) > 0

    cluster.register(flow, double)
    handle = flow.submit()
    with pytest.raises(TypeError):
        handle.signal(approval, "yes")  # type: ignore[misc]
    with pytest.raises(TypeError):
        cluster.signal(handle.id, approval, "yes")  # type: ignore[misc]
    handle.signal("approval", "yes")
    cluster.run(HOUR)
    handle.signal(approval, True)
    assert handle.result()
    assert caplog.text.count("Skipped a value of the signal approval: value: expected") == 1


@pytest.mark.parametrize("is_async", [False, True], ids=["sync", "async"])
def test_deploy_that_raises_before_an_unlimited_wait_compensates_nothing(cluster: Cluster, is_async: bool) -> None:
    is_broken = False

    @quorate.step
    def begin(n: int, seconds: float = 0) -> None: ...

    begin.compensation(double)

    def sync_body() -> bool:
        with quorate.saga():
            begin(2)
            assert double(1) and not is_broken  # noqa: PT018
            return approval.get()

    async def async_body() -> bool:
        async with quorate.saga():
            begin(2)
            assert await double.submit(1) and not is_broken  # noqa: PT018
            return await approval

    flow = quorate.workflow("natural.flow")(async_body if is_async else sync_body)
    cluster.register(flow, double)
    handle = cluster.submit(flow)
    cluster.run(HOUR)
    is_broken = True
    cluster.signal(handle.id, approval, True)
    cluster.run(60)
    assert (handle.info().reason, len(list(cluster.tasks()))) == ("diverged", 2)
    is_broken = False
    assert handle.result() is True


def test_declaration_warns_of_time_sleep_in_the_body_but_not_in_its_steps() -> None:
    def qualified() -> None:
        time.sleep(HOUR)

    def imported() -> None:
        sleep(HOUR)

    def valid() -> None:
        quorate.sleep(HOUR)
        quorate.step("pause")(lambda: time.sleep(1))()

    for body in (qualified, imported):
        with pytest.warns(RuntimeWarning, match=r"time\.sleep.*quorate\.sleep"):
            quorate.workflow("natural.flow")(body)
    quorate.workflow("natural.flow")(valid)


def test_concurrent_workflows_catch_an_exception_class_of_their_own_body(cluster: Cluster) -> None:
    @quorate.workflow("natural.flow")
    def flow() -> bool:
        class DeclinedError(Exception):
            pass

        @quorate.step
        def charge() -> None:
            quorate.current().sleep(1)
            raise DeclinedError

        with contextlib.suppress(DeclinedError):
            charge()
        return True

    cluster.register(flow)
    cluster.force_replays = False
    assert quorate.gather([flow.submit() for _ in range(10)]) == [True] * 10


def test_workflow_that_is_redeployed_as_a_task_repeats_no_call(cluster: Cluster) -> None:
    @quorate.step
    def charge() -> None:
        cluster.effect("charge")

    def body() -> None:
        charge()
        quorate.sleep(60)

    cluster.register(workflow := quorate.workflow("natural.flow")(body))
    handle = workflow.submit()
    cluster.run(10)
    cluster.deploy(quorate.task("natural.flow")(lambda: charge()))  # noqa: PLW0108
    cluster.run(HOUR)
    assert (handle.info().state, handle.info().reason) == ("held", "diverged")
    cluster.deploy(workflow)
    cluster.ready(handle.id)
    handle.result()
    assert len(cluster.effects("charge")) == 1


def test_warning_of_a_missing_await_outside_a_body_names_the_application(cluster: Cluster) -> None:
    cluster.register(workflow := quorate.workflow("natural.flow")(lambda: None))
    workflow.submit().result()
    with pytest.warns(RuntimeWarning, match="coroutine 'sleep' was never awaited") as caught:
        asyncio.sleep(0)  # type: ignore[unused-coroutine]
    assert caught[0].filename == __file__
