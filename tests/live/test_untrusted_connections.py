"""Unauthenticated connections to the HTTP port or the Raft port do not affect healthy peers and clients."""

import http.client
import resource
import selectors
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest

from quorate.consensus.protocol.levels import NEWEST, OLDEST
from quorate.consensus.protocol.messages import Hello
from quorate.node.transport.handshake import encode_hello
from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

HALF_OPEN = 2_000
ADDRESSES = 25
"""The number of source IP addresses in the connection flood, chosen so that none reaches the per-address limit."""

GARBAGE = {
    "an HTTP request": b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
    "a pickle": b"\x80\x04\x95" + bytes(64),
    "noise": b"\xff" * 4096,
    "a hello of 64 KiB": b"QUORATE\x01\xff\xff" + bytes(100),
    "a malformed hello": b"QUORATE\x01\x00\x04\xc1\xc1\xc1\xc1",
}


def hello(cluster: str = "live", peer: str = "b", version: int = 1) -> bytes:
    return encode_hello(Hello(version, cluster, "", peer, "0" * 32, 1, {}, 0, levels=(OLDEST, NEWEST)))


INVALID_HELLOS = {
    "a peer of another cluster": hello(cluster="other"),
    "the receiver's own ID": hello(peer="a"),
    "another version": hello(version=99),
}


def is_closed_silently(cluster: LiveCluster, sent: bytes) -> bool:
    """Return whether the peer closes the connection without replying, before the handshake timeout."""
    with socket.create_connection(("127.0.0.1", cluster.raft_port["a"]), timeout=4) as connection:
        connection.sendall(sent)
        try:
            return connection.recv(4096) == b""
        except ConnectionResetError:
            return True


@pytest.mark.parametrize("what", [*GARBAGE, *INVALID_HELLOS])
def test_raft_port_closes_invalid_handshake_without_reply(shared: LiveCluster, what: str) -> None:
    before = shared.view("a")
    assert is_closed_silently(shared, {**GARBAGE, **INVALID_HELLOS}[what])
    after = shared.view("a")
    assert (after["leader"], after["term"]) == (before["leader"], before["term"])
    assert after["unreachable"] == []


def test_non_member_receives_rejection_reason(shared: LiveCluster) -> None:
    with socket.create_connection(("127.0.0.1", shared.raft_port["a"]), timeout=4) as connection:
        connection.sendall(hello(peer="z"))
        assert b"'z' is not a member of this cluster" in connection.recv(4096)
        assert connection.recv(4096) == b""


def test_repeated_rejection_is_logged_once(shared: LiveCluster) -> None:
    for _ in range(20):
        assert is_closed_silently(shared, INVALID_HELLOS["a peer of another cluster"])
    eventually(lambda: shared.log("a").count("wrong_cluster") == 1, 5.0, "one line in the log")


def test_incomplete_handshake_times_out(shared: LiveCluster) -> None:
    started = time.monotonic()
    with socket.create_connection(("127.0.0.1", shared.raft_port["a"]), timeout=15) as connection:
        connection.sendall(b"QUORATE")
        assert connection.recv(100) == b""
    assert 2.0 < time.monotonic() - started < 10.0


@contextmanager
def raised_open_file_limit() -> Iterator[None]:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    needed = 2 * HALF_OPEN + 500
    if hard != resource.RLIM_INFINITY and hard < needed:
        pytest.skip(f"{hard} open files at most are allowed here, this needs {needed}")
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, needed), hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


class ConnectionFlood:
    """Opens idle connections and reopens each one that the server closes."""

    def __init__(self, *ports: int) -> None:
        self._open = selectors.DefaultSelector()
        self._to_open = [(port, number) for number in range(HALF_OPEN) for port in ports]
        self.opened = 0

    def run(self, for_s: float) -> None:
        """Open connections for `for_s` seconds, in small batches so that the test process is not the bottleneck."""
        until = time.monotonic() + for_s
        while time.monotonic() < until:
            for _ in range(min(20, len(self._to_open))):
                self._connect(*self._to_open.pop())
            for key, _ in self._open.select(timeout=0.001):
                self._disconnect(key)

    def _connect(self, port: int, number: int) -> None:
        client = socket.socket()
        client.setblocking(False)
        client.bind((f"127.0.1.{1 + number % ADDRESSES}", 0))
        client.connect_ex(("127.0.0.1", port))
        self.opened += 1
        self._open.register(client, selectors.EVENT_READ, (port, number))

    def _disconnect(self, key: selectors.SelectorKey) -> None:
        client = key.fileobj
        assert isinstance(client, socket.socket)
        self._open.unregister(client)
        client.close()
        self._to_open.append(key.data)

    @property
    def open_count(self) -> int:
        return len(self._open.get_map())

    def close(self) -> None:
        for key in list(self._open.get_map().values()):
            self._disconnect(key)
        self._open.close()


class HealthyClient:
    """A client that submits tasks sequentially on one keep-alive connection."""

    def __init__(self, cluster: LiveCluster) -> None:
        self._connection = http.client.HTTPConnection("127.0.0.1", cluster.http_port["a"], timeout=15)

    def time_submission(self) -> float:
        """Submit a task and return the latency in seconds."""
        started = time.monotonic()
        body = b'{"handler": "builtin.noop"}'
        self._connection.request("POST", "/v1/tasks", body, {"Content-Type": "application/json"})
        response = self._connection.getresponse()
        response.read()
        assert response.status == 201
        return time.monotonic() - started

    def close(self) -> None:
        self._connection.close()


@pytest.mark.timeout(180)
def test_connection_flood_does_not_affect_clients_or_leadership(shared: LiveCluster) -> None:
    healthy = HealthyClient(shared)
    before = sorted(healthy.time_submission() for _ in range(100))
    term = shared.view("a")["term"]
    with raised_open_file_limit(), ExitStack() as stack:
        flood = ConnectionFlood(shared.http_port["a"], shared.raft_port["a"])
        stack.callback(flood.close)
        flood.run(for_s=2.0)
        during = []
        for _ in range(100):
            flood.run(for_s=0.03)
            during.append(healthy.time_submission())
        assert flood.opened > HALF_OPEN
        assert shared.request("a", "GET", "/v1/tasks?limit=1")[0] == 200  # Uses a new connection.
    healthy.close()
    during.sort()
    assert during[50] < 5 * before[50] + 0.05
    assert during[98] < 10 * before[98] + 0.25
    assert shared.view("a")["term"] == term
    assert shared.view("a")["unreachable"] == []
