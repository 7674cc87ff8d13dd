"""Authentication, certificate rotation and joining on a real cluster with TLS."""

import http.client
import json
import re
import shutil
import socket
import ssl
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from quorate.consensus.protocol.messages import Hello
from quorate.node.transport.handshake import encode_hello
from tests.live.processes import ROOT, START_TIMEOUT_S, LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

CLOSED = "(?i)reset|closed|alert|eof|broken pipe"
"""Matches the errors for a closed connection, which vary with timing."""
TLS = "tls: {ca: certs/ca.pem, cert: 'certs/{id}.pem', key: 'certs/{id}.key'}\n"


def quorate(cluster: LiveCluster, *args: str) -> "subprocess.CompletedProcess[str]":
    command = [sys.executable, "-m", "quorate.cli", *args]
    env = cluster.environment({})
    return subprocess.run(command, capture_output=True, text=True, timeout=60, cwd="/", env=env, check=False)


class TlsCluster(LiveCluster):
    """A cluster whose requests use the admin client certificate by default."""

    def url(self, peer: str) -> str:
        return f"https://127.0.0.1:{self.http_port[peer]}"

    def context(self, holder: str | None) -> ssl.SSLContext:
        return context(self.directory / "certs", holder, self.directory / "certs" / "ca.pem")

    def request(
        self, peer: str, method: str, path: str, body: object = None, timeout_s: float = 15.0
    ) -> tuple[int, Any]:
        return self.request_as("admin", peer, method, path, body, timeout_s)

    def request_as(
        self, holder: str | None, peer: str, method: str, path: str, body: object = None, timeout_s: float = 15.0
    ) -> tuple[int, Any]:
        """Send a request with the certificate of `holder`, or without one if it is None."""
        data = None if body is None else json.dumps(body).encode()
        headers = {"Content-Type": "application/json"}
        request = urllib.request.Request(self.url(peer) + path, data, headers, method=method)
        try:
            with urllib.request.urlopen(request, timeout=timeout_s, context=self.context(holder)) as response:
                return response.status, decode(response.read())
        except urllib.error.HTTPError as error:
            with error:
                return error.code, decode(error.read())
        except OSError:
            return 0, None


def decode(body: bytes) -> Any:
    try:
        return json.loads(body)
    except ValueError:
        return body


def context(directory: Path, holder: str | None, trusted: Path) -> ssl.SSLContext:
    result = ssl.create_default_context(cafile=trusted)
    if holder is not None:
        result.load_cert_chain(directory / f"{holder}.pem", directory / f"{holder}.key")
    return result


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TlsCluster]:
    cluster = TlsCluster(tmp_path_factory.mktemp("tls"), more=TLS)
    result = quorate(cluster, "certs", "create", str(cluster.file))
    assert result.returncode == 0, result.stderr
    with cluster.running():
        yield cluster


@pytest.fixture(scope="module")
def foreign(tmp_path_factory: pytest.TempPathFactory, secured: TlsCluster) -> Path:
    """Create a second set of certificates that has the cluster's peer names but is signed by an unrelated CA."""
    directory = tmp_path_factory.mktemp("foreign")
    file = directory / "cluster.yaml"
    file.write_text(secured.file.read_text())
    assert quorate(secured, "certs", "create", str(file)).returncode == 0
    return directory / "certs"


def test_client_certificate_determines_principal(secured: TlsCluster) -> None:
    response = secured.wait_for_task("b", secured.submit("a", "builtin.echo", args={"x": 1}))
    assert (response["state"], response["principal"]) == ("succeeded", "client/admin")


def test_cli_reads_endpoints_and_certificates_from_cluster_file(secured: TlsCluster) -> None:
    result = quorate(secured, "--cluster", str(secured.file), "submit", "builtin.echo", "x=1", "--wait", "-o", "json")
    assert result.returncode == 0, result.stderr
    assert '"succeeded"' in result.stdout


def test_request_without_certificate_is_rejected(secured: TlsCluster) -> None:
    assert secured.request_as(None, "a", "POST", "/v1/tasks", {"handler": "builtin.noop"})[0] in (0, 401)
    assert secured.request_as(None, "a", "GET", "/v1/tasks")[0] in (0, 401)


def test_plaintext_request_is_rejected(secured: TlsCluster) -> None:
    plain = LiveCluster.url(secured, "a")
    with pytest.raises((http.client.HTTPException, OSError), match=CLOSED):
        urllib.request.urlopen(f"{plain}/livez", timeout=10)


def test_certificate_from_another_ca_is_rejected_on_http_and_raft_ports(secured: TlsCluster, foreign: Path) -> None:
    untrusted = context(foreign, "admin", secured.directory / "certs" / "ca.pem")
    with pytest.raises(OSError, match=CLOSED):
        urllib.request.urlopen(f"{secured.url('a')}/v1/tasks", timeout=10, context=untrusted)
    assert not completes_handshake(secured, context(foreign, "b", secured.directory / "certs" / "ca.pem"))


def completes_handshake(cluster: TlsCluster, tls: ssl.SSLContext, peer: str = "b") -> bool:
    """Return whether peer a accepts a Raft handshake that claims to come from `peer`."""
    tls.check_hostname = False
    sent = encode_hello(Hello(1, "live", "", peer, "0" * 32, 1, {}, 0))
    try:
        with (
            socket.create_connection(("127.0.0.1", cluster.raft_port["a"]), timeout=10) as plain,
            tls.wrap_socket(plain) as connection,
        ):
            connection.sendall(sent)
            return connection.recv(100) != b""
    except OSError:
        return False


def test_raft_port_requires_matching_peer_certificate(secured: TlsCluster) -> None:
    ca = secured.directory / "certs" / "ca.pem"
    assert not completes_handshake(secured, secured.context("admin"))
    assert not completes_handshake(secured, secured.context("c"), peer="b")
    assert not completes_handshake(secured, context(secured.directory, None, ca))
    eventually(lambda: "wrong_certificate" in secured.log("a"), 5.0, "the rejection is logged")
    assert secured.view("a")["unreachable"] == []


def test_certificate_rotation_needs_no_restart_or_election(secured: TlsCluster) -> None:
    before, view = serial(secured, "a"), secured.view("a")
    rotated = quorate(secured, "certs", "rotate", str(secured.file))
    assert rotated.returncode == 0, rotated.stderr
    eventually(lambda: serial(secured, "a") != before, 20.0, "peer a presents its new certificate")
    assert secured.wait_for_task("c", secured.submit("a", "builtin.noop"))["state"] == "succeeded"
    after = secured.view("a")
    assert (after["leader"], after["term"]) == (view["leader"], view["term"])

    follower = next(peer for peer in secured.ids if peer != view["leader"])
    secured.kill(follower)
    secured.start(follower)
    eventually(lambda: secured.is_ready(follower), START_TIMEOUT_S, secured.log(follower))
    assert not re.search("Traceback|reload_failed", "".join(map(secured.log, secured.ids)))


def serial(cluster: TlsCluster, peer: str) -> object:
    with (
        socket.create_connection(("127.0.0.1", cluster.http_port[peer]), timeout=10) as plain,
        cluster.context("admin").wrap_socket(plain, server_hostname="127.0.0.1") as connection,
    ):
        certificate = connection.getpeercert()
        assert certificate is not None
        return certificate["serialNumber"]


def test_invalid_certificate_prevents_startup_but_does_not_stop_a_running_peer(
    secured: TlsCluster, foreign: Path
) -> None:
    pem = secured.directory / "certs" / "c.pem"
    good = pem.read_bytes()
    pem.write_bytes((foreign / "c.pem").read_bytes())
    try:
        result = secured.run("c")
        assert result.returncode == 1
        assert "tls" in result.stderr
        assert "Traceback" not in result.stderr
        eventually(
            lambda: secured.is_ready("c") and "reload_failed" in secured.log("c"), 20.0, "the reload error is logged"
        )
    finally:
        pem.write_bytes(good)


def test_idle_cluster_requires_certificates_again_when_join_token_expires(secured: TlsCluster) -> None:
    def accepts_connection_without_certificate() -> bool:
        return secured.request_as(None, "a", "GET", "/livez")[0] != 0

    assert not accepts_connection_without_certificate()
    assert secured.request("a", "POST", "/v1/cluster/join-tokens", {"ttl": 5})[0] == 201
    eventually(accepts_connection_without_certificate, 10.0, "the certificate is optional")
    eventually(lambda: not accepts_connection_without_certificate(), 20.0, "the certificate is required")


def test_joining_peer_receives_certificate_that_works_until_the_peer_is_removed(secured: TlsCluster) -> None:
    result = quorate(secured, "--cluster", str(secured.file), "member", "join-token", "create")
    assert result.returncode == 0, result.stderr
    arguments = result.stdout.split()[1:]
    wrong_fingerprint = [
        *arguments[:-1],
        arguments[-1][:-43] + "x" * 43,
        "--dir",
        str(secured.directory / "elsewhere"),
    ]
    rejected = quorate(secured, *wrong_fingerprint)
    assert (rejected.returncode, "The token was not sent" in rejected.stderr) == (1, True), rejected.stderr

    join_directory = secured.directory / "joining"
    joined = quorate(secured, *arguments, "--dir", str(join_directory), "--no-start")
    assert joined.returncode == 0, joined.stderr
    peer = joined.stderr.split()[3].rstrip(".")
    command = [sys.executable, "-m", "quorate.cli", *arguments, "--dir", str(join_directory)]
    with (join_directory / "log").open("wb") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log, cwd="/", env=secured.environment({}))
    try:
        eventually(lambda: member(secured, peer).get("session"), START_TIMEOUT_S, "the new peer has a session")
        assert member(secured, peer)["role"] == "nonvoter"
    finally:
        process.kill()
        process.wait()

    for file in (join_directory / "certs").glob(f"{peer}.*"):
        shutil.copy(file, secured.directory / "certs")
    assert secured.request_as(peer, "b", "GET", "/v1/tasks")[0] == 200
    assert quorate(secured, "--cluster", str(secured.file), "member", "remove", peer).returncode == 0
    eventually(
        lambda: secured.request_as(peer, "b", "GET", "/v1/tasks")[0] == 401,
        10.0,
        "the removed peer's certificate is rejected",
    )


def member(cluster: TlsCluster, peer: str) -> Any:
    return next((entry for entry in cluster.view("a")["peers"] if entry["id"] == peer), {})


def test_non_loopback_address_requires_tls(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, "a")
    cluster.file.write_text(cluster.file.read_text().replace("127.0.0.1", "192.0.2.1"))
    result = cluster.run("a")
    assert result.returncode == 1
    assert "without `tls`" in result.stderr
    assert not (tmp_path / "data").exists()
    assert str(ROOT) not in result.stderr
