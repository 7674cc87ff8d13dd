"""Tests for the asyncio client."""

import asyncio
import inspect
import socket
from collections.abc import AsyncIterator
from unittest.mock import AsyncMock

import pytest

from quorate import ConnectError, NotFoundError, OutcomeUnknownError, State, TaskCancelledError, TaskFailedError
from quorate.client import aio, handle, sync
from quorate.client.aio import AsyncClient
from quorate.client.protocol.messages import ClientRequest, ClientResponse
from quorate.client.transport import asyncio_backend
from quorate.client.transport.asyncio_backend import AsyncioBackend
from quorate.client.transport.http import STREAM_READ_TIMEOUT_S
from tests.polling import wait_until
from tests.quorate.fake_cluster import FakeCluster, http_only, slow_down


@pytest.fixture
async def connected(cluster: FakeCluster) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(cluster.endpoints, timeout=5.0, connect_timeout=2.0) as connected:
        yield connected


@pytest.mark.parametrize(
    ("async_class", "sync_class"),
    [
        (aio.AsyncClient, sync.Client),
        (aio.AsyncSubmitter, sync.Submitter),
        (aio.AsyncHandle, handle.Handle),
    ],
)
def test_async_and_sync_classes_have_same_signatures(async_class: type, sync_class: type) -> None:
    def public(cls: type) -> dict[str, list[str]]:
        return {
            name: list(inspect.signature(value).parameters) if callable(value) else []
            for name, value in inspect.getmembers(cls)
            if not name.startswith("_")
        }

    expected = public(sync_class)
    if sync_class is handle.Handle:
        expected["state"] = ["self"]  # a property cannot be awaited
    assert public(async_class) == expected


async def test_result_does_not_block_event_loop(cluster: FakeCluster, connected: AsyncClient) -> None:
    task = await connected.submit("builtin.sleep", seconds=1)
    assert not await task.done()
    waiting = asyncio.ensure_future(task.result(timeout=5))
    await asyncio.to_thread(cluster.finish, task.id, result=42)
    assert await waiting == 42
    assert await task.state() is State.SUCCEEDED


async def test_result_timeout_does_not_affect_other_waiters(cluster: FakeCluster, connected: AsyncClient) -> None:
    task = await connected.submit("builtin.sleep")
    other_waiter = asyncio.ensure_future(task.result())
    with pytest.raises(TimeoutError, match=task.id):
        await task.result(timeout=0.05)
    await asyncio.to_thread(cluster.finish, task.id, result="late")
    assert await other_waiter == "late"


async def test_task_errors_are_raised_when_awaited(connected: AsyncClient) -> None:
    failed = await connected.submit("builtin.fail")
    with pytest.raises(TaskFailedError, match="it broke"):
        await failed.result(timeout=5)
    cancelled = await connected.submit("builtin.sleep")
    assert await cancelled.cancel()
    assert isinstance(await cancelled.exception(timeout=5), TaskCancelledError)
    with pytest.raises(NotFoundError):
        await connected.task("01ARZ3NDEKTSV4RRFFQ69G5FAV").info()


async def test_gather_waits_for_thousands_of_tasks_in_one_request(cluster: FakeCluster, connected: AsyncClient) -> None:
    tasks = await connected.submit_many([{"handler": "builtin.echo", "args": [n]} for n in range(2_000)])
    assert await aio.gather(tasks, timeout=10) == [[n] for n in range(2_000)]
    assert cluster.peers[0].paths() == ["POST /v1/tasks", "POST /v1/tasks/wait"]


async def test_as_completed_yields_in_completion_order(cluster: FakeCluster, connected: AsyncClient) -> None:
    slow = await connected.submit("builtin.sleep")
    quick = await connected.submit("builtin.noop")
    order = aio.as_completed([slow, quick], timeout=5)
    assert await anext(order) is quick
    await asyncio.to_thread(cluster.finish, slow.id)
    assert [task async for task in order] == [slow]


async def test_map_and_run_return_results(connected: AsyncClient) -> None:
    assert [result async for result in connected.map("builtin.echo", range(5))] == [[n] for n in range(5)]
    assert await connected.options(priority=5).run("builtin.echo", n=1) == {"n": 1}
    assert (await anext(connected.tasks())).priority == 5


async def test_submit_fails_over_to_next_peer(cluster: FakeCluster, connected: AsyncClient) -> None:
    cluster.peers[0].script.append("drop-after")
    task = await connected.submit("builtin.noop")
    assert list(cluster.tasks) == [task.id]
    assert (await connected.cluster()).leader == "a"


async def test_unreachable_cluster_raises_connect_error() -> None:
    async with AsyncClient(["127.0.0.1:9"], connect_timeout=0.1) as unreachable:
        with pytest.raises(ConnectError):
            await unreachable.cluster()


async def test_task_handle_can_be_recreated_from_its_id(connected: AsyncClient) -> None:
    task = await connected.submit("builtin.echo", n=1)
    again = connected.task(task.id)
    assert (again.id, await again.result(timeout=5)) == (task.id, {"n": 1})


async def test_close_fails_pending_result_call(cluster: FakeCluster) -> None:
    connected = AsyncClient(cluster.endpoints)
    waiting = asyncio.create_task((await connected.submit("builtin.sleep")).result(timeout=10))
    await asyncio.sleep(0)
    await connected.close()
    with pytest.raises(ConnectError, match="closed while waiting"):
        await waiting


async def test_close_fails_pending_waits(cluster: FakeCluster) -> None:
    connected = AsyncClient(cluster.endpoints)
    waiting = (await connected.submit("builtin.sleep")).future()
    await connected.close()
    assert isinstance(waiting.exception(), ConnectError)


async def test_close_fails_write_in_progress_without_reconnecting(cluster: FakeCluster) -> None:
    connected = AsyncClient(cluster.endpoints)
    cluster.peers[0].script.append("freeze")
    write = asyncio.create_task(connected.submit("builtin.noop"))
    await wait_until(lambda: cluster.peers[0].requests)
    await connected.close()
    with pytest.raises(OutcomeUnknownError, match="closed during a request"):
        await write
    assert not cluster.tasks


async def test_close_fails_request_that_waits_to_retry(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    connected = AsyncClient(cluster.endpoints[0])
    cluster.peers[0].script.append(slow_down(1))
    monkeypatch.setattr(AsyncioBackend, "sleep", lambda *_: connected.close())
    with pytest.raises(ConnectError, match="closed"):
        await connected.submit("builtin.noop")
    assert not cluster.tasks


@http_only
async def test_close_fails_request_that_waits_for_a_connection(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(asyncio_backend, "MAX_CONNECTIONS", 1)
    connected = AsyncClient(cluster.endpoints[0])
    cluster.peers[0].script.append("freeze")
    writes = asyncio.gather(connected.submit("builtin.noop"), connected.submit("builtin.noop"), return_exceptions=True)
    await wait_until(lambda: cluster.peers[0].requests)
    await connected.close()
    assert [type(error) for error in await writes] == [OutcomeUnknownError, ConnectError]


async def test_close_ends_event_stream(cluster: FakeCluster) -> None:
    connected = AsyncClient(cluster.endpoints)
    cluster.events.append(("1.0", {"task": "t"}))
    events = connected.events()
    await anext(events)
    reading = asyncio.ensure_future(anext(events))
    await connected.close()
    with pytest.raises(ConnectError, match="closed"):
        await asyncio.wait_for(reading, STREAM_READ_TIMEOUT_S / 4)


async def test_close_does_not_wait_for_upload_to_frozen_peer() -> None:
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        frozen.setblocking(False)
        connected = AsyncClient(f"127.0.0.1:{frozen.getsockname()[1]}")
        write = asyncio.create_task(connected.submit_many([{"handler": "h", "args": ["x" * 100_000]}] * 200))
        accepted, _ = await asyncio.get_running_loop().sock_accept(frozen)
        with accepted:
            await asyncio.get_running_loop().sock_recv(accepted, 1_000)
            for _ in range(500):  # The client writes one chunk per iteration until the socket's buffer is full.
                await asyncio.sleep(0)
            await asyncio.wait_for(connected.close(), 10)
            with pytest.raises(OutcomeUnknownError):
                await write


@pytest.mark.parametrize("iterations", range(12))
async def test_close_fails_wait_that_begins_while_closing(cluster: FakeCluster, iterations: int) -> None:
    connected = AsyncClient(cluster.endpoints)
    task = await connected.submit("builtin.sleep")
    closing = asyncio.create_task(connected.close())
    for _ in range(iterations):
        await asyncio.sleep(0)
    with pytest.raises(ConnectError, match="closed"):
        await asyncio.wait_for(task.future(), 10)
    await closing


async def test_closed_client_sends_no_request(cluster: FakeCluster, connected: AsyncClient) -> None:
    await connected.close()
    with pytest.raises(ConnectError, match="closed"):
        await connected.submit("builtin.noop")
    assert not cluster.tasks


async def test_handle_keeps_its_future_after_fork_without_hooks(connected: AsyncClient) -> None:
    """Under uWSGI, a client that was created at import time keeps the ID of the parent process."""
    connected._core.pid -= 1
    submitted = await connected.submit("builtin.sleep")
    assert submitted.future() is submitted.future()


async def test_signal_keeps_its_key_when_sent_again_for_missing_blob(
    connected: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The rejection may follow an unanswered attempt on another peer, which can still deliver the signal."""
    keys: list[str] = []

    async def send(request: ClientRequest) -> ClientResponse:
        keys.append(request.headers["Idempotency-Key"])
        raise NotFoundError(404, {"type": "urn:quorate:problem:unknown_blob"})

    monkeypatch.setattr(connected._core.transport, "send", send)
    monkeypatch.setattr("quorate.client.signals.PendingBlobs", lambda: {"blob": b""})
    monkeypatch.setattr("quorate.client.blobs._upload", AsyncMock(return_value=None))
    with pytest.raises(NotFoundError):
        await connected.signal("01ARZ3NDEKTSV4RRFFQ69G5FAV", "approval", value=True)
    assert len(keys) > 1
    assert len(set(keys)) == 1
