"""`quorate lock` against three real peers."""

import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.live.processes import ROOT, LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

WORKER_SCRIPT = str(ROOT / "tests/quorate/supervise/writer.py")
PRINT_FENCE_AND_TIME = "import os, time; print(os.environ['QUORATE_FENCE'], time.clock_gettime(time.CLOCK_BOOTTIME))"
TIMEOUT_S = 60.0


class Holders:
    def __init__(self, cluster: LiveCluster) -> None:
        self._endpoints = ",".join(f"127.0.0.1:{port}" for port in cluster.http_port.values())
        self._started: list[subprocess.Popen[str]] = []

    def start(self, *command: str) -> subprocess.Popen[str]:
        arguments = [
            sys.executable,
            "-m",
            "quorate.cli",
            "lock",
            "door",
            "--ttl",
            "3",
            "--endpoints",
            self._endpoints,
        ]
        holder = subprocess.Popen([*arguments, "--", *command], cwd=ROOT, stdout=subprocess.PIPE, text=True)
        self._started.append(holder)
        return holder

    def close(self) -> None:
        for holder in self._started:
            holder.kill()
            holder.communicate()


@pytest.fixture
def holders(shared: LiveCluster) -> Iterator[Holders]:
    holders = Holders(shared)
    yield holders
    holders.close()


def test_lock_command_returns_child_exit_code(holders: Holders) -> None:
    assert holders.start("sh", "-c", "exit 9").wait(TIMEOUT_S) == 9


def test_next_lock_holder_starts_only_after_command_of_killed_holder_has_stopped(
    holders: Holders, tmp_path: Path
) -> None:
    first = holders.start(sys.executable, "-S", WORKER_SCRIPT, str(tmp_path), "ignore-term", "daemon")
    eventually(lambda: len([*tmp_path.glob("*.stamp")]) == 2, TIMEOUT_S, "the first holder is working")
    second = holders.start(sys.executable, "-c", PRINT_FENCE_AND_TIME)
    first.kill()
    killed_at = time.clock_gettime(time.CLOCK_BOOTTIME)
    output, _ = second.communicate(timeout=TIMEOUT_S)
    fence, started = output.split()
    assert int(fence) > 0
    assert second.returncode == 0
    assert max(float(path.read_text()) for path in tmp_path.glob("*.stamp")) < float(started)
    assert float(started) > killed_at
