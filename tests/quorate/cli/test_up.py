"""Tests for `quorate up`."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from urllib.request import urlopen

import pytest

from quorate.cli.cluster.up import PeerSupervisor
from quorate.netsim.live.network.ports import free_ports
from quorate.node.config import load
from tests.polling import eventually

ROOT = Path(__file__).resolve().parents[3]


def write_cluster(directory: Path) -> Path:
    ports = free_ports(6)
    lines = ["cluster: together", "peers:"]
    for peer, raft, http in zip("abc", ports[:3], ports[3:], strict=True):
        lines += [f"  - id: {peer}", f"    raft: 127.0.0.1:{raft}", f"    http: 127.0.0.1:{http}", f"    data: {peer}"]
    file = directory / "cluster.yaml"
    file.write_text("\n".join(lines) + "\n")
    return file


def quorate(*args: str | Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "quorate.cli", *map(str, args)],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )


def children_of(process: int) -> set[int]:
    return set(map(int, Path(f"/proc/{process}/task/{process}/children").read_text().split()))


def runs(process: int) -> bool:
    try:
        os.kill(process, 0)
    except ProcessLookupError:
        return False
    return True


@pytest.mark.slow  # Starts three peer processes.
def test_up_runs_all_peers_until_ctrl_c(tmp_path: Path) -> None:
    file, log = write_cluster(tmp_path), tmp_path / "up.log"
    with log.open("wb") as out:
        process = subprocess.Popen(
            [sys.executable, "-m", "quorate.cli", "up", str(file)], cwd=ROOT, stdout=out, stderr=out
        )
    peers: set[int] = set()
    try:
        eventually(lambda: "Try in another terminal" in log.read_text(), within_s=60, what="the cluster is up")
        (dashboard,) = re.findall(r"Dashboard: (\S+)", log.read_text())
        with urlopen(dashboard, timeout=30) as page:
            assert page.headers.get_content_type() == "text/html"
        children = children_of(process.pid)
        peers = {pid for pid in children if b"\0peer\0" in Path(f"/proc/{pid}/cmdline").read_bytes()}
        assert len(peers) == 3
        result = quorate("--cluster", file, "submit", "builtin.echo", "hello=world", "--wait", "-o", "json")
        assert result.returncode == 0, result.stderr
        assert '"result":{"hello":"world"}' in result.stdout
        os.kill(min(peers), signal.SIGKILL)
        eventually(
            lambda: "was killed by signal 9; 2 still running" in log.read_text(),
            within_s=10,
            what="the killed peer is reported",
        )
        assert quorate("--cluster", file, "submit", "builtin.noop", "--wait").returncode == 0
        process.send_signal(signal.SIGINT)
        assert process.wait(30) == 0
        assert not any(map(runs, children))
    finally:
        process.kill()
        process.wait()
        for peer in filter(runs, peers):
            os.kill(peer, signal.SIGKILL)


def test_peer_with_startup_error_is_not_reported_as_running(tmp_path: Path) -> None:
    """A response from a peer's address does not prove that the peer started: another process may own the port."""
    file = write_cluster(tmp_path)
    supervisor = PeerSupervisor(file, load(file))
    for line, starting in (
        ("Error: peer a cannot start: in use", {"a", "b", "c"}),
        ("[info] started   peer=a", {"b", "c"}),
    ):
        with subprocess.Popen([sys.executable, "-c", f"print({line!r})"], stdout=subprocess.PIPE) as peer:
            supervisor._forward_output("a", peer, "red")
        assert supervisor._starting == starting


@pytest.mark.slow
def test_invalid_cluster_file_is_rejected(tmp_path: Path) -> None:
    file = tmp_path / "cluster.yaml"
    file.write_text("cluster: together\npeers: []\nworker: 3\n")
    for command in ("up", "doctor"):
        result = quorate(command, file)
        assert result.returncode == 1
        assert "worker" in result.stdout + result.stderr
        assert "Traceback" not in result.stderr
