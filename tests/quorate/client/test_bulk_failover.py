"""Tests a bulk action on three real peers while the leader is killed."""

import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from quorate.client.sync import Client
from quorate.scheduling.model.task import State
from tests.polling import eventually
from tests.quorate.cli.test_up import ROOT, children_of, runs, write_cluster

TASKS = 10_000


def process_of(peer: str, processes: set[int]) -> int:
    """Return the PID of a peer."""
    for process in processes:
        argv = Path(f"/proc/{process}/cmdline").read_bytes().decode().split("\0")
        if peer in argv:
            return process
    raise AssertionError(f"no process of {peer} among {processes}")


@pytest.mark.slow  # three real peers, and an election
def test_bulk_cancel_applies_once_per_task_despite_leader_crash(tmp_path: Path) -> None:
    file, log = write_cluster(tmp_path), tmp_path / "up.log"
    with log.open("wb") as out:
        process = subprocess.Popen(
            [sys.executable, "-m", "quorate.cli", "up", str(file)], cwd=ROOT, stdout=out, stderr=out
        )
    peers: set[int] = set()
    try:
        eventually(lambda: "Try in another terminal" in log.read_text(), within_s=60, what="the cluster is up")
        peers = children_of(process.pid)
        addresses = [line.split()[-1] for line in file.read_text().splitlines() if " http: " in line]
        with Client(addresses) as setup:
            setup.submit_many({"handler": "builtin.noop", "held": True, "queue": "q"} for _ in range(TASKS))
            leader = setup.cluster().leader
        assert leader is not None
        victim = process_of(leader, peers)
        others = [address for peer, address in zip("abc", addresses, strict=True) if peer != leader]
        with Client(others, timeout=30) as client, ThreadPoolExecutor(1) as pool:
            report = pool.submit(client.bulk.cancel, "enough", queue="q")
            with Client(others) as watcher:
                eventually(lambda: next(watcher.tasks(state=State.CANCELLED, consistency="stale"), None), within_s=20)
            assert not report.done(), "it was over before anything could go wrong"
            os.kill(victim, signal.SIGKILL)
            result = report.result(90)
            assert (result.matched, result.done, result.refused, result.unknown) == (TASKS, TASKS, 0, 0), result
            assert not list(client.tasks(state=State.HELD))
            cancelled = list(client.tasks(state=State.CANCELLED))
            assert len(cancelled) == TASKS
            for task in cancelled[:: TASKS // 50]:
                assert [event.kind for event in client.diagnostics.timeline(task.id)] == ["submitted", "cancelled"]
            purged = client.bulk.purge(queue="q", state=State.CANCELLED)
            assert (purged.done, purged.refused) == (TASKS, 0)
            assert not list(client.tasks(queue="q"))
    finally:
        process.kill()
        process.wait()
        for peer in filter(runs, peers):
            os.kill(peer, signal.SIGKILL)
