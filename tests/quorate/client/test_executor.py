"""Tests for `quorate.Executor`."""

import asyncio
import functools
import gc
import threading
import weakref
from collections.abc import Iterator
from concurrent.futures import CancelledError, ThreadPoolExecutor, as_completed, wait
from typing import Any

import pytest

import quorate
from quorate import Executor, TaskFailedError
from quorate.client.sync import Client
from tests.polling import eventually
from tests.quorate.fake_cluster import FakeCluster


@quorate.task("shop.add")
def add(first: int, second: int) -> int:
    return first + second


def test_submit_returns_standard_futures(client: Client) -> None:
    with Executor(client) as pool:
        futures = [pool.submit("builtin.echo", n) for n in range(5)]
        assert {tuple(future.result()) for future in as_completed(futures, timeout=5)} == {(n,) for n in range(5)}


def test_map_gives_results_in_order(client: Client) -> None:
    with Executor(client) as pool:
        assert list(pool.map("builtin.echo", [1, 2, 3], "abc", timeout=5)) == [[1, "a"], [2, "b"], [3, "c"]]
        assert list(pool.map("builtin.echo", [])) == []


def test_task_failure_becomes_future_exception(client: Client) -> None:
    with Executor(client) as pool:
        assert isinstance(pool.submit("builtin.fail").exception(timeout=5), TaskFailedError)


def test_cancelling_a_future_cancels_the_task(cluster: FakeCluster, client: Client) -> None:
    pool = Executor(client, {"held": True})
    future = pool.submit("builtin.sleep")
    assert future.cancel()
    assert cluster.tasks[future.handle.id]["state"] == "cancelled"
    with pytest.raises(CancelledError):
        future.result(timeout=5)
    assert not client.submit("builtin.noop").cancel()


def test_shutdown_waits_and_rejects_new_tasks(cluster: FakeCluster, client: Client) -> None:
    pool = Executor(client)
    future = pool.submit("builtin.sleep")
    threading.Timer(0.1, lambda: cluster.finish(future.handle.id, result=1)).start()
    pool.shutdown()
    assert future.result(timeout=0) == 1
    with pytest.raises(RuntimeError, match="shut down"):
        pool.submit("builtin.noop")


def test_shutdown_can_cancel_pending_tasks(cluster: FakeCluster, client: Client) -> None:
    pool = Executor(client, {"held": True})
    futures = [pool.submit("builtin.sleep") for _ in range(3)]
    pool.shutdown(wait=True, cancel_futures=True)
    assert {task["state"] for task in cluster.tasks.values()} == {"cancelled"}
    assert wait(futures, timeout=5).not_done == set()


def test_options_apply_to_every_task(cluster: FakeCluster, client: Client) -> None:
    with Executor(client, {"queue": "bulk"}) as pool:
        future = pool.submit("builtin.noop")
    assert cluster.tasks[future.handle.id]["queue"] == "bulk"


def test_undecorated_function_is_rejected(client: Client) -> None:
    pool = Executor(client)
    with pytest.raises(TypeError, match=r"@quorate\.task"):
        pool.submit(len, [])  # type: ignore[call-overload]


def test_decorated_function_is_submitted_with_named_arguments(cluster: FakeCluster, client: Client) -> None:
    pool = Executor(client, {"held": True})
    future = pool.submit(add, 1, second=2)
    assert cluster.tasks[future.handle.id]["args"] == {"first": 1, "second": 2}
    pool.shutdown(cancel_futures=True)


def test_shutdown_waits_for_callbacks(cluster: FakeCluster, client: Client) -> None:
    entered, may_return = threading.Event(), threading.Event()

    def callback(_: object) -> None:
        entered.set()
        may_return.wait(30)

    pool = Executor(client)
    future = pool.submit("builtin.sleep")
    future.add_done_callback(callback)
    cluster.finish(future.handle.id)
    assert entered.wait(30)
    with ThreadPoolExecutor(1) as threads:
        shutdown = threads.submit(pool.shutdown)
        returned_early = wait([shutdown], 0.1).done
        may_return.set()
    assert not returned_early


def test_callback_may_shut_the_executor_down(cluster: FakeCluster, client: Client) -> None:
    pool, returned = Executor(client), threading.Event()
    future = pool.submit("builtin.sleep")
    future.add_done_callback(lambda _: pool.shutdown())
    future.add_done_callback(lambda _: returned.set())
    cluster.finish(future.handle.id)
    assert returned.wait(30)


def test_shutdown_includes_a_task_that_is_being_submitted(cluster: FakeCluster) -> None:
    entered = threading.Event()

    @quorate.submit_middleware
    def pause(_request: dict[str, Any]) -> Iterator[None]:
        entered.set()
        eventually(lambda: not pool._is_open, within_s=30)
        yield

    with Client(cluster.endpoints, middleware=[pause]) as client, ThreadPoolExecutor(1) as threads:
        pool = Executor(client, {"held": True})
        submission = threads.submit(pool.submit, "builtin.noop")
        assert entered.wait(30)
        pool.shutdown(cancel_futures=True)
        assert submission.result(30).cancelled()


def test_cancel_returns_false_if_the_cluster_rejects_it(client: Client, cluster: FakeCluster) -> None:
    future = Executor(client, {"held": True}).submit("builtin.noop")
    eventually(lambda: cluster.awaited, within_s=30)
    cluster.peers[0].script.append((403, {}, {"type": "urn:quorate:problem:forbidden", "detail": "no permission"}))
    assert not future.cancel()
    assert future.cancel()


def test_map_does_not_keep_the_futures_whose_results_it_has_yielded(cluster: FakeCluster, client: Client) -> None:
    pool = Executor(client)
    results = pool.map("builtin.sleep", [1, 2])
    first = weakref.ref(next(iter(pool._unfinished)))
    for task in list(cluster.tasks):
        cluster.finish(task)
    next(results)
    eventually(lambda: gc.collect() >= 0 and first() is None, within_s=10)


async def test_executor_works_with_asyncio(cluster: FakeCluster, client: Client) -> None:
    call: Any = functools.partial(add, second=2)
    waiting = asyncio.get_running_loop().run_in_executor(Executor(client, {"held": True}), call, 1)
    (task,) = cluster.tasks.values()
    assert task["args"] == {"first": 1, "second": 2}
    waiting.cancel()
    await asyncio.sleep(0)
    assert task["state"] == "cancelled"
    assert await asyncio.wrap_future(Executor(client).submit("builtin.echo", 1)) == [1]
