"""The fault-injecting TCP proxy between two peers."""

import asyncio
import socket
from collections.abc import AsyncIterator

import pytest

from quorate.netsim.live.network.links import LoopbackNetwork, ProxyMesh
from quorate.netsim.live.network.proxy import HOLD, OPEN, RESET, REVERSE, LinkProxy, LinkRule
from tests.polling import wait_until

SHORT_S = 0.2
"""Seconds to wait for data to arrive when the proxy is not blocking it."""


class Echo:
    """A server that records its input and echoes it in upper case."""

    def __init__(self) -> None:
        self.received = bytearray()
        self.port = 0
        self._server: asyncio.Server | None = None

    async def open(self) -> None:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.port = self._server.sockets[0].getsockname()[1]

    def close(self) -> None:
        assert self._server is not None
        self._server.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while data := await reader.read(65_536):
                self.received += data
                writer.write(data.upper())
        except OSError:
            pass  # Some tests reset the connection on purpose.
        finally:
            writer.close()


@pytest.fixture
async def echo() -> AsyncIterator[Echo]:
    echo = Echo()
    await echo.open()
    yield echo
    echo.close()


@pytest.fixture
async def link(echo: Echo) -> AsyncIterator[LinkProxy]:
    link = LinkProxy(echo.port)
    await link.open()
    yield link
    await link.close()


class Connection:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    async def round_trip(self, data: bytes, timeout_s: float = 5.0) -> bytes:
        self.writer.write(data)
        return await self.receive(len(data), timeout_s)

    async def receive(self, count: int, timeout_s: float = 5.0) -> bytes:
        return await asyncio.wait_for(self.reader.readexactly(count), timeout_s)

    async def is_silent(self) -> bool:
        try:
            await asyncio.wait_for(self.reader.read(1), SHORT_S)
        except TimeoutError:
            return True
        return False


async def dial(link: LinkProxy) -> Connection:
    return Connection(*await asyncio.open_connection("127.0.0.1", link.port))


async def test_open_link_forwards_both_directions_in_order(link: LinkProxy) -> None:
    connection = await dial(link)
    sent = bytes(range(97, 123)) * 40_000
    connection.writer.write(sent)
    assert await connection.receive(len(sent)) == sent.upper()
    connection.writer.close()


@pytest.mark.parametrize("iterations", range(8))
async def test_close_ends_connection_at_any_stage_of_accepting(link: LinkProxy, iterations: int) -> None:
    await link.apply(HOLD)
    with socket.create_connection(("127.0.0.1", link.port)) as connection:
        connection.setblocking(False)
        for _ in range(iterations):
            await asyncio.sleep(0)
        await link.close()
        with pytest.raises(ConnectionResetError):
            await asyncio.wait_for(asyncio.get_running_loop().sock_recv(connection, 1), 5.0)


async def test_proxy_delivers_buffered_data_after_link_is_unblocked(link: LinkProxy, echo: Echo) -> None:
    connection = await dial(link)
    assert await connection.round_trip(b"before") == b"BEFORE"
    await link.apply(HOLD)
    connection.writer.write(b"meanwhile")
    assert await connection.is_silent()
    assert bytes(echo.received) == b"before"
    await link.apply(OPEN)
    assert await connection.receive(9) == b"MEANWHILE"
    connection.writer.close()


async def test_connection_opened_on_blocked_link_waits_until_link_is_unblocked(link: LinkProxy, echo: Echo) -> None:
    await link.apply(HOLD)
    connection = await dial(link)
    connection.writer.write(b"hello")
    assert await connection.is_silent()
    assert not echo.received
    await link.apply(OPEN)
    assert await connection.receive(5) == b"HELLO"
    connection.writer.close()


async def test_blocking_one_direction_leaves_the_other_direction_open(link: LinkProxy, echo: Echo) -> None:
    connection = await dial(link)
    await connection.round_trip(b"x")
    await link.apply(LinkRule(holds=(REVERSE,)))
    connection.writer.write(b"there")
    await wait_until(lambda: bytes(echo.received) == b"xthere", 5.0, "forward traffic arrives")
    assert await connection.is_silent()
    await link.apply(OPEN)
    assert await connection.receive(5) == b"THERE"
    connection.writer.close()


async def test_proxy_in_reset_mode_breaks_existing_and_new_connections(link: LinkProxy) -> None:
    connection = await dial(link)
    await connection.round_trip(b"x")
    await link.apply(RESET)
    with pytest.raises(ConnectionResetError):
        await connection.receive(1)
    with pytest.raises((ConnectionError, asyncio.IncompleteReadError)):
        await (await dial(link)).round_trip(b"y")
    await link.apply(OPEN)
    again = await dial(link)
    assert await again.round_trip(b"z") == b"Z"
    again.writer.close()


async def test_injected_latency_does_not_accumulate_across_consecutive_writes(link: LinkProxy) -> None:
    connection = await dial(link)
    await connection.round_trip(b"x")
    await link.apply(LinkRule(delay_s=0.2))
    loop = asyncio.get_running_loop()
    started_at = loop.time()
    for _ in range(20):
        connection.writer.write(b"piece")
        await asyncio.sleep(0)
    await connection.receive(100)
    took_s = loop.time() - started_at
    assert 0.4 <= took_s < 2.0
    connection.writer.close()


async def test_bandwidth_limit_slows_transfer(link: LinkProxy) -> None:
    connection = await dial(link)
    await connection.round_trip(b"x")
    await link.apply(LinkRule(bytes_per_s=20_000))
    loop = asyncio.get_running_loop()
    started_at = loop.time()
    await connection.round_trip(b"y" * 10_000)
    assert loop.time() - started_at >= 0.9  # half a second each way
    connection.writer.close()


async def test_connection_is_reset_when_target_is_down(echo: Echo, link: LinkProxy) -> None:
    echo.close()
    with pytest.raises((ConnectionError, asyncio.IncompleteReadError)):
        await (await dial(link)).round_trip(b"x")


async def test_blocking_one_direction_affects_connections_opened_by_either_peer() -> None:
    a, b = Echo(), Echo()
    await a.open()
    await b.open()
    links = ProxyMesh({"a": a.port, "b": b.port})
    await links.open()
    await links.hold_one_way("a", "b")
    by_a = Connection(*await asyncio.open_connection("127.0.0.1", links.port("a", "b")))
    by_b = Connection(*await asyncio.open_connection("127.0.0.1", links.port("b", "a")))
    by_a.writer.write(b"from a")
    by_b.writer.write(b"from b")
    await wait_until(lambda: bytes(a.received) == b"from b", 5.0, "traffic from b arrives")
    assert await by_b.is_silent(), "replies from a must also be held"
    assert not b.received
    await links.apply("a", "b")
    assert await by_a.receive(6) == b"FROM A"
    assert await by_b.receive(6) == b"FROM B"
    by_a.writer.close()
    by_b.writer.close()
    await links.close()
    a.close()
    b.close()


def test_advertised_address_cannot_bypass_proxies() -> None:
    """If peers learned each other's real addresses, they would reconnect directly and escape injected faults."""
    network = LoopbackNetwork(("a", "b"))
    host, _, port = network.raft("b", "b").rpartition(":")
    with socket.create_server((network.bind, int(port))), pytest.raises(ConnectionRefusedError):
        socket.create_connection((host, int(port)), 5.0).close()
