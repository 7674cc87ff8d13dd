"""Real peers whose data directories are reverted to a copy, or cloned."""

import shutil
import signal
from pathlib import Path

import pytest

from quorate.cli.app import main
from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow


def copy_while_paused(cluster: LiveCluster, peer: str, target: Path) -> None:
    cluster.signal(peer, signal.SIGSTOP)
    shutil.copytree(cluster.directory / "data" / peer, target)
    cluster.signal(peer, signal.SIGCONT)


def put_back(cluster: LiveCluster, peer: str, copy: Path) -> None:
    shutil.rmtree(cluster.directory / "data" / peer)
    shutil.copytree(copy, cluster.directory / "data" / peer)


def test_peer_that_is_reverted_to_before_a_restart_catches_up(cluster: LiveCluster, tmp_path: Path) -> None:
    cluster.kill("c")
    shutil.copytree(tmp_path / "data/c", tmp_path / "copy")
    cluster.start("c")
    cluster.wait_until_ready()
    task = cluster.submit("c", "builtin.noop", held=True)
    cluster.kill("c")
    put_back(cluster, "c", tmp_path / "copy")
    cluster.start("c")
    cluster.wait_until_ready()
    assert cluster.task("c", task)["state"] == "held"
    eventually(lambda: "data_directory_reverted" in cluster.log("c"), 10.0, "c reports the rollback")
    eventually(lambda: all(member["voter"] for member in cluster.view("c")["peers"]), 10.0, "c votes again")


def test_peer_that_returns_after_an_undetectable_rollback_stops_serving(cluster: LiveCluster, tmp_path: Path) -> None:
    copy_while_paused(cluster, "c", tmp_path / "copy")
    cluster.kill("b")
    task = cluster.submit("a", "builtin.noop", held=True)
    for door in ("door", "gate"):
        assert cluster.request("a", "POST", f"/v1/locks/{door}/acquire", {"owner": "first", "ttl": 600})[0] == 200
    cluster.kill("a", "c")
    put_back(cluster, "c", tmp_path / "copy")
    cluster.start("b", "c")
    cluster.wait_until_ready("b", "c")
    assert cluster.request("b", "POST", "/v1/locks/door/acquire", {"owner": "second", "ttl": 600})[0] == 200

    cluster.start("a")
    eventually(lambda: "state_diverged" in cluster.log("a"), 30.0, "a reports the contradiction")
    # The peer can learn of the contradiction before it listens for HTTP requests.
    eventually(lambda: cluster.request("a", "GET", "/readyz")[0] == 503, 30.0, "a answers that it is not ready")
    for path in (f"/v1/tasks/{task}", f"/v1/tasks/{task}?consistency=stale", "/v1/events"):
        status, problem = cluster.request("a", "GET", path)
        assert (status, "contradicted" in problem["detail"]) == (503, True)
    assert cluster.request("a", "POST", "/v1/tasks?accept=local", {"handler": "builtin.noop"})[0] == 503
    assert "quarantined" in [problem["kind"] for problem in cluster.request("a", "GET", "/v1/health")[1]["problems"]]
    cluster.wait_for_task("b", cluster.submit("c", "builtin.noop"))

    cluster.kill(*cluster.ids)
    assert main(["recover", str(cluster.file), "a", "--yes"]) == 0
    cluster.start("a")
    cluster.wait_until_ready("a")
    assert cluster.task("a", task)["state"] == "held"


def test_clone_is_rejected_and_the_original_can_restart_or_move(cluster: LiveCluster, tmp_path: Path) -> None:
    (tmp_path / "elsewhere").mkdir()
    elsewhere = LiveCluster(tmp_path / "elsewhere")
    for peer in "ab":
        elsewhere.raft_port[peer], elsewhere.http_port[peer] = cluster.raft_port[peer], cluster.http_port[peer]
    elsewhere.write_file("")
    copy_while_paused(cluster, "c", elsewhere.directory / "data/c")
    try:
        elsewhere.start("c")
        eventually(lambda: "peer_cloned" in elsewhere.log("c"), 30.0, "the clone is told what it is")
        health = eventually(lambda: elsewhere.request("c", "GET", "/v1/health")[1], 30.0, "the clone serves HTTP")
        assert health["problems"][0]["kind"] == "peer_rejected"
        status, problem = elsewhere.request("c", "POST", "/v1/tasks?accept=local", {"handler": "builtin.noop"})
        assert (status, "is a clone" in problem["detail"]) == (503, True)
        cluster.wait_for_task("c", cluster.submit("c", "builtin.noop"))
        cluster.kill(*cluster.ids)
        cluster.start("a", "b")
        cluster.wait_until_ready("a", "b")
        eventually(lambda: "is out of service" in elsewhere.log("c"), 30.0, "the clone declines to replace c")
        cluster.start("c")
        cluster.wait_until_ready()
        assert not elsewhere.is_ready("c")
        assert "data_directory_reverted" not in cluster.log("c")

        elsewhere.kill("c")
        cluster.kill("c")
        put_back(elsewhere, "c", tmp_path / "data/c")
        elsewhere.start("c")
        elsewhere.wait_until_ready("c")
    finally:
        elsewhere.stop()
