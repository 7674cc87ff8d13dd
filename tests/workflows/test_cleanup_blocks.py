"""A cancellation, a total timeout or an ending lets a `finally` block or the exit of a `with` block finish."""

import ast
import asyncio
import contextlib
import dis
import inspect
import shutil
import subprocess
from collections.abc import AsyncIterator, Iterator
from types import CodeType
from typing import Any

import pytest

import quorate
from quorate.node.workflows.cleanups import find_finally_lines
from quorate.testing import Cluster
from tests.workflows.test_branches import start
from tests.workflows.test_endings import PLAIN_NESTS, Nest, in_all, in_group, in_shield
from tests.workflows.test_scenarios import HOUR, Outside, approval, inline, owe, work, work_async

pytestmark = pytest.mark.exhaustive

__all__ = ["start"]

CANCEL_S = 20
"""When the tests cancel a workflow. Its cleanup takes from about 0 to 60 seconds."""


@quorate.step(retry=quorate.Retry(schedule=[60]))
def retried_step(name: str) -> None:
    if quorate.current().attempt == 1:
        raise ConnectionError
    Outside.call(name)


@quorate.step
async def long_step(name: str) -> None:
    await asyncio.sleep(60)
    Outside.call(name)


@quorate.workflow("t.child")
def child(name: str) -> None:
    quorate.sleep(60)
    work(name)


def cancel(cluster: Cluster, handle: Any) -> list[str]:
    cluster.run(CANCEL_S)
    handle.cancel()
    handle.exception(600)
    assert handle.state == "cancelled"
    cluster.run(100)
    return Outside.calls()


def sleep_and_work(name: str) -> None:
    quorate.sleep(60)
    work(name)


async def block_on_step(name: str) -> None:
    retried_step(name)


async def in_parallel(name: str) -> None:
    await asyncio.gather(work_async(name, 60), asyncio.sleep(30))


@pytest.mark.parametrize("has_failed", [False, True])
@pytest.mark.parametrize("release", [lambda name: work(name, 60), retried_step, child, sleep_and_work])
def test_synchronous_finally_block_finishes(cluster: Cluster, start: Any, release: Any, has_failed: bool) -> None:
    def body() -> None:
        try:
            try:
                if has_failed:
                    raise quorate.Fail
            finally:
                release("release")
                inline("log")
            quorate.current().submit_detached(work, "never")
        finally:
            work("outer")

    cluster.register(child)
    assert cancel(cluster, start(body)) == ["release", "log", "outer"]


@pytest.mark.parametrize(
    "release", [lambda name: work_async(name, 60), long_step, block_on_step, child.submit, in_parallel]
)
def test_async_finally_block_finishes(cluster: Cluster, start: Any, release: Any) -> None:
    async def body() -> None:
        try:
            try:
                await work_async("reserve")
            finally:
                await release("release")
                inline("log")
            inline("never")
        except asyncio.CancelledError:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(approval, 5)
            await work_async("outer")

    cluster.register(child)
    assert cancel(cluster, start(body)) == ["reserve", "release", "log", "outer"]


async def hold_funds() -> None:
    try:
        await asyncio.sleep(1)
    finally:
        await work_async("release", 60)
        await work_async("log")
    await asyncio.sleep(5)
    inline("never")


@pytest.mark.parametrize("nest", [in_all, in_shield, *PLAIN_NESTS])
def test_branch_finishes_its_finally_block_while_others_are_cancelled(cluster: Cluster, start: Any, nest: Nest) -> None:
    async def body() -> None:
        await asyncio.gather(nest(hold_funds()), work_async("never", 40))

    assert cancel(cluster, start(body)) == ["release", "log"]


def test_saga_compensates_after_the_finally_block_of_a_branch_whose_sibling_has_failed(start: Any) -> None:
    async def fail() -> None:
        await asyncio.sleep(CANCEL_S)
        raise quorate.Fail

    async def body() -> None:
        async with quorate.saga():
            owe("undo")
            await asyncio.gather(hold_funds(), fail())

    handle = start(body)
    handle.exception()
    assert (handle.state, Outside.calls()) == ("failed", ["release", "log", "undo"])


def hold_in_saga() -> None:
    with quorate.saga():
        owe("undo")
        try:
            work("reserve")
        finally:
            work("release", 60)


async def hold_in_saga_async() -> None:
    async with quorate.saga():
        owe("undo")
        try:
            await work_async("reserve")
        finally:
            await work_async("release", 60)


@pytest.mark.parametrize("body", [hold_in_saga, hold_in_saga_async])
def test_saga_that_is_cancelled_in_its_last_finally_block_compensates(cluster: Cluster, start: Any, body: Any) -> None:
    assert cancel(cluster, start(body)) == ["reserve", "release", "undo"]


@contextlib.contextmanager
def held() -> Iterator[None]:
    try:
        yield
    finally:
        work("release", 60)


@contextlib.asynccontextmanager
async def held_async() -> AsyncIterator[None]:
    try:
        yield
    finally:
        await work_async("release", 60)


def hold_with_generator() -> None:
    with held():
        work("reserve")


def hold_with_stack() -> None:
    with contextlib.ExitStack() as stack:
        stack.callback(work, "release", 60)
        work("reserve")


async def hold_with_async_generator() -> None:
    async with held_async():
        await work_async("reserve")


async def hold_with_async_stack() -> None:
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(work_async, "release", 60)
        await work_async("reserve")


HOLDS = [hold_with_generator, hold_with_async_generator, hold_with_stack, hold_with_async_stack]


@pytest.mark.parametrize("body", HOLDS)
def test_exit_of_a_with_block_finishes(cluster: Cluster, start: Any, body: Any) -> None:
    assert cancel(cluster, start(body)) == ["reserve", "release"]


@pytest.mark.usefixtures("start")
@pytest.mark.parametrize("body", HOLDS[:2])
def test_total_timeout_waits_for_the_cleanup_and_a_retry_does_not_repeat_it(cluster: Cluster, body: Any) -> None:
    cluster.register(flow := quorate.workflow("t.flow", total_timeout=CANCEL_S)(body))
    handle: Any = flow.submit()
    assert handle.exception().type == "TotalTimeout"
    assert Outside.calls() == ["reserve", "release"]
    handle.retry().result()
    assert Outside.calls() == ["reserve", "release"]


@pytest.mark.parametrize("body", HOLDS[:2])
def test_cancelled_child_workflow_finishes_its_cleanup(cluster: Cluster, start: Any, body: Any) -> None:
    cluster.register(inner := quorate.workflow("t.inner")(body))

    def outer() -> None:
        inner.submit().result()

    assert cancel(cluster, start(outer)) == ["reserve", "release"]


def wait_in_except() -> None:
    try:
        approval.get(timeout=1)
    except TimeoutError:
        work("never", 60)


async def wait_in_exit_of_group() -> None:
    async with contextlib.AsyncExitStack() as stack:
        group = await stack.enter_async_context(asyncio.TaskGroup())
        group.create_task(work_async("never", 60))


async def wait_after_finally() -> None:
    tasks = [asyncio.create_task(work_async("never", 60))]
    try:
        pass
    finally:
        await asyncio.sleep(1)
    await asyncio.gather(*tasks)


@pytest.mark.parametrize("body", [wait_in_except, wait_in_exit_of_group, wait_after_finally])
def test_other_waits_are_interrupted(cluster: Cluster, start: Any, body: Any) -> None:
    assert cancel(cluster, start(body)) == []


def test_timeout_limits_a_finally_block_that_a_cancellation_waits_for(cluster: Cluster, start: Any) -> None:
    async def hold() -> None:
        try:
            await asyncio.sleep(1)
        finally:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(40):
                    await work_async("never", HOUR)
            await work_async("alert")

    async def body() -> None:
        await in_group(hold())

    assert cancel(cluster, start(body)) == ["alert"]


def test_forced_cancellation_ends_a_finally_block(cluster: Cluster, start: Any) -> None:
    handle = start(hold_with_generator)
    cluster.run(CANCEL_S)
    handle.cancel(force=True)
    cluster.run(100)
    assert (handle.state, Outside.calls()) == ("cancelled", ["reserve"])


def test_deploy_that_moves_calls_out_of_a_finally_block_holds_a_cancelled_workflow(cluster: Cluster) -> None:
    def before() -> None:
        try:
            pass
        finally:
            work("release", 60)
            work("log", 60)

    def after() -> None:
        work("release", 60)
        work("log", 60)

    Outside.cluster, Outside.broken = cluster, set()
    cluster.register(work, flow := quorate.workflow("t.flow")(before))
    handle = flow.submit()
    cluster.run(CANCEL_S)
    handle.cancel()
    cluster.run(60)
    cluster.deploy(quorate.workflow("t.flow")(after))
    cluster.run(100)
    assert handle.info().reason == "diverged"
    cluster.deploy(flow)
    cluster.run(100)
    assert (handle.state, Outside.calls()) == ("cancelled", ["release", "log"])


async def cancel_own_task() -> None:
    call = asyncio.ensure_future(work_async("never", 60))
    await approval
    call.cancel()
    await call


def read_cancelled_call() -> None:
    call = work.options(delay=HOUR).submit("never")
    call.result()


@pytest.mark.parametrize("is_cancelled", [True, False])
@pytest.mark.parametrize("body", [cancel_own_task, read_cancelled_call])
def test_cancelled_call_fails_its_workflow_unless_that_is_cancelled_too(
    cluster: Cluster, start: Any, body: Any, is_cancelled: bool
) -> None:
    handle = start(body)
    cluster.run(1)
    cluster.pause("handler", "t.flow")  # The next attempt then finds all requests.
    if body is cancel_own_task:
        handle.signal(approval, True)
    else:
        (call,) = cluster.tasks(handler="t.work")
        cluster.task(call.id).cancel()
    if is_cancelled:
        handle.cancel()
    cluster.resume("handler", "t.flow")
    handle.exception()
    assert handle.state == ("cancelled" if is_cancelled else "failed")


UNUSUAL_BLOCKS = """
async def nested():
    try:
        while True:
            await wait()
    except* ValueError:
        await report()
    finally:
        async with lock():
            await release()
        try:
            await log()
        except* OSError:
            await report()

def jumping():
    for item in items():
        try:
            return first()
        except:
            report()
        finally:
            if again():
                release()
        after()
"""


@pytest.mark.parametrize("module", [None, shutil, subprocess, asyncio.base_events])
def test_finally_lines_of_the_bytecode_are_those_of_the_source(module: Any) -> None:
    """This fails if a new version of Python compiles exception handlers differently."""
    source = UNUSUAL_BLOCKS if module is None else inspect.getsource(module)
    blocks = [node.finalbody for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Try | ast.TryStar)]
    expected = {line for block in blocks if block for line in range(block[0].lineno, (block[-1].end_lineno or 0) + 1)}
    codes = [compile(source, "source", "exec")]
    found: set[int] = set()
    calls: set[int | None] = set()
    for code in codes:
        codes += [each for each in code.co_consts if isinstance(each, CodeType)]
        found |= find_finally_lines(code)
        calls |= {each.positions.lineno for each in dis.Bytecode(code) if each.opname == "CALL" and each.positions}
    assert found & calls == expected & calls != set()
