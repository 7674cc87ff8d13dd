"""Peers and handlers keep running when a standard stream is closed, or when its reader stalls or goes away."""

import os
import re
import signal
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from quorate.platforms.launcher import QUORATE_COMMAND
from tests.live.processes import START_TIMEOUT_S, LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

LINES = 20_000
"""The handler's subprocess writes this many lines of 1 kB, which is more than a peer buffers."""
HANDLERS = f"""
import logging, subprocess, quorate

@quorate.task("noisy.write", timeout=20)
def write():
    subprocess.run(["seq", "-f", "row %01000g", "{LINES}"], check=True)
    print("printed", "x" * 100_000)
    logging.warning("logged")
"""


@pytest.fixture
def peer(tmp_path: Path) -> Iterator[LiveCluster]:
    (tmp_path / "noisy.py").write_text(HANDLERS)
    cluster = LiveCluster(tmp_path, "a", "modules: [noisy]\n")
    yield cluster
    cluster.stop()


def start(peer: LiveCluster, command: list[str]) -> "subprocess.Popen[bytes]":
    """Start a command whose output goes to a pipe that nobody reads yet."""
    process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, env=peer.environment({}))
    peer.processes["a"] = process
    eventually(lambda: peer.is_ready("a") or process.poll() is not None, START_TIMEOUT_S)
    return process


def run_noisy_task(peer: LiveCluster) -> None:
    assert peer.wait_for_task("a", peer.submit("a", "noisy.write", retry={"max": 0}))["state"] == "succeeded"


def dropped_lines(peer: LiveCluster) -> float:
    metrics = peer.request("a", "GET", "/metrics")[1]
    return float(re.findall(rb"(?m)^quorate_log_lines_dropped_total (\S+)", metrics)[0])


def command_of(peer: LiveCluster, name: str) -> list[str]:
    return peer.command("a") if name == "peer" else [*QUORATE_COMMAND, "up", str(peer.file)]


@pytest.mark.parametrize("name", ["peer", "up"])
@pytest.mark.parametrize("reader", ["stalled", "gone"])
def test_failed_reader_blocks_neither_handlers_nor_shutdown(peer: LiveCluster, name: str, reader: str) -> None:
    process = start(peer, command_of(peer, name))
    assert process.stdout is not None
    with process.stdout:
        if reader == "gone":
            process.stdout.close()
        run_noisy_task(peer)
        assert name == "up" or dropped_lines(peer) > 0
        process.send_signal(signal.SIGTERM)
        assert process.wait(20) == 0


def test_reader_that_resumes_learns_how_many_lines_were_dropped(peer: LiveCluster) -> None:
    process = start(peer, peer.command("a"))
    run_noisy_task(peer)
    assert process.stdout is not None
    with process.stdout:
        lines = []
        while b"log_lines_dropped" not in (line := process.stdout.readline()):
            assert line
            lines.append(line)
        assert f"count={dropped_lines(peer):.0f} ".encode() in line
    rows = [line for line in lines if line.startswith(b"row ")]
    assert len(rows) + dropped_lines(peer) >= LINES > len(rows)
    assert {len(row) for row in rows} == {1005}


@pytest.mark.parametrize("name", ["peer", "up"])
def test_healthy_reader_loses_nothing(peer: LiveCluster, name: str) -> None:
    process = start(peer, command_of(peer, name))
    with ThreadPoolExecutor(1) as threads:
        reading = threads.submit(process.communicate)
        try:
            run_noisy_task(peer)
        finally:
            process.send_signal(signal.SIGTERM)
        output = reading.result()[0]
    assert [int(number) for number in re.findall(rb"row (\d+)\n", output)] == list(range(1, LINES + 1))
    assert all(text in output for text in (b"printed", b"logged", b"] stopped"))


def test_closed_streams_are_opened_on_the_null_device(peer: LiveCluster) -> None:
    with start(peer, ["sh", "-c", 'exec "$@" <&- >&- 2>&-', "sh", *peer.command("a")]) as process:
        try:
            run_noisy_task(peer)
            assert {os.readlink(f"/proc/{process.pid}/fd/{number}") for number in range(3)} == {os.devnull}
        finally:
            process.kill()
