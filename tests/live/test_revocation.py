"""Revoking tokens, client certificates and peer identities on a real cluster with TLS."""

import asyncio
import http.client
import json
import shlex
import shutil
import socket
import ssl
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from quorate import AsyncClient, Client, RequestRejectedError
from quorate.cli.app import quorate
from quorate.consensus.protocol import codec
from quorate.consensus.protocol.levels import NEWEST, OLDEST
from quorate.consensus.protocol.messages import AppendEntries, Hello
from quorate.consensus.raft.core.identity import read_identity
from quorate.node.config import load
from quorate.node.disk.directory import LockedDirectory
from quorate.node.security import certs, tokens
from quorate.node.transport.frames import WireError, encode_frame
from quorate.node.transport.handshake import HandshakeReader, encode_hello
from tests.live.processes import START_TIMEOUT_S
from tests.live.test_tls import TLS, TlsCluster, context
from tests.polling import eventually, wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[TlsCluster]:
    cluster = TlsCluster(tmp_path, more=TLS + "tokens: {file: tokens.yaml}\n")
    certs.create(load(cluster.file), tmp_path / "certs")
    shutil.copytree(tmp_path / "certs", tmp_path / "leaked")
    (tmp_path / "token").write_text(tokens.create(tmp_path / "tokens.yaml", "ci"))
    with cluster.running():
        yield cluster


def cli(cluster: TlsCluster, *args: str) -> tuple[str, str]:
    result = CliRunner().invoke(quorate, ["--cluster", str(cluster.file), *args], catch_exceptions=False)
    assert result.exit_code == 0, result.stderr
    return result.stdout, result.stderr


def leaked_context(cluster: TlsCluster, holder: str | None) -> ssl.SSLContext:
    return context(cluster.directory / "leaked", holder, cluster.directory / "certs" / "ca.pem")


def get(cluster: TlsCluster, peer: str, credential: str, path: str) -> http.client.HTTPResponse:
    """Send a request with the token, or with the leaked certificate that `credential` names."""
    is_token = credential == "token"
    tls = leaked_context(cluster, None if is_token else credential)
    headers = {"Authorization": f"Bearer {(cluster.directory / 'token').read_text()}"} if is_token else {}
    with closing(http.client.HTTPSConnection("127.0.0.1", cluster.http_port[peer], context=tls, timeout=10)) as server:
        server.request("GET", path, headers={**headers, "Connection": "close"})
        assert server.sock is not None
        response = http.client.HTTPResponse(server.sock)
        response.begin()
        return response


def status(cluster: TlsCluster, peer: str, credential: str) -> int:
    """Return the status of a request that needs no quorum, or 0 if the peer is not listening."""
    try:
        with get(cluster, peer, credential, "/v1/cluster") as response:
            return response.status
    except OSError:
        return 0


def first_status(cluster: TlsCluster, peer: str, credential: str) -> int:
    return eventually(lambda: status(cluster, peer, credential), START_TIMEOUT_S, f"{peer} responds")


def read_to_end(stream: http.client.HTTPResponse) -> None:
    """Return when the server ends the stream. Raises TimeoutError if it stays open."""
    with stream, suppress(http.client.IncompleteRead, ConnectionError, ssl.SSLEOFError):
        stream.read()


def test_deleting_the_last_token_from_the_file_rejects_it_and_ends_its_stream(cluster: TlsCluster) -> None:
    stream = get(cluster, "a", "token", "/v1/events")
    assert stream.status == 200
    (cluster.directory / "tokens.yaml").write_text("# name: hash\n")
    read_to_end(stream)
    assert status(cluster, "a", "token") == 401
    assert cluster.request_as(None, "a", "GET", "/v1/cluster")[0] == 401


async def test_revoking_a_token_or_a_certificate_ends_its_channel(cluster: TlsCluster) -> None:
    def has_open_channel(client: Client | AsyncClient) -> bool:
        channels = client._core.transport.channels
        state = channels._endpoints[cluster.url("a")]
        if (channel := channels._take_idle(state)) is not None:
            state.idle.append(channel)
        return channel is not None

    def revoke() -> None:
        notice = cli(cluster, "certs", "rotate", str(cluster.file))[1]
        cli(cluster, "tokens", "revoke", "ci")
        cli(cluster, *shlex.split(notice.splitlines()[-1])[1:])

    leaked = cluster.directory / "leaked"
    token: dict[str, Any] = {"token": (cluster.directory / "token").read_text(), "ca": str(leaked / "ca.pem")}
    with Client(
        cluster.url("a"), ca=token["ca"], cert=str(leaked / "admin.pem"), key=str(leaked / "admin.key")
    ) as admin:
        async with AsyncClient(cluster.url("a"), **token) as ci:
            for n in range(4):
                assert admin.submit("builtin.echo", n).result() == await (await ci.submit("builtin.echo", n)).result()
            assert (has_open_channel(admin), has_open_channel(ci)) == (True, True)
            await asyncio.to_thread(revoke)
            await wait_until(lambda: not (has_open_channel(admin) or has_open_channel(ci)), 30.0)
            with pytest.raises(RequestRejectedError, match="revoked"):
                admin.submit("builtin.noop")
            with pytest.raises(RequestRejectedError, match="token"):
                await ci.submit("builtin.noop")


def test_revoked_credentials_stay_rejected_after_restart_join_recovery_and_restore(cluster: TlsCluster) -> None:
    streams = [get(cluster, "b", credential, "/v1/events") for credential in ("token", "admin")]
    cluster.kill("c")
    notice = cli(cluster, "certs", "rotate", str(cluster.file))[1]
    assert "stay valid" in notice
    assert status(cluster, "a", "admin") == 200
    output, warning = cli(cluster, "tokens", "revoke", "ci", "-o", "json")
    assert json.loads(output)["pending"] == ["c"]
    assert "not applied yet by c" in warning
    cli(cluster, *shlex.split(notice.splitlines()[-1])[1:])
    for stream in streams:
        read_to_end(stream)
    assert [status(cluster, peer, name) for peer in "ab" for name in ("token", "admin", "b")] == [401] * 6
    cluster.wait_until_ready("a", "b")
    cluster.submit("a", "builtin.noop")  # The peers have reconnected with their new certificates.

    shutil.rmtree(cluster.directory / "data" / "c")
    cluster.start("c")
    assert first_status(cluster, "c", "token") in (401, 503)
    backup = str(cluster.directory / "backup")
    cli(cluster, "snapshot", "save", backup)

    cluster.kill("a", "b", "c")
    cluster.start("a")  # Without a quorum, the peer cannot apply its log.
    assert [first_status(cluster, "a", name) for name in ("token", "admin")] == [401, 401]
    cluster.kill("a")
    cli(cluster, "recover", str(cluster.file), "a", "--yes")
    cluster.start("a")
    assert [first_status(cluster, "a", name) for name in ("token", "admin")] == [401, 401]
    cluster.kill("a")
    shutil.rmtree(cluster.directory / "data")
    output, _ = cli(cluster, "snapshot", "restore", backup, str(cluster.file), "a")
    assert "Revoke the tokens and certificates again" in output
    cluster.start("a")
    assert [first_status(cluster, "a", name) for name in ("token", "admin")] == [401, 401]


def forge_leader(cluster: TlsCluster, hello: Hello, holder: str) -> str:
    """Connect to peer `a` and claim to be the leader. Return the reason for the rejection, or "" if there is none."""
    chunks = [encode_hello(hello)]
    chunks.append(encode_frame(codec.encode_message(AppendEntries(1_000, 0, 0, 0, 0, 0, [])), 4_096))
    with (
        socket.create_connection(("127.0.0.1", cluster.raft_port["a"]), timeout=10) as plain,
        leaked_context(cluster, holder).wrap_socket(plain, server_hostname="127.0.0.1") as connection,
    ):
        try:
            connection.sendall(b"".join(chunks))
            return "" if HandshakeReader().feed(connection.recv(8_192)) else "closed"
        except WireError as error:
            return str(error)
        except (ConnectionError, ssl.SSLError):
            return "closed"


def test_removed_peers_key_is_rejected_on_both_ports_even_after_its_id_is_reused(cluster: TlsCluster) -> None:
    cli(cluster, "member", "remove", "c")
    cluster.kill("c")
    with closing(LockedDirectory(cluster.directory / "data" / "c")) as directory:
        old = read_identity(directory, "live", "c")
    assert old is not None
    hello = Hello(1, "live", old.bootstrap_id, "c", old.disk, old.incarnation + 1, old.disks, 0)
    hello = replace(hello, config=10**9, levels=(OLDEST, NEWEST))
    assert "'c' was removed from this cluster" in forge_leader(cluster, hello, "c")
    assert forge_leader(cluster, hello, "admin")
    assert forge_leader(cluster, replace(hello, peer="b"), "c")
    assert status(cluster, "a", "c") == 401

    certs.rotate(load(cluster.file), cluster.directory / "certs")
    shutil.rmtree(cluster.directory / "data" / "c")
    cli(cluster, "member", "add", "c")
    assert "is revoked" in forge_leader(cluster, hello, "c")
    cluster.start("c")
    cluster.wait_until_ready()
    assert [status(cluster, peer, "c") for peer in "abc"] == [401] * 3
    assert cluster.request_as("c", "a", "GET", "/v1/cluster")[0] == 200
    assert cluster.view("a")["term"] < 1_000
    assert "peer:c" in cli(cluster, "cluster", "revocations", "list")[0]
