"""Connections to other shards, against a scripted server."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing, closing
from dataclasses import replace

import pytest

from quorate.api.shards import ShardPeerInfo
from quorate.connections import UnreachableError
from quorate.connections.aio import AsyncPool
from quorate.node.admission.errors import ProblemError
from quorate.node.http.settings import ShardSettings
from quorate.node.http.shards import client
from quorate.node.http.shards.client import ShardClient, ShardRequest
from tests.polling import wait_until

OK = b"HTTP/1.1 200 OK\r\n"
WRITE = ShardRequest(method="PUT", target="/", headers={}, timeout_s=30.0)
COMPLETE = OK + b"Content-Length: 2\r\n\r\nhi"


class Server:
    """Answers every request with `reply`, and keeps its connections open."""

    def __init__(self) -> None:
        self.url = ""
        self.reply = COMPLETE
        self.requests: list[bytes] = []
        self.writers: list[asyncio.StreamWriter] = []

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.writers.append(writer)
        try:
            while head := await reader.readuntil(b"\r\n\r\n"):
                self.requests.append(head)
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
async def pool(server: Server) -> AsyncIterator[AsyncPool]:
    """A pool that closes before the server, which checks that no connection stays open."""
    async with aclosing(AsyncPool()) as created:
        yield created


async def use_once(pool: AsyncPool, server: Server) -> None:
    with closing(await pool.open("GET", server.url, {}, b"", None)) as response:
        assert await response.read() == b"hi"


@pytest.mark.parametrize(("reply", "connections"), [(COMPLETE, 1), (OK + b"Content-Length: 5\r\n\r\nhi", 2)])
async def test_connection_is_reused_only_after_a_complete_response(
    pool: AsyncPool, server: Server, reply: bytes, connections: int
) -> None:
    server.reply = reply
    await use_once(pool, server)
    await use_once(pool, server)
    assert len(server.writers) == connections


@pytest.mark.parametrize("reply", [b"", b"SSH-2.0-OpenSSH\r\n"])
async def test_missing_or_invalid_response_fails_without_a_retry(pool: AsyncPool, server: Server, reply: bytes) -> None:
    await use_once(pool, server)
    server.reply = reply
    sending = asyncio.ensure_future(pool.open("PUT", server.url, {}, b"", None))
    await wait_until(lambda: len(server.requests) == 2)
    server.reply = COMPLETE
    server.writers[0].close()
    with pytest.raises(ConnectionError):
        await sending
    assert len(server.requests) == 2


async def test_closing_the_pool_fails_requests_in_progress_and_new_ones(pool: AsyncPool, server: Server) -> None:
    server.reply = b""
    sending = asyncio.ensure_future(pool.open("GET", server.url, {}, b"", None))
    await wait_until(lambda: server.requests)
    pool.abort()
    with pytest.raises(ConnectionError):
        await sending
    with pytest.raises(UnreachableError):
        await use_once(pool, server)


async def test_refused_connection_means_that_nothing_was_sent(pool: AsyncPool) -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        with pytest.raises(UnreachableError):
            await pool.open("PUT", f"http://127.0.0.1:{unused.getsockname()[1]}", {}, b"", None)


def create_client(server: Server) -> "aclosing[ShardClient]":
    peers = {shard: (ShardPeerInfo(shard, server.url),) for shard in "abcd"}
    return aclosing(ShardClient(ShardSettings(peers=peers), "me", lambda _certificate: False))


async def test_streamed_body_is_sent_as_it_arrives_and_its_failure_reaches_the_caller(server: Server) -> None:
    async def stall() -> AsyncIterator[bytes]:
        yield b"part\r\n\r\n"
        await wait_until(lambda: len(server.requests) == 2)
        raise ProblemError(408, "request_timeout", "the client stalled")

    server.reply = b""
    async with create_client(server) as shards:
        with pytest.raises(ProblemError, match="the client stalled"):
            await shards.send("a", replace(WRITE, body=stall(), headers={"Content-Length": "100"}))


async def test_response_that_stalls_in_its_body_ends_at_the_deadline(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client, "GRACE_S", 0.1)
    monkeypatch.setattr(client, "STREAM_GRACE_S", 3_600.0)
    server.reply = COMPLETE[:-1]
    async with create_client(server) as shards:
        with pytest.raises(ProblemError) as raised:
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

    async with create_client(server) as shards:
        async with AsyncExitStack() as held:
            assert [await count_admitted(shard) for shard in "abcd"] == [4, 4, 1, 1]
        async with AsyncExitStack() as held:
            assert await count_admitted("a", replace(WRITE, body=bytes(20_000))) == 1


async def test_idle_connections_are_not_used_after_one_has_failed(server: Server) -> None:
    async with create_client(server) as shards:
        await asyncio.gather(*(shards.send("a", WRITE) for _ in range(3)))
        assert len(server.writers) == 3
        server.reply = b"no response\r\n\r\n"
        with pytest.raises(ProblemError):
            await shards.send("a", WRITE)
        server.reply = COMPLETE
        await shards.send("a", WRITE)
        assert len(server.writers) == 4
