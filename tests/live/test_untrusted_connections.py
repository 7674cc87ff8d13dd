"""Whoever has not shown who he is costs the healthy ones nothing, on either port."""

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

HALF_OPEN = 2_000
ADDRESSES = 25
"""Strangers come from many places, each with fewer connections than one address may have."""

GARBAGE = {
    "an HTTP request": b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
    "a pickle": b"\x80\x04\x95" + bytes(64),
    "noise": b"\xff" * 4096,
    "a hello of 64 KiB": b"QUORATE\x01\xff\xff" + bytes(100),
    "a hello that is none": b"QUORATE\x01\x00\x04\xc1\xc1\xc1\xc1",
}


def hello(cluster: str = "live", peer: str = "b", version: int = 1) -> bytes:
    return encode_hello(Hello(version, cluster, "", peer, "0" * 32, 1, {}, 0, levels=(OLDEST, NEWEST)))


INVALID_HELLOS = {
    "a peer of another cluster": hello(cluster="other"),
    "somebody who calls himself as I do": hello(peer="a"),
    "another version": hello(version=99),
}


def is_closed_silently(cluster: LiveCluster, sent: bytes) -> bool:
    """At once: well before the deadline of those who say nothing."""
    with socket.create_connection(("127.0.0.1", cluster.raft_port["a"]), timeout=4) as stranger:
        stranger.sendall(sent)
        try:
            return stranger.recv(4096) == b""
        except ConnectionResetError:
            return True


@pytest.mark.parametrize("what", [*GARBAGE, *INVALID_HELLOS])
def test_a_stranger_on_the_raft_port_is_shown_out_at_once(shared: LiveCluster, what: str) -> None:
    """And told nothing, not even who we are; the leader and the log are as they were."""
    before = shared.view("a")
    assert is_closed_silently(shared, {**GARBAGE, **INVALID_HELLOS}[what])
    after = shared.view("a")
    assert (after["leader"], after["term"]) == (before["leader"], before["term"])
    assert after["partitions"] == []


def test_a_peer_that_is_no_member_hears_just_that_and_is_shown_out(shared: LiveCluster) -> None:
    """It knows the cluster by name, and its operator wants to know what is missing."""
    with socket.create_connection(("127.0.0.1", shared.raft_port["a"]), timeout=4) as stranger:
        stranger.sendall(hello(peer="z"))
        assert b"'z' is not a member of this cluster" in stranger.recv(4096)
        assert stranger.recv(4096) == b""


def test_each_kind_of_stranger_is_logged_once(shared: LiveCluster) -> None:
    """However often it comes."""
    for _ in range(20):
        assert is_closed_silently(shared, INVALID_HELLOS["a peer of another cluster"])
    eventually(lambda: shared.log("a").count("wrong_cluster") == 1, 5.0, "one line in the log")


def test_who_says_nothing_on_the_raft_port_is_closed_in_time(shared: LiveCluster) -> None:
    began = time.monotonic()
    with socket.create_connection(("127.0.0.1", shared.raft_port["a"]), timeout=15) as stranger:
        stranger.sendall(b"QUORATE")
        assert stranger.recv(100) == b""
    assert 2.0 < time.monotonic() - began < 10.0


@contextmanager
def raised_open_file_limit() -> Iterator[None]:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = 2 * HALF_OPEN + 500
    if hard != resource.RLIM_INFINITY and hard < wanted:
        pytest.skip(f"{hard} open files at most are allowed here, this needs {wanted}")
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, wanted), hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


class ConnectionFlood:
    """Connections that are opened and then only held; who is shown out comes back."""

    def __init__(self, *ports: int) -> None:
        self._open = selectors.DefaultSelector()
        self._to_open = [(port, number) for number in range(HALF_OPEN) for port in ports]
        self.opened = 0

    def run(self, for_s: float) -> None:
        """Some hundred at a time, so that this process stays no bottleneck of its own."""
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
    """A client that keeps its connection and asks for one task after the other."""

    def __init__(self, cluster: LiveCluster) -> None:
        self._connection = http.client.HTTPConnection("127.0.0.1", cluster.http_port["a"], timeout=15)

    def time_submission(self) -> float:
        """How long one took (s)."""
        began = time.monotonic()
        body = b'{"handler": "builtin.noop"}'
        self._connection.request("POST", "/v1/tasks", body, {"Content-Type": "application/json"})
        answer = self._connection.getresponse()
        answer.read()
        assert answer.status == 201
        return time.monotonic() - began

    def close(self) -> None:
        self._connection.close()


@pytest.mark.timeout(180)
def test_two_thousand_half_open_connections_on_both_ports_cost_the_healthy_nothing(shared: LiveCluster) -> None:
    """They come, are shown out and come back for some seconds; a client at work, and a newcomer, see no refusal, no
    slow answer, and the cluster keeps its leader."""
    healthy = HealthyClient(shared)
    before = sorted(healthy.time_submission() for _ in range(100))
    term = shared.view("a")["term"]
    with raised_open_file_limit(), ExitStack() as stack:
        crowd = ConnectionFlood(shared.http_port["a"], shared.raft_port["a"])
        stack.callback(crowd.close)
        crowd.run(for_s=2.0)
        during = []
        for _ in range(100):
            crowd.run(for_s=0.03)
            during.append(healthy.time_submission())
        assert crowd.opened > HALF_OPEN
        assert shared.request("a", "GET", "/v1/tasks?limit=1")[0] == 200  # a newcomer
    healthy.close()
    during.sort()
    assert during[50] < 5 * before[50] + 0.05
    assert during[98] < 10 * before[98] + 0.25
    assert shared.view("a")["term"] == term
    assert shared.view("a")["partitions"] == []
