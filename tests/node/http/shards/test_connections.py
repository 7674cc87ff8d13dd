"""Connections to other shards, against a scripted server."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, closing
from dataclasses import replace

import pytest

from quorate.api.shards import ShardPeerInfo
from quorate.node.admission.errors import ProblemError
from quorate.node.http.settings import ShardSettings
from quorate.node.http.shards import client, connections
from quorate.node.http.shards.client import ShardClient, ShardRequest
from quorate.node.http.shards.connections import MAX_UNREAD_BYTES, ConnectionPool, NotSentError, ShardConnection
from tests.polling import wait_until

OK = b"HTTP/1.1 200 OK\r\n"
WRITE = ShardRequest(method="PUT", target="/", headers={}, timeout_s=30.0)
COMPLETE = OK + b"Content-Length: 2\r\n\r\nhi"


class Server:
    """Answers every request with `reply`, and keeps its connections open."""

    def __init__(self) -> None:
        self.url = ""
        self.reply = COMPLETE
        self.writers: list[asyncio.StreamWriter] = []

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.writers.append(writer)
        try:
            while await reader.readuntil(b"\r\n\r\n"):
                writer.write(self.reply)
        except (asyncio.IncompleteReadError, ConnectionError):
            writer.transport.abort()


@pytest.fixture
async def server() -> AsyncIterator[Server]:
    scripted = Server()
    async with await asyncio.start_server(scripted.serve, "127.0.0.1", 0) as listener:
        scripted.url = f"http://127.0.0.1:{listener.sockets[0].getsockname()[1]}"
        yield scripted
        await wait_until(lambda: all(writer.is_closing() for writer in scripted.writers))


@pytest.fixture
async def pool(server: Server) -> AsyncIterator[ConnectionPool]:
    """A pool that closes before the server, which checks that no connection stays open."""
    created = ConnectionPool(None, lambda _certificate: False)
    yield created
    created.close()


async def use_once(pool: ConnectionPool, server: Server) -> ShardConnection:
    connection = await pool.acquire(server.url)
    assert (await connection.send("GET", "/", {}, b"")).status == 200
    pool.release(connection)
    return connection


@pytest.mark.parametrize(
    ("reply", "is_reused"),
    [
        (COMPLETE, True),
        (OK + b"Content-Length: 5\r\n\r\nhi", False),
        (OK + b"Connection: close\r\nContent-Length: 0\r\n\r\n", False),
    ],
)
async def test_connection_is_reused_only_after_a_complete_response(
    pool: ConnectionPool, server: Server, reply: bytes, is_reused: bool
) -> None:
    server.reply = reply
    assert (await use_once(pool, server) is await use_once(pool, server)) == is_reused


async def test_connection_is_not_reused_after_its_request_was_cancelled(pool: ConnectionPool, server: Server) -> None:
    server.reply = b""
    connection = await pool.acquire(server.url)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(connection.send("GET", "/", {}, b""), 0.01)
    pool.release(connection)
    assert connection.is_closed


@pytest.mark.parametrize("event", ["unsolicited response", "end of stream", "idle timeout"])
async def test_idle_connection_is_replaced(
    pool: ConnectionPool, server: Server, monkeypatch: pytest.MonkeyPatch, event: str
) -> None:
    if event == "idle timeout":
        monkeypatch.setattr(connections, "IDLE_CONNECTION_S", 0)
    first = await use_once(pool, server)
    if event == "unsolicited response":
        server.writers[0].write(COMPLETE)
    elif event == "end of stream":
        server.writers[0].close()
    await wait_until(lambda: first.is_closed)
    assert await use_once(pool, server) is not first


@pytest.mark.parametrize("reply", [b"", b"SSH-2.0-OpenSSH\r\n"])
async def test_missing_or_invalid_response_fails_without_a_retry(
    pool: ConnectionPool, server: Server, reply: bytes
) -> None:
    server.reply = reply
    connection = await pool.acquire(server.url)
    await wait_until(lambda: server.writers)
    if not reply:
        server.writers[0].close()
    with pytest.raises(ConnectionError):
        await connection.send("PUT", "/", {}, b"")
    pool.release(connection)
    assert len(server.writers) == 1


async def test_reading_pauses_until_the_caller_takes_the_body(pool: ConnectionPool, server: Server) -> None:
    size = 20 * MAX_UNREAD_BYTES
    server.reply = OK + b"Content-Length: %d\r\n\r\n" % size + bytes(size)
    connection = await pool.acquire(server.url)
    response = await connection.send("GET", "/", {}, b"")
    await wait_until(lambda: not connection.transport.is_reading())
    received = len(response.take_body())
    assert received <= 2 * MAX_UNREAD_BYTES
    while not response.is_complete:
        await connection.receive()
        received += len(response.take_body())
    pool.release(connection)
    assert received == size
    assert await use_once(pool, server) is connection


async def test_closing_the_pool_fails_requests_in_progress_and_new_ones(pool: ConnectionPool, server: Server) -> None:
    server.reply = b""
    connection = await pool.acquire(server.url)
    asyncio.get_running_loop().call_soon(pool.close)
    with pytest.raises(ConnectionError):
        await connection.send("GET", "/", {}, b"")
    pool.release(connection)
    with pytest.raises(NotSentError):
        await pool.acquire(server.url)


async def test_refused_connection_means_that_nothing_was_sent(pool: ConnectionPool) -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        with pytest.raises(NotSentError):
            await pool.acquire(f"http://127.0.0.1:{unused.getsockname()[1]}")


def create_client(server: Server) -> "closing[ShardClient]":
    peers = {shard: (ShardPeerInfo(shard, server.url),) for shard in "abcd"}
    return closing(ShardClient(ShardSettings(peers=peers), "me", lambda _certificate: False))


async def test_response_that_stalls_in_its_body_ends_at_the_deadline(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client, "GRACE_S", 0.1)
    monkeypatch.setattr(client, "STREAM_GRACE_S", 3_600.0)
    server.reply = COMPLETE[:-1]
    with create_client(server) as shards, pytest.raises(ProblemError) as raised:
        await asyncio.wait_for(shards.send("a", replace(WRITE, timeout_s=0.1)), 30.0)
    assert raised.value.status == 504


async def test_stalled_shards_leave_capacity_for_other_requests(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client, "MAX_REQUESTS_PER_SHARD", 4)
    monkeypatch.setattr(client, "MAX_BODIES_BYTES", 30_000)

    async def count_admitted(shard: str, request: ShardRequest = WRITE) -> int:
        for count in range(10):
            try:
                await held.enter_async_context(shards.open(shard, request))
            except ProblemError as problem:
                return count if problem.status == 429 else -1
        return 10

    with create_client(server) as shards:
        async with AsyncExitStack() as held:
            assert [await count_admitted(shard) for shard in "abcd"] == [4, 4, 1, 1]
        async with AsyncExitStack() as held:
            assert await count_admitted("a", replace(WRITE, body=bytes(20_000))) == 1
