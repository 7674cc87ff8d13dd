"""Membership and address changes on a real cluster, made through the command line."""

import os
import re
import subprocess
import sys
from typing import Any

import pytest

from quorate.netsim.live.network.ports import free_ports
from tests.live.processes import ROOT, START_TIMEOUT_S, LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow


def run_cli(cluster: LiveCluster, via: str, *arguments: str) -> str:
    """Run a `quorate` command against one peer and return its output."""
    env = {**os.environ, "PYTHONPATH": str(ROOT), "QUORATE_ENDPOINTS": cluster.url(via), "QUORATE_TIMEOUT": "30"}
    result = subprocess.run(
        [sys.executable, "-m", "quorate.cli", *arguments],
        capture_output=True,
        text=True,
        timeout=90,
        env=env,
        check=False,
    )
    assert result.returncode == 0, result.stderr
    return result.stdout


def join(cluster: LiveCluster, peer: str) -> None:
    """Start a new peer with its own cluster file, leaving the existing file unchanged."""
    original, file = cluster.file.read_bytes(), cluster.file
    cluster.raft_port[peer], cluster.http_port[peer] = free_ports(2)
    cluster.ids = (*cluster.ids, peer)
    cluster.file = cluster.directory / f"{peer}.yaml"
    cluster.write_file("")
    cluster.start(peer)
    cluster.file = file
    assert file.read_bytes() == original


def roles(cluster: LiveCluster, via: str) -> dict[str, Any]:
    status, view = cluster.request(via, "GET", "/v1/cluster")
    return {member["id"]: member["role"] for member in view["peers"]} if status == 200 else {}


def test_cluster_survives_peer_replacement_and_address_change(cluster: LiveCluster) -> None:
    first = cluster.submit("a", "builtin.echo", args={"n": 1})
    join(cluster, "d")
    eventually(
        lambda: b"member add d" in (cluster.request("d", "GET", "/readyz")[1] or b""),
        START_TIMEOUT_S,
        "d waits to be added",
    )
    assert re.search("'d' is not a member of this cluster", cluster.log("d")), "the rejection reason must be logged"

    follower = next(peer for peer in "abc" if peer != cluster.leader())
    assert "learner" in run_cli(cluster, follower, "member", "add", "d")
    eventually(lambda: roles(cluster, "a").get("d") == "voter", START_TIMEOUT_S, "d is a voter")
    cluster.wait_until_ready("d")
    assert cluster.wait_for_task("d", first)["result"] == {"n": 1}

    old = cluster.leader()
    assert old is not None
    remaining = [peer for peer in cluster.ids if peer != old]
    run_cli(cluster, remaining[0], "member", "remove", old)
    eventually(
        lambda: b"removed from this cluster" in (cluster.request(old, "GET", "/readyz")[1] or b""),
        30.0,
        "the removed peer is not ready",
    )
    eventually(lambda: f"{old!r} was removed from this cluster" in cluster.log(old), 30.0, "the removal is logged")
    cluster.kill(old)
    cluster.wait_until_ready(*remaining)
    assert set(roles(cluster, remaining[0])) == set(remaining)
    second = cluster.submit("d", "builtin.echo", args={"n": 2})
    cluster.wait_for_task(remaining[0], second)

    cluster.kill(*remaining)
    cluster.ids = tuple(remaining)
    for peer in remaining:
        cluster.raft_port[peer], cluster.http_port[peer] = free_ports(2)
    cluster.write_file("")
    cluster.start()
    cluster.wait_until_ready()
    for task in (first, second):
        assert cluster.wait_for_task("d", task)["state"] == "succeeded"
    third = cluster.submit("d", "builtin.echo", args={"n": 3})
    cluster.wait_for_task(remaining[0], third)
