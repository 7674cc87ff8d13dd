"""Each try of a step has its own timeout and its own signals, and delays nothing else."""

import asyncio
import contextlib
from typing import Any

import pytest

import quorate
from quorate.testing import Cluster

request = quorate.Update("request", int, int)
TRACE: list[str] = []


@pytest.fixture(autouse=True)
def _clear_trace() -> None:
    TRACE.clear()


@quorate.step
async def wait(seconds: int) -> int:
    TRACE.append(f"start {seconds}")
    await asyncio.sleep(seconds)
    return seconds


@quorate.step
def block(seconds: int) -> int:
    TRACE.append(f"start {seconds}")
    quorate.current().sleep(seconds)
    return seconds


@quorate.workflow(timeout=100)
async def server() -> None:
    async def serve(received: Any) -> None:
        try:
            received.reply(await wait(received.value))
        except TimeoutError:
            received.reply(-1)

    async with asyncio.TaskGroup() as group:
        while True:
            group.create_task(serve(await request))


def run(cluster: Cluster, function: Any, timeout: float = 100) -> Any:
    cluster.register(workflow := quorate.workflow("steps.flow", timeout=timeout)(function))
    return workflow.submit()


def send(handle: Any, seconds: int, wait_s: float) -> None:
    with contextlib.suppress(TimeoutError):
        handle.update(request, seconds, key=str(seconds), timeout=wait_s)


def test_overlapping_steps_each_get_the_whole_timeout_and_run_once(cluster: Cluster) -> None:
    cluster.register(server)
    handle, durations = server.submit(), [91, 92, 93, 94, 95]
    for seconds in durations:
        send(handle, seconds, 70)
    assert [handle.update(request, seconds, key=str(seconds)) for seconds in durations] == durations
    assert [f"start {seconds}" for seconds in durations] == TRACE


def test_step_times_out_alone_and_delays_no_other(cluster: Cluster) -> None:
    cluster.register(server)
    handle = server.submit()
    send(handle, 1_000, 90)
    assert handle.update(request, 1, timeout=3) == 1
    send(handle, 50, 0)
    assert handle.update(request, 1_000, key="1000", timeout=12) == -1
    assert handle.update(request, 50, key="50") == 50
    assert TRACE == ["start 1000", "start 1", "start 50"]


@pytest.mark.parametrize(("step", "name"), [(block, "block"), (wait, "wait")])
def test_timeout_has_the_stack_of_the_step_and_discards_its_result(cluster: Cluster, step: Any, name: str) -> None:
    error = run(cluster, lambda: step(101)).exception()
    assert isinstance(error, TimeoutError)
    assert isinstance(error, quorate.TaskFailedError)
    assert f"step {name} timed out after 100 s" in str(error)
    assert f"in {name}\n" in error.traceback


@pytest.mark.parametrize("function", [block, wait], ids=["sync", "async"])
@pytest.mark.parametrize(
    ("workflow_s", "step_s", "succeeds"), [(10, 600, True), (10, 0, True), (600, 10, False), (0, 10, False)]
)
def test_timeout_of_a_step_replaces_that_of_the_workflow(
    cluster: Cluster, function: Any, workflow_s: int, step_s: int, succeeds: bool
) -> None:
    step = quorate.step(timeout=step_s)(function.__wrapped__)
    error = run(cluster, lambda: step(500), workflow_s).exception()
    assert error is None if succeeds else isinstance(error, TimeoutError)
    assert TRACE == ["start 500"]


def test_every_try_has_its_own_deadline_and_stop_reason(cluster: Cluster) -> None:
    @quorate.step(timeout=20, retry=quorate.Retry(max=2, schedule=[0]))
    def poll() -> None:
        context = quorate.current()
        TRACE.append(f"{context.deadline.remaining_s:.0f} s")
        context.sleep(15 if context.attempt == 3 else 30)
        TRACE.append(context.stop_reason)

    def flow() -> None:
        block(9)
        poll()

    run(cluster, flow).result()
    assert TRACE == ["start 9", "20 s", "timeout", "20 s", "timeout", "20 s", ""]


def test_async_step_progresses_beside_a_synchronous_one(cluster: Cluster) -> None:
    hurried = quorate.step(timeout=10)(wait.__wrapped__)  # type: ignore[attr-defined]

    async def flow() -> int:
        branch = asyncio.create_task(hurried(5))
        await asyncio.sleep(0)
        return block(50) + int(await branch)

    assert run(cluster, flow).result() == 55
    assert sorted(TRACE) == ["start 5", "start 50"]


def test_step_is_not_charged_for_a_loop_that_another_step_blocks(cluster: Cluster) -> None:
    @quorate.step(timeout=10)
    async def count() -> int:
        for _ in range(5):
            await asyncio.sleep(1)
        return 5

    @quorate.step
    async def hog() -> None:
        quorate.current().sleep(30)

    async def flow() -> int:
        return (await asyncio.gather(count(), hog()))[0]

    assert run(cluster, flow).result() == 5


def test_synchronous_step_that_ignores_its_timeout_is_interrupted(cluster: Cluster) -> None:
    @quorate.step(timeout=10)
    def stubborn() -> None:
        try:
            while True:
                quorate.current().sleep(1)
        except quorate.Interrupted:
            TRACE.append("interrupted")
            raise

    assert isinstance(run(cluster, lambda: stubborn()).exception(), TimeoutError)  # noqa: PLW0108
    assert TRACE == ["interrupted"]


def test_step_that_never_stops_fails_once_and_spares_its_neighbour(cluster: Cluster) -> None:
    @quorate.step(timeout=10)
    async def deaf() -> None:
        TRACE.append("deaf")
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        await asyncio.Event().wait()

    async def flow() -> bool:
        error, seconds = await asyncio.gather(deaf(), wait(90), return_exceptions=True)
        return isinstance(error, TimeoutError) and seconds == 90

    assert run(cluster, flow).result()
    assert TRACE == ["deaf", "start 90"]


def test_cleanup_of_a_cancelled_workflow_waits_for_its_cancelled_step(cluster: Cluster) -> None:
    @quorate.step
    async def migrate() -> None:
        try:
            await asyncio.sleep(50)
        finally:
            await asyncio.sleep(20)
            TRACE.append("stopped")

    async def flow() -> None:
        try:
            await migrate()
        finally:
            await wait(0)

    handle = run(cluster, flow)
    cluster.run(5)
    handle.cancel()
    assert isinstance(handle.exception(), quorate.TaskCancelledError)
    assert TRACE == ["stopped", "start 0"]


@quorate.step
async def stop_slowly() -> None:
    try:
        await asyncio.sleep(50)
    finally:
        await asyncio.sleep(20)
        TRACE.append("stopped")


@quorate.task("steps.undo")
def undo() -> None:
    TRACE.append("start 0")


async def time_out(how: str) -> None:
    if how == "wait_for":
        await asyncio.wait_for(stop_slowly(), 5)
    elif how == "cancel":
        branch = asyncio.create_task(stop_slowly())
        await asyncio.sleep(5)
        branch.cancel()
    elif how == "helper":
        await asyncio.gather(time_out("timeout"), return_exceptions=True)
    else:
        async with asyncio.timeout(5):
            await (asyncio.gather(stop_slowly(), asyncio.sleep(9)) if how == "gather" else stop_slowly())


@pytest.mark.parametrize(
    ("how", "rollback"),
    [
        *[(how, "step") for how in ("timeout", "wait_for", "gather", "cancel", "helper")],
        *[("wait_for", rollback) for rollback in ("sync", "child", "branch")],
    ],
)
def test_rollback_waits_for_the_step_that_the_body_has_cancelled(cluster: Cluster, how: str, rollback: str) -> None:
    async def flow() -> None:
        with contextlib.suppress(TimeoutError):
            await time_out(how)
        if rollback == "sync":
            block(0)
        elif rollback == "child":
            await undo.submit()
        else:
            await (asyncio.gather(wait(0)) if rollback == "branch" else wait(0))

    cluster.register(undo)
    run(cluster, flow).result()
    assert TRACE == ["stopped", "start 0"]


def test_cancelled_step_does_not_delay_the_handlers_of_other_requests(cluster: Cluster) -> None:
    async def serve(received: Any) -> None:
        with contextlib.suppress(TimeoutError):
            await (wait(0) if received.value else time_out("wait_for"))
        received.reply(0)

    async def flow() -> None:
        async with asyncio.TaskGroup() as group:
            while True:
                group.create_task(serve(await request))

    handle = run(cluster, flow)
    handle.update(request, 0)
    handle.update(request, 1)
    assert TRACE == ["start 0"]


@pytest.mark.filterwarnings("error::pytest.PytestUnhandledThreadExceptionWarning")
def test_crash_ends_an_async_step_whose_cleanup_waits(cluster: Cluster) -> None:
    @quorate.step
    async def migrate() -> None:
        try:
            await asyncio.sleep(50)
        finally:
            try:
                await asyncio.sleep(1)
            finally:
                TRACE.append("stopped")

    async def flow() -> None:
        await migrate()

    handle = run(cluster, flow)
    cluster.run(5)
    cluster.kill(*cluster.peers, for_s=1)
    assert TRACE == ["stopped"]
    handle.result()
    assert TRACE == ["stopped", "stopped"]


def test_step_rejects_a_negative_timeout() -> None:
    with pytest.raises(ValueError, match="timeout"):
        quorate.step(timeout=-1)(lambda: None)
