"""A local three-member etcd cluster for comparison benchmarks. It requires `etcd` on the PATH."""

import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from bench.cluster import wait_until
from bench.http_client import JsonClient
from quorate.netsim.live.network.ports import free_ports

READY_TIMEOUT_S = 30.0


def is_installed() -> bool:
    return shutil.which("etcd") is not None


@contextmanager
def etcd(parent: Path) -> Iterator[int]:
    """Start etcd with default settings and yield one member's client port once it accepts writes."""
    directory = Path(tempfile.mkdtemp(prefix="etcd-bench-", dir=parent))
    ports = free_ports(6)
    clients, peers = ports[:3], ports[3:]
    cluster = ",".join(f"m{n}=http://127.0.0.1:{port}" for n, port in enumerate(peers))
    members = [
        subprocess.Popen(
            [
                "etcd",
                f"--name=m{n}",
                f"--data-dir={directory / str(n)}",
                f"--listen-client-urls=http://127.0.0.1:{clients[n]}",
                f"--advertise-client-urls=http://127.0.0.1:{clients[n]}",
                f"--listen-peer-urls=http://127.0.0.1:{peers[n]}",
                f"--initial-advertise-peer-urls=http://127.0.0.1:{peers[n]}",
                f"--initial-cluster={cluster}",
            ],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        for n in range(3)
    ]
    try:
        wait_until(lambda: _accepts_writes(clients[0]), READY_TIMEOUT_S, "etcd has a leader")
        yield clients[0]
    finally:
        for member in members:
            member.kill()
            member.wait()
        shutil.rmtree(directory)


def _accepts_writes(port: int) -> bool:
    try:
        return "error" not in JsonClient(port).request("POST", "/v3/kv/put", {"key": "aw==", "value": "dg=="})
    except OSError:
        return False
