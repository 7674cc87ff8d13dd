"""Mutual TLS between peer transports."""

import asyncio
import ssl
from contextlib import suppress
from pathlib import Path

import pytest

from quorate.consensus.protocol.lineage import ClusterRecovery, Lineage
from quorate.netsim.live.network.ports import free_ports
from quorate.node.config import ClusterConfig
from quorate.node.security.tls import ReloadableTls
from quorate.node.transport.frames import WireError
from quorate.node.transport.handshake import HandshakeRejection, encode_hello
from quorate.node.transport.outbound import OutboundConnection
from tests.node.security.certificates import with_certificates
from tests.node.transport.harness import TransportHarness, running
from tests.polling import wait_until


@pytest.fixture
def ports() -> dict[str, int]:
    return dict(zip("ab", free_ports(2), strict=True))


def create_pair(config: ClusterConfig, ports: dict[str, int]) -> list[TransportHarness]:
    return [TransportHarness(peer, ports, ReloadableTls(config, peer)) for peer in "ab"]


async def test_peers_exchange_frames_over_tls(tmp_path: Path, ports: dict[str, int]) -> None:
    a, b = create_pair(with_certificates(tmp_path), ports)
    async with running(a, b):
        await wait_until(lambda: a.sends_to("b") and b.sends_to("a"))
        sent = [b"%d" % n * 100 for n in range(500)] + [bytes(3_000_000)]
        assert all(a.transport.send("b", frame) for frame in sent)
        await wait_until(lambda: len(b.frames) == len(sent))
        assert b.frames == [("a", frame) for frame in sent]


async def test_certificate_of_another_peer_is_rejected(tmp_path: Path, ports: dict[str, int]) -> None:
    config = with_certificates(tmp_path)
    a, b = (
        TransportHarness("a", ports, ReloadableTls(config, "c")),
        TransportHarness("b", ports, ReloadableTls(config, "b")),
    )
    async with running(a, b):
        await wait_until(lambda: b.rejections["wrong_certificate"] >= 1)
        assert a.events == b.events == []


async def test_certificate_of_another_cluster_is_rejected(tmp_path: Path, ports: dict[str, int]) -> None:
    ours, theirs = with_certificates(tmp_path / "ours"), with_certificates(tmp_path / "theirs")
    a, b = (
        TransportHarness("a", ports, ReloadableTls(theirs, "a")),
        TransportHarness("b", ports, ReloadableTls(ours, "b")),
    )
    async with running(a, b):
        await wait_until(lambda: b.rejections["tls_failed"] >= 1)
        assert a.events == b.events == []


async def test_plaintext_and_idle_connections_do_not_block_peers(tmp_path: Path, ports: dict[str, int]) -> None:
    a, b = create_pair(with_certificates(tmp_path), ports)
    async with running(b):
        reader, plain = await asyncio.open_connection("127.0.0.1", ports["b"])
        plain.write(b"GET / HTTP/1.1\r\n\r\n")
        await wait_until(lambda: b.rejections["tls_failed"] == 1)
        silent = [await asyncio.open_connection("127.0.0.1", ports["b"]) for _ in range(300)]
        async with running(a):
            await wait_until(lambda: a.sends_to("b") and b.sends_to("a"))
            await wait_until(lambda: b.rejections["evicted"] + b.rejections["handshake_timeout"] == 300)
        for _, writer in [(reader, plain), *silent]:
            writer.close()


@pytest.mark.parametrize(("certificate", "is_believed"), [("b", True), ("c", False)])
async def test_lineage_in_rejection_counts_only_with_certificate_of_dialled_peer(
    tmp_path: Path, ports: dict[str, int], certificate: str, is_believed: bool
) -> None:
    config, lineage = with_certificates(tmp_path), Lineage("root", (ClusterRecovery(1, "b", ""),))
    tls, address = ReloadableTls(config, "a"), ("127.0.0.1", ports["b"])
    a = TransportHarness("a", ports, tls)
    accepted: asyncio.Future[asyncio.StreamWriter] = asyncio.Future()
    connection = OutboundConnection(a.settings, a, "b")
    context = ReloadableTls(config, certificate).raft_server
    async with await asyncio.start_server(lambda _, writer: accepted.set_result(writer), *address, ssl=context):
        await asyncio.get_running_loop().create_connection(lambda: connection, *address, ssl=tls.raft_client())
        writer = await accepted
        writer.write(encode_hello(HandshakeRejection("another cluster", lineage)))
        with pytest.raises(WireError, match="another cluster"):
            await connection.handshake_done
        writer.close()
        with suppress(OSError):
            await writer.wait_closed()
    assert a.lineages == ({"b": lineage} if is_believed else {})


async def test_rejection_right_after_the_tls_handshake_leaves_later_connections_working(
    tmp_path: Path, ports: dict[str, int]
) -> None:
    config = with_certificates(tmp_path)
    a, b = create_pair(config, ports)
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    session = ReloadableTls(config, "a").raft_client().wrap_bio(incoming, outgoing)
    b.reject_with = "the certificate is revoked"
    async with running(b):
        reader, writer = await asyncio.open_connection("127.0.0.1", ports["b"])
        while session.version() is None:
            try:
                session.do_handshake()
            except ssl.SSLWantReadError:
                writer.write(outgoing.read())
                incoming.write(await reader.read(65_536))
        session.write(encode_hello(a.handshake))
        writer.write(outgoing.read())  # The hello arrives in the same read as the end of the TLS handshake.
        await wait_until(lambda: b.rejections["rejected"] == 1)
        b.reject_with = None
        async with running(a):
            await wait_until(lambda: a.sends_to("b") and b.sends_to("a"))
        writer.close()


async def test_link_reconnects_after_an_unexpected_error(tmp_path: Path, ports: dict[str, int]) -> None:
    config, errors = with_certificates(tmp_path), [RuntimeError("unexpected")]
    tls = ReloadableTls(config, "a")

    def client_context() -> ssl.SSLContext:
        if errors:
            raise errors.pop()
        return ReloadableTls.raft_client(tls)

    tls.raft_client = client_context  # type: ignore[method-assign]
    a = TransportHarness("a", ports, tls)
    async with running(TransportHarness("b", ports, ReloadableTls(config, "b")), a):
        await wait_until(lambda: a.sends_to("b"))
