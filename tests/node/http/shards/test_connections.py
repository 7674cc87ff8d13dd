"""Connections to other shards, against a scripted server."""

import asyncio
import socket
from collections.abc import AsyncIterator

import pytest

from quorate.node.http.shards import connections
from quorate.node.http.shards.connections import MAX_UNREAD_BYTES, ConnectionPool, NotSentError, ShardConnection
from tests.polling import wait_until

OK = b"HTTP/1.1 200 OK\r\n"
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


async def test_connection_that_is_released_after_the_pool_has_closed_is_closed(
    pool: ConnectionPool, server: Server
) -> None:
    connection = await pool.acquire(server.url)
    await connection.send("GET", "/", {}, b"")
    pool.close()
    pool.release(connection)
    assert connection.is_closed


async def test_refused_connection_means_that_nothing_was_sent(pool: ConnectionPool) -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        with pytest.raises(NotSentError):
            await pool.acquire(f"http://127.0.0.1:{unused.getsockname()[1]}")
