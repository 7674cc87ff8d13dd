"""Misbehaving and missing handlers on real peers."""

import os
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

HANDLERS = """
import os, subprocess, time
import quorate

@quorate.task("mine.stuck")
def stuck(): time.sleep(20)

@quorate.task("mine.hog", isolation="process")
def hog(pidfile):
    with open(pidfile, "w") as file: file.write(str(os.getpid()))
    while True: pass

@quorate.task("mine.dies", isolation="process")
def dies(): os._exit(3)

@quorate.task("mine.staged")
def staged(big):
    quorate.current().submit("builtin.echo", text="x" * big)

if "ONLY_HERE" in os.environ:
    @quorate.task("mine.special")
    def special(): return os.environ["ONLY_HERE"]
"""


@pytest.fixture(scope="module")
def peers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    """Start a cluster in which only peer b has the handler `mine.special`."""
    directory = tmp_path_factory.mktemp("handlers")
    (directory / "mine.py").write_text(HANDLERS)
    cluster = LiveCluster(directory, more="modules: [mine]\nlimits: {args_bytes: 10000}\ntimeouts: {shutdown_s: 3}\n")
    cluster.start("a", "c")
    cluster.start("b", env={"ONLY_HERE": "b"})
    try:
        cluster.wait_until_ready()
        yield cluster
    finally:
        cluster.stop()


def test_attempt_times_out_even_if_handler_keeps_running(peers: LiveCluster) -> None:
    started = time.monotonic()
    info = peers.wait_for_task("a", peers.submit("a", "mine.stuck", timeout=1))
    assert time.monotonic() - started < 15.0
    assert (info["state"], info["error"]["type"]) == ("failed", "TimeoutError")
    assert peers.wait_for_task("a", peers.submit("a", "builtin.noop"))["state"] == "succeeded"


def test_isolated_handler_is_killed_on_timeout(peers: LiveCluster, tmp_path: Path) -> None:
    pidfile = tmp_path / "pid"
    info = peers.wait_for_task("a", peers.submit("a", "mine.hog", timeout=5, args={"pidfile": str(pidfile)}))
    assert (info["state"], info["error"]["type"]) == ("failed", "TimeoutError")
    pid = int(pidfile.read_text())
    eventually(lambda: not alive(pid), 10.0, "the process is gone")


def alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
        return "zombie" not in Path(f"/proc/{pid}/status").read_text()
    except (ProcessLookupError, FileNotFoundError):  # The process may be reaped between the two calls.
        return False


def test_task_fails_when_the_process_running_its_handler_exits(peers: LiveCluster) -> None:
    info = peers.wait_for_task("a", peers.submit("a", "mine.dies"))
    assert info["state"] == "failed"
    assert "exit code 3" in info["error"]["message"]


def test_task_submitted_by_handler_respects_configured_argument_size_limit(peers: LiveCluster) -> None:
    info = peers.wait_for_task("a", peers.submit("a", "mine.staged", args={"big": 9_000}))
    assert info["state"] == "succeeded", info
    info = peers.wait_for_task("a", peers.submit("a", "mine.staged", args={"big": 11_000}))
    assert (info["state"], info["error"]["type"]) == ("failed", "InvalidEffectError")
    assert "10,000" in info["error"]["message"]


def test_task_waits_for_the_only_peer_with_its_handler(peers: LiveCluster) -> None:
    info = peers.wait_for_task("a", peers.submit("a", "mine.special"))
    assert (info["peer"], info["result"]) == ("b", "b")
    peers.signal("b", signal.SIGTERM)
    assert peers.wait_for_exit("b") == 0
    eventually(lambda: not member(peers, "b")["session"], 20.0, "b has closed its session")
    task = peers.submit("a", "mine.special")
    info = peers.task("c", task)
    assert (info["state"], info["reason"]) == ("ready", "no_suitable_peer")
    status, explanation = peers.request("c", "GET", f"/v1/tasks/{task}/why")
    assert status == 200
    assert "mine.special" in explanation["explanation"]
    peers.start("b", env={"ONLY_HERE": "again"})
    info = peers.wait_for_task("c", task, within_s=60.0)
    assert (info["peer"], info["result"]) == ("b", "again")
    peers.wait_until_ready("b")


def member(cluster: LiveCluster, peer: str) -> dict[str, object]:
    info: dict[str, object] = next(entry for entry in cluster.view("a")["peers"] if entry["id"] == peer)
    return info


def test_graceful_shutdown_requeues_unfinished_tasks(peers: LiveCluster) -> None:
    tasks = [peers.submit("a", "builtin.sleep", args={"seconds": 6}) for _ in range(6)]
    eventually(lambda: any(peers.task("b", task)["peer"] == "a" for task in tasks), 20.0, "peer a runs a task")
    peers.signal("a", signal.SIGTERM)
    started = time.monotonic()
    assert peers.wait_for_exit("a") == 0, peers.log("a")
    assert time.monotonic() - started < 8.0
    requeued = [info for info in (peers.task("b", task) for task in tasks) if info["attempt"] > 1 or not info["peer"]]
    assert requeued
    for info in peers.wait_for_tasks("b", tasks).values():
        assert info["state"] == "succeeded"
        assert info["peer"] in ("b", "c")
    peers.start("a")
    peers.wait_until_ready("a")
