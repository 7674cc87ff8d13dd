"""Real peers that meet the cluster which replaced theirs after `quorate recover` or a restore."""

import shutil
import signal
import urllib.request
from functools import partial
from pathlib import Path

import pytest

import quorate
from quorate.cli.app import main
from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

TASK = {"handler": "builtin.noop"}
DATA_REQUESTS: tuple[tuple[str, str, object], ...] = (
    ("POST", "/v1/tasks", TASK),
    ("POST", "/v1/tasks?accept=local", TASK),
    ("GET", "/v1/tasks?consistency=stale", None),
    ("GET", "/v1/outbox", None),
    ("GET", "/v1/events", None),
    ("PUT", "/v1/kv/colour", "blue"),
    ("POST", "/v1/locks/door/acquire", {}),
    ("GET", "/v1/snapshot", None),
    ("GET", "/v1/cluster", None),
)


def _wait_until_superseded(cluster: LiveCluster, *peers: str) -> None:
    def reports_recovery(peer: str) -> bool:
        return b"superseded" in (cluster.request(peer, "GET", "/readyz")[1] or b"")

    for peer in peers:
        eventually(partial(reports_recovery, peer), 30.0, f"{peer} learns that its cluster was superseded")


def _assert_rejects_data_requests(cluster: LiveCluster, peer: str) -> None:
    for method, path, body in DATA_REQUESTS:
        status, problem = cluster.request(peer, method, path, body)
        assert status == 503, (method, path, problem)
        assert problem["outcome"] == "refused"
        assert "superseded" in problem["detail"]
    assert cluster.request(peer, "GET", "/livez")[0] == 200


def _tokens(cluster: LiveCluster, *peers: str) -> list[int]:
    """Return the fencing tokens of a lock and an attempt, and the version of a key-value entry."""
    with quorate.Client([cluster.url(peer) for peer in peers]) as client, client.lock("door") as grant:
        attempt = cluster.wait_for_task(peers[-1], client.submit("builtin.noop").id)["fence"]
        version = client.kv.put("colour", "green", expect=client.kv.put("colour", "red"))
        return [grant.fence, attempt, version]


def _restore(cluster: LiveCluster, backup: Path, unreachable: str = "") -> None:
    shutil.rmtree(cluster.directory / "data" / "a", ignore_errors=True)
    for peer in unreachable:
        cluster.signal(peer, signal.SIGSTOP)
    assert main(["snapshot", "restore", str(backup), str(cluster.file), "a"]) == 0
    for peer in unreachable:
        cluster.signal(peer, signal.SIGCONT)
    cluster.start("a")
    cluster.wait_until_ready("a")


def test_old_peers_stop_serving_after_recovery_and_can_rejoin_with_their_outbox(cluster: LiveCluster) -> None:
    assert main(["doctor", str(cluster.file)]) == 0
    old = _tokens(cluster, "a")
    cluster.kill("a", "c")
    eventually(lambda: not cluster.is_ready("b"), 30.0, "b loses its quorum")
    status, entry = cluster.request("b", "POST", "/v1/tasks?accept=local", {**TASK, "key": "undelivered"})
    assert status == 202
    cluster.kill("b")
    assert main(["recover", str(cluster.file), "a", "--yes"]) == 0
    cluster.start("a")
    cluster.wait_until_ready("a")
    cluster.start("b", "c")
    _wait_until_superseded(cluster, "b", "c")
    _assert_rejects_data_requests(cluster, "b")
    new = _tokens(cluster, "b", "c", "a")  # The client tries the old peers first.
    assert max(old) + 2**40 < min(new) <= max(new) < 2**53

    cluster.kill("a", "b", "c")
    assert main(["doctor", str(cluster.file), "--peer", "b"]) == 1
    with quorate.Peer(cluster.file, "b"):
        _assert_rejects_data_requests(cluster, "b")

    data = cluster.directory / "data"
    (data / "b").rename(data / "b.old")
    (data / "b").mkdir(mode=0o700)
    for file in (data / "b.old").glob("outbox*"):
        shutil.copy(file, data / "b")
    cluster.start("a", "b")
    cluster.wait_until_ready("a", "b")
    path = f"/v1/outbox/{entry['number']}"
    eventually(lambda: cluster.request("b", "GET", path)[1]["state"] == "delivered", 30.0, "the outbox is delivered")


def test_restore_on_one_peer_is_rejected_while_the_others_have_a_quorum(
    cluster: LiveCluster, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    backup, data = tmp_path / "monday.backup", cluster.directory / "data"
    restore = ["snapshot", "restore", str(backup), str(cluster.file), "a"]
    assert main(["--cluster", str(cluster.file), "snapshot", "save", str(backup)]) == 0
    cluster.kill("a")
    shutil.rmtree(data / "a")
    _tokens(cluster, "b")  # This waits for an election.
    assert main(restore) == 1
    assert "To repair only a, start it with an empty data directory" in capsys.readouterr().err
    assert not (data / "a").exists()

    # A supervisor may restart a peer with an empty directory before the operator restores the backup.
    cluster.kill("b", "c")
    shutil.rmtree(data / "b")
    cluster.start("b")
    eventually(lambda: cluster.request("b", "GET", "/readyz")[0] == 503, 30.0, "b waits for the other peers")
    assert main(restore) == 0


def test_restore_stops_running_old_peers_but_not_from_a_test_machine(cluster: LiveCluster, tmp_path: Path) -> None:
    backup = tmp_path / "monday.backup"
    assert main(["--cluster", str(cluster.file), "snapshot", "save", str(backup)]) == 0

    # The test machine differs from production only in the addresses of peer a, so it connects to the real b and c.
    (tmp_path / "test").mkdir()
    copy = LiveCluster(tmp_path / "test")
    copy.raft_port |= {peer: cluster.raft_port[peer] for peer in "bc"}
    copy.write_file("")
    try:
        _restore(copy, backup)
        eventually(lambda: all("transport.rejected" in cluster.log(peer) for peer in "bc"), 30.0, "b and c reject it")
        cluster.kill("a")
        old = _tokens(cluster, "b")
    finally:
        copy.stop()

    with (
        quorate.Client([cluster.url(peer) for peer in "bca"]) as client,
        urllib.request.urlopen(cluster.url("b") + "/v1/events", timeout=30.0) as stream,
    ):
        grant = client.lock("gate").acquire()
        _restore(cluster, backup, unreachable="bc")
        _wait_until_superseded(cluster, "b", "c")
        stream.read()  # This times out unless the peer ends the stream.
        eventually(lambda: grant.has_ended, 30.0, "the client loses the old cluster's lock")
        with client.lock("gate") as again:
            assert again.fence > grant.fence + 2**40
    _assert_rejects_data_requests(cluster, "c")
    first = _tokens(cluster, "a")
    cluster.kill("a")
    _restore(cluster, backup)
    second = _tokens(cluster, "a")
    assert max(old) + 2**40 < min(first)
    assert max(first) + 100_000 < min(second)
