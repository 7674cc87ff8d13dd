"""The rule that ends the remaining branches of a function or of a failed saga."""

# ruff: noqa: RUF006 - the tests leave branches behind on purpose

import asyncio
import contextlib
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from typing import Any

import pytest

import quorate
from quorate.testing import Cluster
from tests.workflows.test_branches import start
from tests.workflows.test_scenarios import HOUR, Outside, approval, inline, owe, work, work_async

pytestmark = pytest.mark.exhaustive

__all__ = ["start"]

END_S = 20
Work = Coroutine[Any, Any, Any]


@quorate.step
async def step_async(name: str, seconds: float = 0) -> None:
    await asyncio.sleep(seconds)
    Outside.call(name)


async def directly(inner: Work) -> None:
    await inner


async def in_task(inner: Work) -> None:
    await asyncio.create_task(inner)


async def in_gather(inner: Work) -> None:
    await asyncio.gather(inner, asyncio.sleep(1), return_exceptions=True)


async def in_wait_for(inner: Work) -> None:
    await asyncio.wait_for(inner, HOUR)


async def in_timeout(inner: Work) -> None:
    async with asyncio.timeout(HOUR):
        await inner


async def in_group(inner: Work) -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(inner)


async def in_all(inner: Work) -> None:
    await in_group(in_gather(in_wait_for(in_timeout(in_group(in_task(inner))))))


async def in_shield(inner: Work) -> None:
    await asyncio.shield(inner)


Nest = Callable[[Work], Work]
PLAIN_NESTS = [directly, in_task, in_gather, in_wait_for, in_timeout, in_group]
NESTS = [in_all, in_shield, *[pytest.param(nest, marks=pytest.mark.slow) for nest in PLAIN_NESTS]]


@pytest.fixture(params=["return", "restart", "raise", "cancel", "saga"])
def end(request: pytest.FixtureRequest, cluster: Cluster, start: Any) -> Callable[..., list[str]]:
    """Run functions as branches, end them after 20 seconds, and return all effects."""
    way = request.param

    def run(*functions: Callable[[], Work]) -> list[str]:
        async def body(is_first: bool = True) -> None:
            if not is_first:
                return
            async with quorate.saga() if way == "saga" else contextlib.nullcontext():
                if way == "saga":
                    owe("undo")
                _branches = [asyncio.create_task(function()) for function in functions]
                await asyncio.sleep(HOUR if way == "cancel" else END_S)
                if way == "restart":
                    quorate.restart(False)
                if way != "return":
                    raise quorate.Fail

        handle = start(body)
        if way == "cancel":
            cluster.run(END_S)
            handle.cancel()
        handle.exception(600)
        assert handle.state == {"return": "succeeded", "restart": "succeeded", "cancel": "cancelled"}.get(way, "failed")
        cluster.run(300)
        calls = Outside.calls()
        if way == "saga":
            assert calls.pop() == "undo"
        return calls

    return run


async def clean_up_after(wait: Awaitable[Any], name: str = "cleanup") -> None:
    try:
        await wait
    finally:
        await work_async(name, 60)


async def ship_later() -> None:
    await asyncio.sleep(END_S + 10)
    inline("ship")


async def time_out_and_ship() -> None:
    try:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(10):
                await clean_up_after(approval, "inner")
        inline("ship")
    finally:
        await step_async("outer", 1)


def only(*ways: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("end", ways, indirect=True)


def test_cleanup_finishes_while_the_other_branches_stop_at_once(end: Any) -> None:
    assert end(time_out_and_ship, ship_later, lambda: step_async("ship", 30)) == ["inner", "outer"]


@only("raise")
@pytest.mark.parametrize("nest", NESTS)
def test_enclosing_branch_does_not_interrupt_an_earlier_cleanup(end: Any, nest: Nest) -> None:
    async def branch() -> None:
        await nest(time_out_and_ship())
        inline("ship")

    assert end(branch) == ["inner", "outer"]


@only("return", "saga")
@pytest.mark.parametrize("group_exit_s", [0, 30])
def test_cleanup_after_a_cancelled_task_group_is_not_interrupted(end: Any, group_exit_s: int) -> None:
    async def member() -> None:
        try:
            await approval
        finally:
            await asyncio.sleep(group_exit_s)

    async def branch() -> None:
        async with asyncio.timeout(10):
            await clean_up_after(in_group(member()))
        inline("ship")

    async def outer() -> None:
        try:
            await branch()
        except asyncio.CancelledError:
            inline("cancelled")

    assert end(outer) == ["cleanup", "cancelled"]


@only("return")
@pytest.mark.skipif(sys.version_info >= (3, 13), reason="a failed TaskGroup repeats the cancellation itself")
def test_cleanup_runs_if_a_task_group_replaces_an_earlier_cancellation_with_an_error(end: Any) -> None:
    async def member() -> None:
        try:
            await approval
        finally:
            await asyncio.sleep(30)
            raise ValueError

    async def branch() -> None:
        asyncio.get_running_loop().call_later(10, asyncio.current_task().cancel)  # type: ignore[union-attr]
        with contextlib.suppress(ExceptionGroup):
            await clean_up_after(in_group(member()))
        inline("ship")

    assert end(branch) == ["cleanup"]


@only("return")
@pytest.mark.parametrize("nest", NESTS)
def test_nested_branch_is_cancelled_only_once(end: Any, nest: Nest) -> None:
    assert end(lambda: nest(clean_up_after(approval))) == ["cleanup"]


@only("saga")
@pytest.mark.parametrize("is_early", [False, True])
@pytest.mark.parametrize("nest", [in_all, in_shield])
def test_branches_of_a_cleanup_last_as_long_as_that_cleanup(end: Any, nest: Nest, is_early: bool) -> None:
    async def report() -> None:
        await asyncio.sleep(100)
        inline("left behind")

    async def branch() -> None:
        async with asyncio.timeout(10 if is_early else None):
            try:
                await approval
            finally:
                asyncio.create_task(report())
                await nest(work_async("cleanup", 30))

    assert end(branch) == ["cleanup"]


@only("return", "saga")
def test_branch_that_suppresses_an_earlier_cancellation_does_not_go_on(end: Any) -> None:
    async def stubborn(go_on: Callable[[], Any]) -> None:
        asyncio.get_running_loop().call_later(10, asyncio.current_task().cancel)  # type: ignore[union-attr]
        with contextlib.suppress(asyncio.CancelledError):
            await clean_up_after(approval)
        await go_on()

    ways = [lambda: inline("ship"), lambda: work.submit("ship"), lambda: in_all(step_async("ship")), lambda: approval]
    assert end(*[lambda way=way: stubborn(way) for way in ways]) == ["cleanup"] * 4


@only("raise")
def test_handler_of_another_error_is_not_a_cleanup(end: Any) -> None:
    async def branch() -> None:
        asyncio.get_running_loop().call_later(1, asyncio.current_task().cancel)  # type: ignore[union-attr]
        with contextlib.suppress(asyncio.CancelledError):
            await approval
        try:
            await asyncio.wait_for(approval, 1)
        except TimeoutError:
            await ship_later()

    assert end(branch) == []


@only("raise", "saga")
@pytest.mark.parametrize("is_in_block", [False, True])
def test_failed_task_group_does_not_drop_the_cancellation(end: Any, is_in_block: bool) -> None:
    async def fail() -> None:
        await asyncio.sleep(10)
        raise ValueError

    async def branch() -> None:
        with contextlib.suppress(ExceptionGroup):
            async with asyncio.TaskGroup() as group:
                group.create_task(fail())
                group.create_task(clean_up_after(approval))
                if is_in_block:
                    await approval
        await work_async("ship")

    assert end(branch) == ["cleanup"]


@only("raise")
def test_branch_may_catch_the_cancellation_and_clean_up_afterwards(end: Any) -> None:
    async def branch() -> None:
        with contextlib.suppress(asyncio.CancelledError):
            await in_group(asyncio.sleep(HOUR))
        await work_async("flush", 5)

    assert end(branch) == ["flush"]


@only("return")
def test_timeout_in_a_cleanup_cancels_its_child(end: Any) -> None:
    async def branch() -> None:
        try:
            await approval
        finally:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(work_async("slow", 60), 5)
            await work_async("cleanup")

    assert end(branch) == ["cleanup"]


@only("raise", "cancel", "saga")
def test_child_that_nobody_awaits_does_not_start_during_a_cleanup(end: Any) -> None:
    async def submit() -> None:
        work.options(delay=END_S + 10).submit("ship")

    assert end(submit, lambda: clean_up_after(approval)) == ["cleanup"]


@pytest.mark.exhaustive(fast=2)
@pytest.mark.parametrize("fails_first", [False, True])
def test_nested_sagas_of_a_branch_finish_their_compensations(end: Any, fails_first: bool) -> None:
    async def branch() -> None:
        async with quorate.saga():
            owe("outer")
            with contextlib.suppress(ValueError):
                async with quorate.saga():
                    owe("inner", 30)
                    asyncio.create_task(clean_up_after(approval))
                    await asyncio.sleep(10 if fails_first else HOUR)
                    raise ValueError
            inline("ship")

    assert end(branch) == ["cleanup", "inner", "outer"]


@only("return", "saga")
def test_cleanup_gets_the_lock_of_another_branch(end: Any) -> None:
    async def branch() -> None:
        lock = asyncio.Lock()

        async def hold() -> None:
            async with lock:
                await approval

        asyncio.create_task(hold())
        async with asyncio.timeout(10):
            try:
                await approval
            finally:
                async with lock:
                    await work_async("cleanup")

    assert end(branch) == ["cleanup"]


@only("return", "saga")
def test_cleanup_that_nothing_can_wake_is_cancelled(end: Any) -> None:
    async def wait_forever() -> None:
        try:
            await approval
        finally:
            await clean_up_after(asyncio.Event().wait())

    async def ignore_cancellations() -> None:
        while True:
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.Event().wait()

    assert end(wait_forever, ignore_cancellations) == ["cleanup"]


@only("raise")
def test_generator_of_a_cancelled_branch_finishes_its_cleanup(end: Any) -> None:
    async def pages() -> AsyncIterator[int]:
        try:
            yield 1
        finally:
            await work_async("close", 5)

    async def branch() -> None:
        async for _ in pages():
            await approval

    assert end(branch) == ["close"]


@only("return", "restart", "raise", "cancel")
def test_generator_that_is_still_referenced_is_closed(end: Any) -> None:
    async def pages() -> AsyncIterator[int]:
        try:
            yield 1
        finally:
            await work_async("close", 5)

    async def branch() -> None:
        kept.append(pages())
        await anext(kept[-1])

    kept: list[AsyncIterator[int]] = []
    assert end(branch) == ["close"]


def test_generator_of_a_step_is_not_closed_by_the_workflow(start: Any) -> None:
    async def pages() -> AsyncIterator[int]:
        try:
            yield 1
        finally:
            closers.append(type(asyncio.get_running_loop()).__name__)

    @quorate.step
    async def read() -> None:
        kept.append(pages())
        await anext(kept[-1])
        await anext(pages())

    async def body() -> None:
        await read()

    kept: list[AsyncIterator[int]] = []
    closers: list[str] = []
    start(body).result()
    assert "WorkflowLoop" not in closers


def test_branch_that_is_always_ready_does_not_delay_the_end(start: Any) -> None:
    async def spin() -> None:
        while True:  # noqa: ASYNC110
            await asyncio.sleep(0)

    async def body() -> int:
        asyncio.create_task(spin())
        await asyncio.sleep(0)
        return 1

    assert start(body).result() == 1


@pytest.mark.parametrize("cancels", [False, True])
@pytest.mark.parametrize("nest", [in_wait_for, in_all, in_shield])
def test_nested_child_runs_on_after_the_return_unless_its_branch_is_cancelled(
    cluster: Cluster, start: Any, nest: Nest, cancels: bool
) -> None:
    async def body() -> None:
        loser = asyncio.create_task(nest(work_async("ship", 60)))
        await asyncio.sleep(END_S)
        if cancels:
            loser.cancel()

    start(body).result(END_S + 10)
    cluster.run(100)
    assert Outside.calls() == ([] if cancels and nest is not in_shield else ["ship"])


@pytest.mark.parametrize("is_group", [False, True])
def test_child_is_not_spared_if_an_earlier_cleanup_cancels_its_branch(
    cluster: Cluster, start: Any, is_group: bool
) -> None:
    async def race() -> None:
        async with asyncio.TaskGroup() as group:
            shipping = (group if is_group else asyncio).create_task(in_all(work_async("ship", 200)))
            try:
                await clean_up_after(approval)
            finally:
                if not is_group:
                    shipping.cancel()

    async def body() -> None:
        loser = asyncio.create_task(race())
        await asyncio.sleep(END_S)
        loser.cancel()

    start(body).result()
    cluster.run(300)
    assert Outside.calls() == ["cleanup"]


def test_child_stays_spared_if_a_timeout_expires_in_the_cleanup_of_its_branch(cluster: Cluster, start: Any) -> None:
    async def ship() -> None:
        try:
            await work_async("ship", 200)
        finally:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(2):
                    await approval

    async def body() -> None:
        asyncio.create_task(ship())
        await asyncio.sleep(END_S)

    start(body).result()
    cluster.run(300)
    assert Outside.calls() == ["ship"]


def test_saga_leaves_the_branches_from_outside_its_block_alone(start: Any) -> None:
    async def body() -> None:
        outside = asyncio.create_task(work_async("outside", 100))
        with contextlib.suppress(ValueError):
            async with quorate.saga():
                owe("undo")
                asyncio.create_task(ship_later())
                await asyncio.sleep(END_S)
                raise ValueError
        await outside

    start(body).result()
    assert Outside.calls() == ["undo", "outside"]


def test_retry_repeats_the_children_that_the_failure_has_cancelled(cluster: Cluster, start: Any) -> None:
    async def body() -> None:
        unawaited = work.options(delay=100).submit("unawaited")
        await asyncio.gather(in_all(work_async("nested", 100)), step_async("step", 50), work_async("broken", 5))
        await unawaited

    Outside.broken = {"broken"}
    handle = start(body)
    assert handle.exception() is not None
    Outside.broken = set()
    cluster.retry(handle.id)
    handle.result()
    assert sorted(Outside.calls()) == ["broken", "broken", "nested", "step", "unawaited"]
