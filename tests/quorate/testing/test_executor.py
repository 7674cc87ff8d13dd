"""Tests that `Executor` follows the contract of `concurrent.futures`, against the real state machine."""

import asyncio
from concurrent.futures import FIRST_EXCEPTION, CancelledError, as_completed, wait

import pytest

import quorate
from quorate import Executor
from quorate.scheduling.model.task import State
from quorate.testing import Cluster


@quorate.task("executor.nap")
async def nap(seconds: float) -> float:
    await asyncio.sleep(seconds)
    return seconds


@quorate.task("executor.divide")
def divide(dividend: int, divisor: int) -> float:
    return dividend / divisor


@pytest.fixture
def ready(cluster: Cluster) -> Cluster:
    cluster.register(nap, divide)
    return cluster


def run_until_state(cluster: Cluster, handle: quorate.Handle[float], state: State) -> None:
    cluster.run_until(lambda: (info := handle.info()).state is state and info.attempt > 0)


def test_future_is_pending_then_running_then_done(ready: Cluster) -> None:
    future = Executor(ready, {"held": True}).submit(nap, 60)
    assert (future.running(), future.done()) == (False, False)
    ready.ready(future.handle.id)
    run_until_state(ready, future.handle, State.RUNNING)
    assert (future.running(), future.done()) == (True, False)
    assert future.result() == 60
    assert (future.running(), future.cancel(), future.cancelled()) == (False, False, False)


def test_cancel_leaves_a_running_task_alone(ready: Cluster) -> None:
    future = Executor(ready).submit(nap, 60)
    run_until_state(ready, future.handle, State.RUNNING)
    assert (future.cancel(), future.cancelled(), future.running()) == (False, False, True)
    assert future.result() == 60


def test_task_that_waits_for_a_retry_counts_as_running(ready: Cluster) -> None:
    future = Executor(ready, {"retry": quorate.Retry(schedule=(60,))}).submit(divide, 1, 0)
    run_until_state(ready, future.handle, State.SCHEDULED)
    assert (future.cancel(), future.running()) == (False, True)
    assert isinstance(future.exception(), ZeroDivisionError)


def test_cancelled_future_is_done_at_once_and_calls_back_once(ready: Cluster) -> None:
    calls: list[object] = []
    with Executor(ready, {"held": True}) as executor:
        future = executor.submit(nap, 1)
        future.add_done_callback(calls.append)
        assert (future.cancel(), future.cancel(), future.running()) == (True, True, False)
        assert wait([future], 0).done == set(as_completed([future], 0)) == {future}
    assert calls == [future]


def test_cancellation_by_another_client_cancels_a_pending_future(ready: Cluster) -> None:
    future = Executor(ready, {"held": True}).submit(nap, 1)
    future.handle.cancel()
    with pytest.raises(CancelledError):
        future.result()


def test_cancellation_by_another_client_fails_a_running_future(ready: Cluster) -> None:
    future = Executor(ready).submit(nap, 60)
    run_until_state(ready, future.handle, State.RUNNING)
    future.handle.cancel()
    assert not future.cancel()
    assert isinstance(future.exception(), quorate.TaskCancelledError)


def test_wait_returns_at_the_first_exception_which_has_its_original_class(ready: Cluster) -> None:
    with Executor(ready) as executor:
        slow, failing = executor.submit(nap, 60), executor.submit(divide, 1, 0)
        assert wait([slow, failing], return_when=FIRST_EXCEPTION) == ({failing}, {slow})
    assert isinstance(failing.exception(), quorate.TaskFailedError)
    with pytest.raises(ZeroDivisionError):
        failing.result()


def test_shutdown_cancels_pending_tasks_and_waits_for_running_ones(ready: Cluster) -> None:
    executor = Executor(ready, {"held": True})
    running, pending = executor.submit(nap, 60), executor.submit(nap, 60)
    ready.ready(running.handle.id)
    run_until_state(ready, running.handle, State.RUNNING)
    executor.shutdown(cancel_futures=True)
    assert (running.result(0), pending.cancelled()) == (60, True)


def test_map_that_times_out_cancels_only_the_tasks_that_have_not_started(ready: Cluster) -> None:
    with Executor(ready, {"held": True}) as executor:
        results = executor.map(nap, [60, 60], timeout=10)
        second, first = ready.tasks()
        ready.ready(first.id)
        with pytest.raises(TimeoutError):
            next(results)
    assert [ready.task(task.id).state for task in (first, second)] == [State.SUCCEEDED, State.CANCELLED]
