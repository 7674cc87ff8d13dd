"""Certificate verification and reloading, tested with real TLS handshakes."""

import asyncio
import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path

import pytest
from msgspec import structs

from quorate.connections.tls_errors import UntrustedCertificateError
from quorate.node.config import ClusterConfig, TlsConfig
from quorate.node.config.certificate import CertificateIdentity
from quorate.node.config.model import TokensConfig
from quorate.node.security import certs
from quorate.node.security.tls import ReloadableTls, identify_certificate, verify_peer
from quorate.node.transport.frames import WireError
from quorate.node.transport.settings import TransportSettings
from tests.node.security.certificates import ManualClock, files_of, rotate_at, with_certificates

LONG_AGO = datetime(2020, 1, 1, tzinfo=UTC)


class EchoServer:
    """A TLS echo server that records accepted and rejected clients."""

    def __init__(self, context: ssl.SSLContext, cluster: str) -> None:
        self._context = context
        self._cluster = cluster
        self._socket = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._socket.getsockname()[1]
        self.accepted: list[CertificateIdentity] = []
        self.rejected: list[str] = []
        self._threads = [threading.Thread(target=self._serve)]
        self._threads[0].start()

    def close(self) -> None:
        self._socket.shutdown(socket.SHUT_RDWR)
        self._socket.close()
        for thread in self._threads:
            thread.join(10)
            assert not thread.is_alive()

    def _serve(self) -> None:
        while True:
            try:
                connection, _ = self._socket.accept()
            except OSError:
                return
            thread = threading.Thread(target=self._handle, args=(connection,))
            self._threads.append(thread)
            thread.start()

    def _handle(self, connection: socket.socket) -> None:
        connection.settimeout(5)
        try:
            with connection, self._context.wrap_socket(connection, server_side=True) as secured:
                identity = verify_peer(secured, self._cluster)
                if identity.role != "peer":
                    raise UntrustedCertificateError(f"got a {identity.role}, expected a peer")
                self.accepted.append(identity)
                while data := secured.recv(100):
                    secured.sendall(data)
        except (OSError, UntrustedCertificateError) as failure:
            self.rejected.append(str(failure))


@contextmanager
def echo_server(config: ClusterConfig, tls: ReloadableTls) -> Iterator[EchoServer]:
    server = EchoServer(tls.raft_server, config.cluster)
    try:
        yield server
    finally:
        server.close()


@contextmanager
def connect(port: int, context: ssl.SSLContext) -> Iterator[ssl.SSLSocket]:
    with socket.create_connection(("127.0.0.1", port), timeout=5) as plain, context.wrap_socket(plain) as secured:
        yield secured


def echoed(secured: ssl.SSLSocket) -> bool:
    """Return whether the server echoes data. In TLS 1.3, a client sees a rejection only on its first read."""
    secured.sendall(b"hello")
    return secured.recv(100) == b"hello"


def is_rejected(port: int, context: ssl.SSLContext) -> bool:
    try:
        with connect(port, context) as secured:
            return not echoed(secured)
    except OSError:
        return True


def client_context(ca: Path, files: TlsConfig | None) -> ssl.SSLContext:
    """Build a client context without validating the client's own certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.load_verify_locations(ca)
    if files is not None:
        context.load_cert_chain(files.cert, files.key)
    return context


def test_peers_identify_each_other_by_certificate(tmp_path: Path) -> None:
    config = with_certificates(tmp_path)
    with echo_server(config, ReloadableTls(config, "a")) as server_a:
        with connect(server_a.port, ReloadableTls(config, "b").raft_client()) as secured:
            assert verify_peer(secured, "shop") == CertificateIdentity("peer", "a")
            assert secured.version() == "TLSv1.3"
            assert echoed(secured)
        assert server_a.accepted == [CertificateIdentity("peer", "b")]


def test_server_rejects_certificate_from_another_ca(tmp_path: Path) -> None:
    config = with_certificates(tmp_path / "ours")
    other = with_certificates(tmp_path / "theirs")
    with echo_server(config, ReloadableTls(config, "a")) as server_a:
        # The client trusts the server's CA, so only the client certificate can cause the failure.
        assert is_rejected(server_a.port, client_context(tmp_path / "ours" / "ca.pem", files_of(other, "b")))
    assert server_a.accepted == []
    assert server_a.rejected


def test_client_rejects_certificate_from_another_ca(tmp_path: Path) -> None:
    config = with_certificates(tmp_path / "ours")
    other = with_certificates(tmp_path / "theirs")
    client = ReloadableTls(config, "b")
    with (
        echo_server(other, ReloadableTls(other, "a")) as impostor,
        pytest.raises(ssl.SSLCertVerificationError),
        connect(impostor.port, client.raft_client()),
    ):
        pytest.fail("the handshake should not have succeeded")
    assert impostor.accepted == []


def test_expired_certificate_is_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    config = with_certificates(tmp_path)
    tls = ReloadableTls(config, "a")
    rotate_at(config, tmp_path, LONG_AGO, monkeypatch)
    with echo_server(config, tls) as server_a:
        assert is_rejected(server_a.port, client_context(tmp_path / "ca.pem", files_of(config, "b")))
    assert server_a.accepted == []
    assert "expired" in server_a.rejected[0]


def test_missing_certificate_is_rejected(tmp_path: Path) -> None:
    config = with_certificates(tmp_path)
    with echo_server(config, ReloadableTls(config, "a")) as server_a:
        assert is_rejected(server_a.port, client_context(tmp_path / "ca.pem", None))
    assert server_a.accepted == []


def test_client_certificate_is_rejected_on_raft_port(tmp_path: Path) -> None:
    config = with_certificates(tmp_path)
    with echo_server(config, ReloadableTls(config, "a")) as server_a:
        assert is_rejected(server_a.port, client_context(tmp_path / "ca.pem", files_of(config, certs.ADMIN)))
    assert server_a.accepted == []
    assert "expected a peer" in server_a.rejected[0]


def test_client_certificate_cannot_be_used_by_a_server(tmp_path: Path) -> None:
    config = with_certificates(tmp_path)
    admin = files_of(config, certs.ADMIN)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(admin.cert, admin.key)
    impostor = EchoServer(context, "shop")
    try:
        client = ReloadableTls(config, "b")
        with pytest.raises(ssl.SSLCertVerificationError), connect(impostor.port, client.raft_client()):
            pytest.fail("the handshake should not have succeeded")
    finally:
        impostor.close()


def test_certificate_of_another_cluster_is_rejected_despite_same_ca(tmp_path: Path) -> None:
    config = with_certificates(tmp_path)
    mall = tmp_path / "mall"
    mall.mkdir()
    for name in ("ca.pem", "ca.key"):
        (mall / name).write_bytes((tmp_path / name).read_bytes())
    other = structs.replace(config, cluster="mall", tls=TlsConfig.in_directory(mall))
    ca = certs._read_ca(mall)
    for path, content in certs._issue_all(other, mall, ca, ca.certificate.not_valid_after_utc).items():
        path.write_bytes(content)
    with echo_server(config, ReloadableTls(config, "a")) as server_a:
        assert is_rejected(server_a.port, client_context(tmp_path / "ca.pem", files_of(other, "b")))
    assert server_a.accepted == []
    assert "cluster 'mall', expected 'shop'" in server_a.rejected[0]
    with (
        echo_server(other, ReloadableTls(other, "a")) as other_server,
        connect(other_server.port, ReloadableTls(config, "b").raft_client()) as secured,
        pytest.raises(UntrustedCertificateError, match="cluster 'mall', expected 'shop'"),
    ):
        verify_peer(secured, "shop")


def test_client_detects_that_server_certificate_belongs_to_unexpected_peer(tmp_path: Path) -> None:
    config = with_certificates(tmp_path)
    with (
        echo_server(config, ReloadableTls(config, "c")) as server_c,
        connect(server_c.port, ReloadableTls(config, "b").raft_client()) as secured,
    ):
        assert verify_peer(secured, "shop") != CertificateIdentity("peer", "a")


def test_tls_1_2_is_rejected(tmp_path: Path) -> None:
    config = with_certificates(tmp_path)
    old = client_context(tmp_path / "ca.pem", files_of(config, "b"))
    old.maximum_version = ssl.TLSVersion.TLSv1_2
    with echo_server(config, ReloadableTls(config, "a")) as server_a:
        assert is_rejected(server_a.port, old)
    assert server_a.accepted == []


def test_session_resumption_is_disabled(tmp_path: Path) -> None:
    config = with_certificates(tmp_path)
    context = ReloadableTls(config, "b").raft_client()
    with echo_server(config, ReloadableTls(config, "a")) as server_a:
        with connect(server_a.port, context) as first:
            assert echoed(first)
            session = first.session
        assert session is None or not session.has_ticket


def test_loading_certificate_of_another_peer_fails(tmp_path: Path) -> None:
    config = with_certificates(tmp_path)
    swapped = structs.replace(config, tls=files_of(config, "b"))
    with pytest.raises(UntrustedCertificateError, match="certificate of peer 'b', expected peer 'a'"):
        ReloadableTls(swapped, "a")


def test_tls_setup_fails_if_cluster_file_has_no_tls_section(tmp_path: Path) -> None:
    config = structs.replace(with_certificates(tmp_path), tls=None)
    with pytest.raises(ValueError, match="no tls section"):
        ReloadableTls(config, "a")


def test_http_requires_client_certificate_unless_tokens_are_configured(tmp_path: Path) -> None:
    config = with_certificates(tmp_path)
    with_tokens = structs.replace(config, tokens=TokensConfig(tmp_path / "tokens.yaml"))
    assert ReloadableTls(config, "a").http_server.verify_mode == ssl.CERT_REQUIRED
    assert ReloadableTls(with_tokens, "a").http_server.verify_mode == ssl.CERT_OPTIONAL
    for variant in (config, with_tokens):
        assert ReloadableTls(variant, "a").raft_server.verify_mode == ssl.CERT_REQUIRED


def serial(secured: ssl.SSLSocket) -> object:
    certificate = secured.getpeercert()
    assert certificate is not None
    return certificate["serialNumber"]


def test_rotation_affects_only_new_connections(tmp_path: Path) -> None:
    config = with_certificates(tmp_path)
    clock = ManualClock()
    server_tls, client_tls = ReloadableTls(config, "a", clock), ReloadableTls(config, "b", clock)
    with echo_server(config, server_tls) as server_a, connect(server_a.port, client_tls.raft_client()) as old:
        assert echoed(old)
        certs.rotate(config, tmp_path)
        with connect(server_a.port, client_tls.raft_client()) as too_soon:
            assert echoed(too_soon)
            assert serial(too_soon) == serial(old), "files are reloaded at most once per second"
        clock.now += 1
        with connect(server_a.port, client_tls.raft_client()) as new:
            assert echoed(new)
            assert serial(new) != serial(old)
        assert echoed(old)
    assert server_a.rejected == []


def test_expiry_times_follow_rotation_without_a_new_connection(tmp_path: Path) -> None:
    config, clock = with_certificates(tmp_path), ManualClock()
    tls = ReloadableTls(config, "a", clock)

    def days_left() -> dict[str, int]:
        return {name: (time - datetime.now(UTC)).days + 1 for name, time in tls.expiry_times().items()}

    assert days_left() == {"peer": certs.LEAF_DAYS, "ca": certs.CA_DAYS}
    certs.rotate(config, tmp_path, days=5)
    clock.now += 1
    assert days_left() == {"peer": 5, "ca": certs.CA_DAYS}


def test_removed_ca_is_no_longer_trusted(tmp_path: Path) -> None:
    config = with_certificates(tmp_path / "old")
    old_client = ReloadableTls(config, "b")
    clock = ManualClock()
    tls = ReloadableTls(config, "a", clock)
    with echo_server(config, tls) as server_a:
        assert not is_rejected(server_a.port, old_client.raft_client())
        with_certificates(tmp_path / "new")
        for path in (tmp_path / "new").iterdir():
            if path.name in ("ca.pem", "a.pem", "a.key"):
                path.replace(tmp_path / "old" / path.name)
        clock.now += 1
        # The client trusts the new CA but presents a certificate from the old one.
        assert is_rejected(server_a.port, client_context(tmp_path / "old" / "ca.pem", files_of(config, "b")))
    assert server_a.accepted == [CertificateIdentity("peer", "b")]


async def test_rotation_works_with_asyncio_server(tmp_path: Path) -> None:
    """Peers use asyncio, which wraps connections in SSLObject instead of SSLSocket."""
    config = with_certificates(tmp_path)
    clock = ManualClock()
    server_tls, client_tls = ReloadableTls(config, "a", clock), ReloadableTls(config, "b", clock)
    peers: list[str | None] = []

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        found = server_tls.identify(writer.get_extra_info("peercert"))
        peers.append(found.name if found else None)
        writer.write(await reader.readexactly(5))
        writer.close()
        await writer.wait_closed()

    async def dial() -> object:
        reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=client_tls.raft_client())
        connection = writer.get_extra_info("ssl_object")
        assert verify_peer(connection, "shop") == CertificateIdentity("peer", "a")
        writer.write(b"hello")
        assert await reader.readexactly(5) == b"hello"
        writer.close()
        await writer.wait_closed()
        return connection.getpeercert()["serialNumber"]

    async with await asyncio.start_server(handle, "127.0.0.1", 0, ssl=server_tls.raft_server) as server:
        port = server.sockets[0].getsockname()[1]
        before = await dial()
        certs.rotate(config, tmp_path)
        clock.now += 1
        assert await dial() != before
    assert peers == ["b", "b"]


@pytest.mark.parametrize(("name", "peer", "principal"), [("b", "b", "peer/b"), (certs.ADMIN, None, "client/admin")])
async def test_certificate_maps_to_peer_id_and_http_principal(
    tmp_path: Path, name: str, peer: str | None, principal: str
) -> None:
    config = with_certificates(tmp_path)
    tls = ReloadableTls(config, "a")
    identities: list[tuple[str | None, str | None, str | None]] = []

    async def handle(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        certificate, as_peer = writer.get_extra_info("peercert"), None
        with suppress(WireError):
            as_peer = TransportSettings(config.peers[0].raft, tls=tls).certificate_of(writer.transport)
        own, foreign = (
            identify_certificate(certificate, "shop"),
            identify_certificate(certificate, "mall"),
        )
        identities.append(
            (as_peer.name if as_peer else None, own.principal if own else None, foreign.principal if foreign else None)
        )
        writer.write(b"x")
        writer.close()
        await writer.wait_closed()

    async with await asyncio.start_server(handle, "127.0.0.1", 0, ssl=tls.http_server) as server:
        port = server.sockets[0].getsockname()[1]
        context = client_context(tmp_path / "ca.pem", files_of(config, name))
        reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
        assert await reader.read() == b"x"
        writer.close()
        await writer.wait_closed()
    assert identities == [(peer, principal, None)]


def test_certificate_without_identity_uri_does_not_authenticate_a_principal() -> None:
    assert identify_certificate({}, "shop") is None
    assert identify_certificate({"subjectAltName": (("DNS", "quorate://shop/peer/a"),)}, "shop") is None


@pytest.mark.exhaustive
@pytest.mark.parametrize("damage", ["half", "gone", "swapped", "other"])
def test_previous_certificate_stays_in_use_if_its_replacement_is_invalid(tmp_path: Path, damage: str) -> None:
    config = with_certificates(tmp_path)
    clock = ManualClock()
    tls = ReloadableTls(config, "a", clock)
    client = ReloadableTls(config, "b", lambda: 0.0)
    paths = files_of(config, "a")
    if damage == "half":
        paths.cert.write_bytes(paths.cert.read_bytes()[:100])
    elif damage == "gone":
        paths.key.unlink()
    elif damage == "swapped":
        paths.key.write_bytes(files_of(config, "b").key.read_bytes())
    else:
        paths.cert.write_bytes(files_of(config, "b").cert.read_bytes())
        paths.key.write_bytes(files_of(config, "b").key.read_bytes())
    clock.now += 1
    with echo_server(config, tls) as server_a, connect(server_a.port, client.raft_client()) as secured:
        assert verify_peer(secured, "shop") == CertificateIdentity("peer", "a")
        assert echoed(secured)
    certs.rotate(config, tmp_path)
    clock.now += 1
    with echo_server(config, tls) as server_a:
        assert not is_rejected(server_a.port, client.raft_client()), "valid files must be loaded again"
