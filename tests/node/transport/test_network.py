"""The peer transport, tested over real sockets."""

import asyncio
import socket
import struct
from contextlib import closing, suppress

import pytest
from structlog.testing import capture_logs

from quorate.consensus.protocol.messages import Hello
from quorate.netsim.live.network.ports import free_ports
from quorate.node.transport.frames import RECEIPT, WireError, encode_frame
from quorate.node.transport.handshake import HandshakeReader, encode_hello
from quorate.node.transport.listener import MAX_PER_PEER_ADDRESS
from quorate.node.transport.outbound import OutboundConnection
from tests.node.transport.harness import TransportHarness, running
from tests.polling import wait_until


@pytest.fixture
def ports() -> dict[str, int]:
    return dict(zip("ab", free_ports(2), strict=True))


async def connect(port: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    return await asyncio.open_connection("127.0.0.1", port)


async def read_until_closed(reader: asyncio.StreamReader, within_s: float = 3) -> bytes:
    try:
        return await asyncio.wait_for(reader.read(), within_s)
    except ConnectionError:
        return b""


async def test_frames_arrive_in_order_in_both_directions(ports: dict[str, int]) -> None:
    a, b = TransportHarness("a", ports), TransportHarness("b", ports)
    async with running(a, b):
        assert not a.transport.send("b", b"too early")
        await wait_until(lambda: a.events == ["+b"] and b.events == ["+a"])
        sent = [b"%d" % n * (n % 50 + 1) for n in range(2000)] + [bytes(3_000_000)]
        assert all(a.transport.send("b", frame) for frame in sent)
        assert b.transport.send("a", b"answer")
        await wait_until(lambda: len(b.frames) == len(sent) and a.frames)
        assert b.frames == [("a", frame) for frame in sent]
        assert a.frames == [("b", b"answer")]
        assert not a.transport.send("unknown", b"x")


async def test_reconnects_after_peer_restart(ports: dict[str, int]) -> None:
    a, b = TransportHarness("a", ports), TransportHarness("b", ports)
    async with running(a):
        async with running(b):
            await wait_until(lambda: a.sends_to("b"))
        await wait_until(lambda: a.events == ["+b", "-b"])
        assert not a.transport.send("b", b"lost")
        second = TransportHarness("b", ports)
        async with running(second):
            await wait_until(lambda: a.sends_to("b") and second.sends_to("a"))
            a.transport.send("b", b"hello again")
            await wait_until(lambda: second.frames == [("a", b"hello again")])
    assert a.events[:3] == ["+b", "-b", "+b"]


async def test_clean_shutdown_is_logged_without_advice(ports: dict[str, int]) -> None:
    a = TransportHarness("a", ports)
    b = TransportHarness("b", ports)
    with capture_logs() as logs:
        async with running(a):
            async with running(b):
                await wait_until(lambda: a.sends_to("b"))
            await wait_until(lambda: "-b" in a.events)
    reasons = [entry["reason"] for entry in logs if entry["event"] == "transport.disconnected" and entry["peer"] == "b"]
    assert reasons == ["the connection was closed by the remote peer"]


async def test_close_during_the_handshake_is_logged_with_advice(ports: dict[str, int]) -> None:
    async def close(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            await reader.read(65_536)

    with capture_logs() as logs:
        async with await asyncio.start_server(close, "127.0.0.1", ports["b"]), running(TransportHarness("a", ports)):
            await wait_until(lambda: any("check its log and its clock" in entry.get("reason", "") for entry in logs))


async def test_close_drains_queued_frames(ports: dict[str, int]) -> None:
    a, b = TransportHarness("a", ports), TransportHarness("b", ports)
    async with running(b):
        async with running(a):
            await wait_until(lambda: a.sends_to("b"))
            a.transport.send("b", b"goodbye")
        await wait_until(lambda: b.frames == [("a", b"goodbye")])


@pytest.mark.parametrize("closes", [False, True])
async def test_frames_that_wait_for_a_full_socket_arrive_in_order(
    ports: dict[str, int], closes: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("quorate.node.transport.network.DRAIN_TIMEOUT_S", 30.0)
    a, b = TransportHarness("a", ports), TransportHarness("b", ports)
    sent = [bytes([n]) * 100_000 for n in range(200)]
    async with running(b, a):
        await wait_until(lambda: a.sends_to("b"))
        assert all(a.transport.send("b", frame) for frame in sent)
        if closes:
            await a.transport.close()
        await wait_until(lambda: len(b.frames) == len(sent))
        assert b.frames == [("a", frame) for frame in sent]


async def test_frozen_peer_causes_dropped_frames_and_reconnect(ports: dict[str, int]) -> None:
    dials: list[asyncio.StreamWriter] = []

    async def frozen(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        dials.append(writer)
        writer.write(encode_hello(Hello(1, "shop", "", "b", "disk-b", 1, {}, 0)))
        await asyncio.Event().wait()

    a = TransportHarness("a", ports)
    server = await asyncio.start_server(frozen, "127.0.0.1", ports["b"], limit=1024)
    async with running(a):
        await wait_until(lambda: a.sends_to("b"))
        accepted = 0
        while a.transport.send("b", bytes(1 << 20)):
            accepted += 1
            assert accepted < 200
        assert accepted >= 60
        await wait_until(lambda: len(dials) > 1, 15)
        assert a.events[:2] == ["+b", "-b"]
        for writer in dials:
            writer.transport.abort()
        server.close()


@pytest.mark.slow
async def test_connection_is_replaced_only_once_its_proxy_discards_frames(ports: dict[str, int]) -> None:
    dials: list[asyncio.StreamWriter] = []
    broken: list[asyncio.StreamWriter] = []

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, source: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(ConnectionError):
            while data := await reader.read(4096):
                if source not in broken:
                    writer.write(data)

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        dials.append(writer)
        peer_reader, peer_writer = await connect(ports["b"])
        await asyncio.gather(copy(reader, peer_writer, writer), copy(peer_reader, writer, peer_writer))

    def has_arrived(frame: bytes) -> bool:
        a.transport.send("b", frame)
        return ("a", frame) in b.frames

    async with await asyncio.start_server(relay, "127.0.0.1", 0) as proxy:
        a = TransportHarness("a", {**ports, "b": proxy.sockets[0].getsockname()[1]})
        b = TransportHarness("b", ports)
        async with running(b, a):
            await wait_until(lambda: has_arrived(b"first"))
            connection = a.transport._links["b"].connection
            assert connection is not None
            await wait_until(lambda: connection._receipt_deadline is None, 15)
            assert a.events == ["+b"]
            broken.extend(dials)
            await wait_until(lambda: has_arrived(b"second"), 15)
            assert a.events == ["+b", "-b", "+b"]


async def test_new_connection_replaces_previous_one(ports: dict[str, int]) -> None:
    b = TransportHarness("b", ports)

    async def dial() -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        reader, writer = await connect(ports["b"])
        writer.write(encode_hello(Hello(1, "shop", "", "a", "disk-a", 1, {}, 0)))
        return reader, writer

    def framed(frame: bytes) -> bytes:
        return encode_frame(frame, 1 << 30)

    async with running(b):
        older_reader, older = await dial()
        response = HandshakeReader().feed(await older_reader.read(4096))
        assert response is not None
        assert response[0] == b.handshake
        older.write(framed(b"from the older"))
        await wait_until(lambda: b.frames)
        _, newer = await dial()
        newer.write(framed(b"from the newer"))
        older.write(framed(b"too late"))
        assert (await read_until_closed(older_reader)).strip(RECEIPT) == b""
        await wait_until(lambda: len(b.frames) == 2)
        assert [frame for _, frame in b.frames] == [b"from the older", b"from the newer"]
        for writer in (older, newer):
            writer.close()


@pytest.mark.parametrize(
    ("payload", "code"),
    [
        (b"GET /v1/tasks HTTP/1.1\r\nHost: x\r\n\r\n", "http"),
        (bytes(range(256)) * 4096, "garbage"),
        (encode_hello(Hello(1, "other", "", "a", "d", 1, {}, 0)), "wrong_cluster"),
        (encode_hello(Hello(1, "shop", "", "zed", "d", 1, {}, 0)), "rejected"),
        (encode_hello(Hello(1, "shop", "", "a", "d", 1, {}, 0)) + b"\xff" * 100, "bad_frame"),
        (b"", "handshake_timeout"),
    ],
)
async def test_invalid_connections_are_closed_and_counted(ports: dict[str, int], payload: bytes, code: str) -> None:
    b = TransportHarness("b", ports)
    async with running(b):
        reader, writer = await connect(ports["b"])
        writer.write(payload)
        await read_until_closed(reader)
        await wait_until(lambda: b.rejections[code] == 1)
        assert b.frames == []
        assert not b.receives_from("a")
        writer.close()
        a = TransportHarness("a", ports)
        async with running(a):
            await wait_until(lambda: a.sends_to("b"))


@pytest.mark.parametrize("address", ["127.0.0.1:99999", "a\0b:1", "a..b:1", "h:" + "9" * 5_000], ids=range(4))
async def test_unusable_advertised_address_is_not_dialled(ports: dict[str, int], address: str) -> None:
    a = TransportHarness("a", {"a": ports["a"]})
    async with running(a):
        a.transport.set_peers({"b": address})
        assert not a.transport._links


async def test_on_hello_callback_can_reject_peer(ports: dict[str, int]) -> None:
    a, b = TransportHarness("a", ports), TransportHarness("b", ports)
    b.reject_with = "another cluster ID"
    async with running(a, b):
        await wait_until(lambda: b.rejections["rejected"] >= 2)
        assert a.events == b.events == []


async def test_peer_connects_during_connection_flood(ports: dict[str, int]) -> None:
    """Idle connections flood the port from the same IP address as the real peer.

    They do not time out during the test, so the real peer can connect only if the server evicts them.
    """
    a, b = TransportHarness("a", ports), TransportHarness("b", ports, hello_s=60.0)
    async with running(b):
        silent = [await connect(ports["b"]) for _ in range(1000)]
        async with running(a):
            silent += [await connect(ports["b"]) for _ in range(1000)]
            await wait_until(lambda: a.sends_to("b") and b.sends_to("a"))
            a.transport.send("b", b"through")
            await wait_until(lambda: b.frames == [("a", b"through")])
            await wait_until(lambda: b.rejections["evicted"] >= 2000 - MAX_PER_PEER_ADDRESS)
            assert a.events == ["+b"]
        for _, writer in silent:
            writer.close()


async def test_port_in_use_is_reported(ports: dict[str, int]) -> None:
    a, second = TransportHarness("a", ports), TransportHarness("a", ports)
    async with running(a):
        with pytest.raises(OSError, match=rf"cannot listen on 127.0.0.1:{ports['a']}.*stop the other process"):
            await second.transport.start()


async def test_rejection_is_logged_once_per_address(ports: dict[str, int]) -> None:
    b = TransportHarness("b", ports)
    with capture_logs() as events:
        async with running(b):
            for _ in range(5):
                reader, writer = await connect(ports["b"])
                writer.write(b"GET / HTTP/1.1\r\n\r\n")
                await read_until_closed(reader)
                writer.close()
            assert b.rejections["http"] == 5
    assert [event["event"] for event in events].count("transport.rejected") == 1


async def test_reset_right_after_connect_fails_handshake(
    ports: dict[str, int],
) -> None:
    """If the remote end dies right after accepting a connection, `connection_made` cannot get the remote address."""
    a = TransportHarness("a", ports)
    with socket.create_server(("127.0.0.1", ports["b"])) as server:
        dialled = socket.create_connection(("127.0.0.1", ports["b"]))
        accepted, _ = server.accept()
        accepted.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        accepted.close()  # Sends a TCP reset.
    connection = OutboundConnection(a.settings, a, "b")
    await asyncio.get_running_loop().create_connection(lambda: connection, sock=dialled)
    with pytest.raises(WireError, match="reset immediately"):
        await asyncio.wait_for(connection.handshake_done, 3)
    assert connection.lost.is_set()
