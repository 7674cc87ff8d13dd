"""Tests for waiting on task handles across threads, processes and peers."""

import asyncio
import contextvars
import gc
import json
import os
import subprocess
import sys
import threading
import weakref
from pathlib import Path

import pytest

import quorate
import quorate.client.handle
from quorate import NotFoundError, State, TaskCancelledError, TaskFailedError
from quorate.api.tasks import TaskInfo
from quorate.client import aio_handle
from quorate.client.aio import AsyncClient
from quorate.client.sync import Client
from tests.polling import eventually
from tests.quorate.fake_cluster import FakeCluster, http_only

ROOT = Path(__file__).resolve().parents[3]


def test_result_blocks_until_task_finishes(cluster: FakeCluster, client: Client) -> None:
    handle = client.submit("builtin.sleep", seconds=1)
    assert not handle.done()
    threading.Timer(0.1, lambda: cluster.finish(handle.id, result=42)).start()
    assert handle.result(timeout=5) == 42
    assert handle.done()
    assert handle.exception() is None
    assert handle.state is State.SUCCEEDED


def test_result_timeout_does_not_cancel_task(cluster: FakeCluster, client: Client) -> None:
    handle = client.submit("builtin.sleep", seconds=1)
    with pytest.raises(TimeoutError, match=handle.id):
        handle.result(timeout=0.05)
    assert handle.state is State.RUNNING
    cluster.finish(handle.id, result="late")
    assert handle.result(timeout=5) == "late"


def test_task_failed_error_carries_handler_error(client: Client) -> None:
    handle = client.submit("builtin.fail")
    with pytest.raises(TaskFailedError, match="it broke") as failed:
        handle.result(timeout=5)
    assert (failed.value.task, failed.value.type, failed.value.message) == (handle.id, "Boom", "it broke")
    assert "Traceback" in failed.value.traceback
    assert isinstance(handle.exception(timeout=5), TaskFailedError)


def test_task_cancelled_error_carries_reason(client: Client) -> None:
    handle = client.submit("builtin.sleep")
    assert handle.cancel("changed my mind")
    with pytest.raises(TaskCancelledError, match="changed my mind"):
        handle.result(timeout=5)


def test_client_run_raises_when_the_task_fails(client: Client) -> None:
    with pytest.raises(TaskFailedError, match="it broke"):
        client.run("builtin.fail")


def test_batch_of_thousands_is_awaited_in_one_request(cluster: FakeCluster, client: Client) -> None:
    handles = client.submit_many([{"handler": "builtin.echo", "args": [n]} for n in range(3_000)])
    assert [handle.result(timeout=10) for handle in handles] == [[n] for n in range(3_000)]
    assert cluster.peers[0].paths() == ["POST /v1/tasks", "POST /v1/tasks/wait"]


@http_only
def test_gather_preserves_handle_order(cluster: FakeCluster, client: Client) -> None:
    handles = [client.submit("builtin.echo", n) for n in range(20)]
    assert quorate.gather(handles, timeout=5) == [[n] for n in range(20)]
    assert cluster.peers[0].paths().count("POST /v1/tasks/wait") == 1


def test_as_completed_yields_in_completion_order(cluster: FakeCluster, client: Client) -> None:
    slow = client.submit("builtin.sleep")
    quick = client.submit("builtin.noop")
    failed = client.submit("builtin.fail")
    order = quorate.as_completed([slow, quick, failed], timeout=5)
    assert {next(order).id, next(order).id} == {quick.id, failed.id}
    cluster.finish(slow.id)
    assert next(order) is slow
    assert next(order, None) is None


def test_as_completed_raises_on_timeout(client: Client) -> None:
    handles = [client.submit("builtin.noop"), client.submit("builtin.sleep")]
    with pytest.raises(TimeoutError):
        list(quorate.as_completed(handles, timeout=0.1))


def test_wait_fails_over_when_peer_dies(cluster: FakeCluster, client: Client) -> None:
    handle = client.submit("builtin.sleep")
    future = handle.future()
    eventually(lambda: "POST /v1/tasks/wait" in cluster.peers[0].paths(), within_s=5)
    cluster.kill(cluster.peers[0])
    eventually(lambda: "POST /v1/tasks/wait" in cluster.peers[1].paths(), within_s=5)
    cluster.finish(handle.id, result="done elsewhere")
    assert future.result(5).result == "done elsewhere"
    assert handle.result(timeout=5) == "done elsewhere"


@pytest.mark.slow
@http_only
def test_waiting_for_result_can_be_retried_after_an_error(cluster: FakeCluster) -> None:
    # Successful calls share this timeout, so it must be long enough for a busy host.
    with Client(cluster.endpoints, timeout=2.0, connect_timeout=2.0) as client:
        handle = client.submit("builtin.noop")
        for peer in cluster.peers:
            peer.script.append((403, {}, {"type": "urn:quorate:problem:forbidden", "detail": "not yet"}))
        with pytest.raises(quorate.RequestRejectedError):
            handle.result(timeout=30)
        for peer in cluster.peers:
            peer.script.clear()
        assert handle.result(timeout=5) is None


def test_missing_task_does_not_affect_other_waits(cluster: FakeCluster, client: Client) -> None:
    present = client.submit("builtin.noop")
    absent = client.task("01ARZ3NDEKTSV4RRFFQ69G5FAV")
    quorate.client.handle.watch_all([absent, present])
    assert present.result(timeout=5) is None
    with pytest.raises(NotFoundError):
        absent.result(timeout=5)


def test_many_separate_waits_all_complete(cluster: FakeCluster, client: Client) -> None:
    handles = [client.submit("builtin.sleep") for _ in range(40)]
    futures = [handle.future() for handle in handles]
    for handle in handles:
        cluster.finish(handle.id, result=1)
    assert {future.result(10).result for future in futures} == {1}


def run_program(cluster: FakeCluster, program: str, *arguments: str) -> "subprocess.CompletedProcess[str]":
    command = [sys.executable, "-c", program, *arguments]
    environment = {**os.environ, "QUORATE_ENDPOINTS": ",".join(cluster.endpoints)}
    result = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=60, check=False)
    assert result.returncode == 0, result.stderr
    return result


def test_completion_token_works_in_another_process(cluster: FakeCluster, client: Client) -> None:
    handle = client.submit("builtin.echo", n=7)
    program = (
        "import sys, json, quorate; h = quorate.Client().task(sys.argv[1]);"
        " print(json.dumps([h.id, h.result(timeout=10)]))"
    )
    result = run_program(cluster, program, handle.id)
    assert json.loads(result.stdout) == [handle.id, {"n": 7}]
    assert result.stderr == "", "an unclosed client must exit without warnings"


def test_threads_share_a_client(client: Client) -> None:
    results: list[object] = []
    threads = [threading.Thread(target=lambda n=n: results.append(client.run("builtin.echo", n))) for n in range(16)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert sorted(results, key=str) == sorted(([n] for n in range(16)), key=str)


def test_forked_child_uses_its_own_connections_and_idempotency_keys(cluster: FakeCluster) -> None:
    program = (
        "import os, quorate; c = quorate.Client(); a = c.submit('builtin.echo', 1); pid = os.fork();"
        " b = c.submit('builtin.echo', 2); b.result(10);"
        " os.write(1, b.key.encode() + b' '); os._exit(0) if pid == 0 else os.waitpid(pid, 0); c.close()"
    )
    result = run_program(cluster, program)
    assert len(set(result.stdout.split())) == 2
    assert len(cluster.tasks) == 3


def test_client_stops_polling_for_dropped_handles(
    cluster: FakeCluster, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each new long poll for task results omits the tasks whose handles have been garbage-collected."""
    monkeypatch.setattr("quorate.client.transport.waiter.LONG_POLL_S", 0.05)
    retained = client.submit("builtin.sleep")
    both = [retained, client.submit("builtin.sleep")]
    quorate.client.handle.watch_all(both)
    eventually(lambda: len(cluster.awaited) == 2, within_s=5)
    both.clear()
    eventually(lambda: cluster.awaited == [retained.id], within_s=5)


def test_future_keeps_a_discarded_client_open(cluster: FakeCluster) -> None:
    client = Client(cluster.endpoints)
    runner, future = weakref.ref(client._runner), client.submit("builtin.sleep", seconds=1).future()
    del client
    gc.collect()
    assert runner() is not None
    cluster.finish(*cluster.tasks, result=7)
    assert future.result(30).result == 7


def test_callback_of_a_discarded_future_runs_and_then_releases_the_client(cluster: FakeCluster) -> None:
    client, called = Client(cluster.endpoints), threading.Event()
    runner = weakref.ref(client._runner)
    client.submit("builtin.sleep", seconds=1).future().add_done_callback(lambda _: called.set())
    del client
    gc.collect()
    cluster.finish(*cluster.tasks)
    assert called.wait(10)
    eventually(lambda: gc.collect() >= 0 and runner() is None, within_s=10)


async def test_await_that_times_out_does_not_keep_the_future(client: Client) -> None:
    handle = client.submit("builtin.sleep", seconds=1)
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.01):
            await handle
    assert not client._core.futures_with_callbacks


async def test_async_callback_and_waiter_of_discarded_handles_run(cluster: FakeCluster) -> None:
    ended: asyncio.Queue[str] = asyncio.Queue()

    async def wait_for(handle: aio_handle.AsyncHandle[object]) -> None:
        await handle.future()
        ended.put_nowait("waiter")

    async with AsyncClient(cluster.endpoints) as client:
        first, second = [await client.submit("builtin.sleep", seconds=1) for _ in range(2)]
        first.future().add_done_callback(lambda _: ended.put_nowait("callback"))
        asyncio.create_task(wait_for(second))  # noqa: RUF006 - the test discards the task on purpose
        await asyncio.sleep(0)
        del first, second
        gc.collect()
        for task in cluster.tasks:
            cluster.finish(task)
        async with asyncio.timeout(30):
            assert {await ended.get(), await ended.get()} == {"callback", "waiter"}
        assert not client._core.futures_with_callbacks


async def test_async_iteration_that_times_out_does_not_keep_the_futures(cluster: FakeCluster) -> None:
    async with AsyncClient(cluster.endpoints) as client:
        handle = await client.submit("builtin.sleep", seconds=1)
        with pytest.raises(TimeoutError):
            await anext(aio_handle.as_completed([handle], timeout=0.01))
        assert not client._core.futures_with_callbacks


async def test_task_that_awaits_the_future_keeps_its_context(cluster: FakeCluster) -> None:
    variable = contextvars.ContextVar("variable", default="lost")

    async def set_after_waiting(future: asyncio.Future[TaskInfo]) -> str:
        await future
        variable.set("kept")
        await asyncio.sleep(0)
        return variable.get()

    async with AsyncClient(cluster.endpoints) as client:
        handle = await client.submit("builtin.sleep", seconds=1)
        waiter = asyncio.create_task(set_after_waiting(handle.future()), context=contextvars.Context())
        await asyncio.sleep(0)
        cluster.finish(handle.id)
        assert await waiter == "kept"


async def test_async_result_that_times_out_does_not_keep_the_future(cluster: FakeCluster) -> None:
    async with AsyncClient(cluster.endpoints) as client:
        handle = await client.submit("builtin.sleep", seconds=1)
        future = handle.future()
        with pytest.raises(TimeoutError):
            await handle.result(timeout=0.01)
        assert not client._core.futures_with_callbacks
        assert not future.done()
