"""A member with a valid certificate cannot stop real peers, or prevent their restart, with forged frames."""

import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec import msgpack

from quorate.consensus.protocol.levels import NEWEST, OLDEST
from quorate.consensus.protocol.messages import AppendEntries, Hello
from quorate.node.transport.frames import encode_frame
from quorate.node.transport.handshake import MAGIC, encode_hello
from tests.live.test_tls import TLS, TlsCluster, quorate
from tests.polling import eventually

pytestmark = pytest.mark.slow

TERMS = (2**64 - 1, 2**63 - 1, 2**48, 10**12)


@pytest.fixture
def secured(tmp_path: Path) -> Iterator[TlsCluster]:
    cluster = TlsCluster(tmp_path, more=TLS)
    result = quorate(cluster, "certs", "create", str(cluster.file))
    assert result.returncode == 0, result.stderr
    with cluster.running():
        yield cluster


def send_terms_as_c(cluster: TlsCluster, target: str) -> None:
    tls = cluster.context("c")
    tls.check_hostname = False
    chunks = [encode_frame(msgpack.encode(AppendEntries(term, 1, 0, 0, 0, 0, [])), 4096) for term in TERMS]
    with (
        socket.create_connection(("127.0.0.1", cluster.raft_port[target]), timeout=10) as plain,
        tls.wrap_socket(plain) as connection,
    ):
        connection.sendall(encode_hello(Hello(1, "live", "", "c", "0" * 32, 1, {}, 0, levels=(OLDEST, NEWEST))))
        assert connection.recv(4096).startswith(MAGIC)
        connection.sendall(b"".join(chunks))
        counter = f"quorate_rejected_frames_total {len(TERMS)}.0".encode()
        eventually(lambda: is_counted(cluster, target, counter), 15.0, "the frames are counted")


def is_counted(cluster: TlsCluster, peer: str, counter: bytes) -> bool:
    assert [cluster.processes[each].poll() for each in "ab"] == [None, None], cluster.log("a") + cluster.log("b")
    return counter in (cluster.request(peer, "GET", "/metrics")[1] or b"")


def test_implausible_terms_are_rejected_and_peers_restart(secured: TlsCluster) -> None:
    secured.kill("c")
    for peer in "ab":
        send_terms_as_c(secured, peer)
        assert secured.log(peer).count("invalid_message") == 1
    secured.kill("a", "b")
    secured.start()
    secured.wait_until_ready()
    assert secured.wait_for_task("c", secured.submit("a", "builtin.noop"))["state"] == "succeeded"
    assert max(secured.view(peer)["term"] for peer in "abc") < 1_000
