"""Tests of limiting bandwidth and adding latency between Linux network namespaces with `tc`."""

import asyncio
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator

import pytest

from quorate.netsim.live.network.links import both_directions
from quorate.netsim.live.network.namespaces import NamespaceNetwork
from quorate.netsim.live.network.proxy import AddLatency, LimitBandwidth
from quorate.netsim.live.plan import FaultSkipped

pytestmark = pytest.mark.skipif(
    os.geteuid() != 0 or shutil.which("ip") is None or shutil.which("tc") is None, reason="needs root, `ip` and `tc`"
)

BYTES = 24_000
RATE = 16_000.0
LISTEN = """
import socket, sys
server = socket.create_server((sys.argv[1], 7101))
print("listening", flush=True)
while True:
    connection, _ = server.accept()
    while connection.recv(65536):
        pass
    connection.sendall(b"!")
    connection.close()
"""
SEND = f"""
import socket, sys
connection = socket.create_connection((sys.argv[1], 7101))
connection.sendall(bytes({BYTES}))
connection.shutdown(socket.SHUT_WR)
connection.recv(1)
"""


class ThreeNamespaces:
    """Linux network namespaces for peers `a`, `b` and `c`. A server in the namespace of `b` discards all its input."""

    def __init__(self) -> None:
        self.net = NamespaceNetwork(("a", "b", "c"))
        asyncio.run(self.net.open())
        self._host = self.net.http("b").rpartition(":")[0]
        listen = [*self.net.command_prefix("b"), sys.executable, "-c", LISTEN, self._host]
        self.listener = subprocess.Popen(listen, stdout=subprocess.PIPE)
        assert self.listener.stdout is not None
        assert self.listener.stdout.readline() == b"listening\n"

    def measure_send_s(self) -> float:
        """Return the seconds that peer `a` takes to send the payload to peer `b`, including interpreter startup."""
        started_at = time.monotonic()
        subprocess.run([*self.net.command_prefix("a"), sys.executable, "-c", SEND, self._host], check=True, timeout=30)
        return time.monotonic() - started_at


@pytest.fixture
def three() -> Iterator[ThreeNamespaces]:
    namespaces = ThreeNamespaces()
    try:
        yield namespaces
    finally:
        namespaces.listener.kill()
        namespaces.listener.communicate()
        namespaces.net.remove()


@pytest.mark.slow
def test_bandwidth_limit_applies_until_removed(three: ThreeNamespaces) -> None:
    min_s = 0.7 * BYTES / RATE
    applied = asyncio.run(three.net.links.add_rule([("a", "b"), ("a", "c")], LimitBandwidth(RATE)))
    assert three.measure_send_s() > min_s
    asyncio.run(three.net.links.remove_rules(applied))
    asyncio.run(
        three.net.links.remove_rules(applied)
    )  # Removal is repeated when a run is cancelled halfway through it.
    assert min(three.measure_send_s() for _ in range(5)) < min_s


def test_latency_is_injected_only_if_the_kernel_supports_netem(three: ThreeNamespaces) -> None:
    pairs = both_directions("a", "b")
    if not has_netem(three.net):
        with pytest.raises(FaultSkipped, match="netem delay 300ms"):
            asyncio.run(three.net.links.add_rule(pairs, AddLatency(0.3)))
        assert min(three.measure_send_s() for _ in range(5)) < 0.6
        return
    applied = asyncio.run(three.net.links.add_rule(pairs, AddLatency(0.3)))
    assert three.measure_send_s() > 0.6
    asyncio.run(three.net.links.remove_rules(applied))


def has_netem(network: NamespaceNetwork) -> bool:
    command = [*network.command_prefix("c"), "tc", "qdisc", "add", "dev", "lo", "root", "netem"]
    return subprocess.run(command, capture_output=True, check=False).returncode == 0
