"""A release whose changed rule takes effect after it has joined is quarantined, and can be rolled back."""

import signal
import sqlite3
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

CHANGED_RULE = """
from msgspec.structs import replace
from quorate.node import settings
settings.BUILD += ".changed"
from quorate.consensus.fsm import dispatch
from quorate.consensus.protocol.commands import Submit

submit = dispatch.APPLY[Submit]

def submit_without_labels(store, command):
    return submit(store, replace(command, tasks=tuple(replace(task, labels={}) for task in command.tasks)))

dispatch.APPLY[Submit] = submit_without_labels
"""
REQUEST = {"handler": "builtin.noop", "key": "once", "labels": {"kept": "yes"}}


def stop(cluster: LiveCluster, peer: str) -> None:
    cluster.signal(peer, signal.SIGTERM)
    assert cluster.wait_for_exit(peer) == 0


def submit(cluster: LiveCluster, peer: str) -> Any:
    status, task = cluster.request(peer, "POST", "/v1/tasks", REQUEST)
    return task["id"] if status in (200, 201) else None


def read_quarantine(cluster: LiveCluster, peer: str) -> Any:
    status, view = cluster.request(peer, "GET", "/v1/cluster")
    return view["quarantined"] if status == 200 else None


@pytest.mark.parametrize("is_old_peer_down", [False, True])
def test_upgraded_majority_is_quarantined_until_it_is_rolled_back(tmp_path: Path, is_old_peer_down: bool) -> None:
    with LiveCluster(tmp_path).running() as cluster:
        for peer in "bc":
            stop(cluster, peer)
            cluster.start_patched(peer, CHANGED_RULE)
            cluster.wait_until_ready()
        if is_old_peer_down:
            stop(cluster, "a")
            task = eventually(partial(submit, cluster, "b"), 60.0, "b accepts the task")
            assert not cluster.wait_for_task("b", task).get("labels")
            cluster.start("a")
        task = eventually(partial(submit, cluster, "a"), 60.0, "a accepts the task")
        for peer in "bc":
            reason = eventually(partial(read_quarantine, cluster, peer), 60.0, f"{peer} is quarantined")
            assert "at log index" in reason
            assert ".changed) differs from that of peer a" in reason
            assert "state_diverged" in cluster.log(peer)

        reason = read_quarantine(cluster, "c")
        stop(cluster, "c")
        cluster.start_patched("c", CHANGED_RULE)
        assert eventually(partial(read_quarantine, cluster, "c"), 60.0, "c is still quarantined") == reason
        assert not cluster.is_ready("c")
        assert cluster.request("c", "GET", f"/v1/tasks/{task}?consistency=stale")[0] == 503
        assert reason in str(cluster.request("c", "GET", "/v1/health")[1])
        cluster.wait_until_ready("a")

        for peer in "bcb":
            stop(cluster, peer)
            cluster.start(peer)
            cluster.wait_until_ready(peer)
            assert cluster.wait_for_task(peer, task)["labels"] == REQUEST["labels"]
        assert "state_diverged" not in cluster.log("a")
        stop(cluster, "b")
        with closing(sqlite3.connect(tmp_path / "data/b/history.sqlite")) as history:
            assert history.execute("SELECT name, value FROM label").fetchall() == [("kept", "yes")]
