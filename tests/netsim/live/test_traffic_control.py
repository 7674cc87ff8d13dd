"""Ways between real network namespaces are slowed one by one, or it is said why not."""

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
    """Peers a, b and c; b listens, and takes all it is sent."""

    def __init__(self) -> None:
        self.net = NamespaceNetwork(("a", "b", "c"))
        asyncio.run(self.net.open())
        self._host = self.net.http("b").rpartition(":")[0]
        listen = [*self.net.command_prefix("b"), sys.executable, "-c", LISTEN, self._host]
        self.listener = subprocess.Popen(listen, stdout=subprocess.PIPE)
        assert self.listener.stdout is not None
        assert self.listener.stdout.readline() == b"listening\n"

    def measure_send_s(self) -> float:
        """What a needs to send b something, an interpreter's start included."""
        began = time.monotonic()
        subprocess.run([*self.net.command_prefix("a"), sys.executable, "-c", SEND, self._host], check=True, timeout=30)
        return time.monotonic() - began


@pytest.fixture
def three() -> Iterator[ThreeNamespaces]:
    made = ThreeNamespaces()
    try:
        yield made
    finally:
        made.listener.kill()
        made.listener.communicate()
        made.net.remove()


def test_little_passes_while_a_way_is_narrow_and_all_of_it_afterwards(three: ThreeNamespaces) -> None:
    least_s = 0.7 * BYTES / RATE
    laid = asyncio.run(three.net.links.add_rule([("a", "b"), ("a", "c")], LimitBandwidth(RATE)))
    assert three.measure_send_s() > least_s
    asyncio.run(three.net.links.remove_rules(laid))
    asyncio.run(three.net.links.remove_rules(laid))  # as a run does that ends while it lifts
    assert min(three.measure_send_s() for _ in range(5)) < least_s


def test_what_is_late_arrives_late_or_the_kernel_is_named_that_cannot(three: ThreeNamespaces) -> None:
    """Many kernels are built without `netem`. Then nothing is half done, and the fault is left out."""
    ways = both_directions("a", "b")
    if not has_netem(three.net):
        with pytest.raises(FaultSkipped, match="netem delay 300ms"):
            asyncio.run(three.net.links.add_rule(ways, AddLatency(0.3)))
        assert min(three.measure_send_s() for _ in range(5)) < 0.6
        return
    laid = asyncio.run(three.net.links.add_rule(ways, AddLatency(0.3)))
    assert three.measure_send_s() > 0.6
    asyncio.run(three.net.links.remove_rules(laid))


def has_netem(net: NamespaceNetwork) -> bool:
    tried = [*net.command_prefix("c"), "tc", "qdisc", "add", "dev", "lo", "root", "netem"]
    return subprocess.run(tried, capture_output=True, check=False).returncode == 0
