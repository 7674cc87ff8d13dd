"""Tests for how a handler's exception decides its task's outcome and reaches the caller."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

import quorate
from quorate.conversion.blobs import VALUE_MAX_BYTES
from quorate.testing import Cluster
from quorate.types import TaskInfo

pytestmark = pytest.mark.exhaustive

RETRY_ONCE = quorate.Retry(max=1, schedule=(1,), on=["ConnectionError", "OSError:ENOSPC"])


@quorate.task("t.raises")
def raises(name: str) -> None:
    raise {cls.__name__: cls for cls in (ZeroDivisionError, TimeoutError, ConnectionError, StopIteration)}[name]("no")


WAITS: dict[str, Callable[[quorate.Client, str], object]] = {
    "result": lambda client, name: client.submit(raises, name).result(60),
    "run": lambda client, name: client.run(raises, name),
    "map": lambda client, name: list(client.map(raises, [name, name])),
    "gather": lambda client, name: quorate.gather([client.submit(raises, name)], timeout=60),
    "executor": lambda client, name: quorate.Executor(client).submit(raises, name).result(60),
    "executor map": lambda client, name: list(quorate.Executor(client).map(raises, [name], timeout=60)),
}


@pytest.mark.parametrize("wait", WAITS)
def test_every_wait_raises_the_original_class(cluster: Cluster, wait: str) -> None:
    cluster.register(raises)
    client = cluster
    for cls in (ZeroDivisionError, TimeoutError, ConnectionError):
        with pytest.raises(cls, match=f"failed: {cls.__name__}: no") as raised:
            WAITS[wait](client, cls.__name__)
        assert isinstance(raised.value, quorate.TaskFailedError)
    with pytest.raises(quorate.TaskFailedError, match="StopIteration"):
        WAITS[wait](client, "StopIteration")


def run_once_failing(cluster: Cluster, *errors: Exception) -> TaskInfo:
    @quorate.task("t.group", retry=RETRY_ONCE)
    def fails_once() -> None:
        if quorate.current().attempt == 1:
            raise ExceptionGroup("outer", [errors[0], ExceptionGroup("inner", errors[1:] or errors)])

    cluster.register(fails_once)
    handle = cluster.submit(fails_once)
    handle.exception()
    cluster.check()
    return handle.info()


@pytest.mark.parametrize(
    ("errors", "error_type", "delays"),
    [
        ([ValueError(), ConnectionResetError()], None, [1]),
        ([ValueError(), OSError(28, "full")], None, [1]),
        ([OSError(2, "missing"), quorate.Snooze(5)], "ExceptionGroup", [0]),
        ([ConnectionError(), quorate.RetryAfter(5), quorate.Fail("no")], "Fail", [0]),
        ([ValueError(), quorate.RetryAfter(5), quorate.RetryAfter(9), quorate.Snooze(20)], None, [9]),
        ([quorate.Snooze(5), ConnectionError()], None, [1]),
    ],
)
def test_exceptions_inside_a_group_decide_the_outcome(
    cluster: Cluster, errors: list[Exception], error_type: str | None, delays: list[float]
) -> None:
    info = run_once_failing(cluster, *errors)
    assert (info.error and info.error.type, [plan.delay for plan in info.recovery]) == (error_type, delays)


def test_longest_snooze_of_a_group_postpones_the_task(cluster: Cluster) -> None:
    info = run_once_failing(cluster, quorate.Snooze(5), quorate.Snooze(50))
    assert (info.state, info.recovery) == ("succeeded", ())
    assert cluster.now >= 50


def test_retry_policy_sees_the_error_of_a_task_group(cluster: Cluster) -> None:
    async def fetch() -> None:
        if quorate.current().attempt == 1:
            raise ConnectionResetError

    @quorate.task("t.fetch", retry=RETRY_ONCE)
    async def fetch_all() -> int:
        async with asyncio.TaskGroup() as group:
            group.create_task(fetch())
        return quorate.current().attempt

    cluster.register(fetch_all)
    assert cluster.submit(fetch_all).result() == 2


def test_instruction_of_another_task_is_an_ordinary_error(cluster: Cluster) -> None:
    @quorate.task("t.gives-up")
    def gives_up() -> None:
        raise quorate.RetryAfter(500)

    @quorate.task("t.passes-on", retry=quorate.Retry(max=1, schedule=(1,)))
    def passes_on() -> None:
        raise error

    cluster.register(gives_up, passes_on)
    error: Any = cluster.submit(gives_up).exception()
    assert isinstance(error, quorate.RetryAfter)
    (handle := cluster.submit(passes_on)).exception()
    assert [plan.delay for plan in handle.info().recovery] == [1, 0]


@pytest.mark.parametrize(
    "result", ["oversized", float("nan"), object(), "\ud800", [1]], ids=lambda value: type(value).__name__
)
def test_result_that_cannot_be_stored_is_not_retried(cluster: Cluster, result: Any) -> None:
    @quorate.task("t.statement", retry=quorate.Retry(max=3, schedule=(0.1,)))
    def statement() -> str | float:
        cluster.effect("mailed")
        return "x" * VALUE_MAX_BYTES if result == "oversized" else result

    cluster.register(statement)
    error = cluster.submit(statement).exception()
    assert isinstance(error, quorate.TaskFailedError)
    assert error.type in ("ResultTooLarge", "ResultNotSerializable")
    assert len(cluster.effects("mailed")) == 1
    cluster.check()


@pytest.mark.parametrize("wait", WAITS)
def test_wait_for_a_subtask_fails_as_on_a_real_cluster(cluster: Cluster, wait: str) -> None:
    @quorate.task("t.parent", retry=quorate.Retry(max=2, schedule=(1,)))
    def parent() -> None:
        WAITS[wait](cluster, "ZeroDivisionError")

    @quorate.task("t.raises")
    def slow(name: str) -> None:
        quorate.current().sleep(30)
        raise ValueError(name)

    cluster.register(parent, slow)
    with pytest.raises(quorate.TaskFailedError, match="WaitInHandlerError"):
        (handle := cluster.submit(parent)).result()
    assert handle.info().attempt == 1
