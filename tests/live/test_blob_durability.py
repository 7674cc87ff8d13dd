"""Large values survive the loss of real peers, damaged files and a restore."""

import hashlib
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

import quorate
from quorate import patterns
from quorate.cli.app import main
from tests.live import blob_handlers as handlers
from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

NEARLY_FULL_DISK = """
import os
os.statvfs = lambda _path: os.statvfs_result((1, 1, 10**9, 66 * 2**20, 66 * 2**20, 10**6, 10**6, 10**6, 0, 255))
"""

UNREADABLE_BLOBS = """
from quorate.node.disk.blobs import BlobDirectory
def fail(*_arguments):
    raise OSError("the disk has failed")
BlobDirectory.read = fail
"""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LiveCluster]:
    shutil.copy(handlers.__file__, tmp_path / "app.py")
    with LiveCluster(tmp_path, more="modules: [app]\n").running() as peers:
        yield peers


def connect(cluster: LiveCluster, peers: str = "abc") -> quorate.Client:
    return quorate.Client([cluster.url(peer) for peer in peers])


def blob_files(cluster: LiveCluster, peer: str) -> list[Path]:
    return [path for path in (cluster.directory / "data" / peer / "blobs").iterdir() if path.is_file()]


def wipe(cluster: LiveCluster, *peers: str) -> None:
    cluster.kill(*peers)
    for peer in peers:
        shutil.rmtree(cluster.directory / "data" / peer)


def is_voter(cluster: LiveCluster, peer: str) -> bool:
    return any(member["id"] == peer and member["role"] == "voter" for member in cluster.view(peer)["peers"])


def rejoin(cluster: LiveCluster, peer: str) -> None:
    cluster.start(peer)
    cluster.wait_until_ready(peer)
    eventually(lambda: is_voter(cluster, peer), 60.0, f"{peer} votes again")


def test_argument_survives_the_loss_of_the_accepting_peer(cluster: LiveCluster) -> None:
    data, accepting = os.urandom(50_000_000), str(cluster.leader())
    with connect(cluster, accepting) as client:
        task = client.submit(handlers.reverse.options(held=True), data).id
    wipe(cluster, accepting)
    with connect(cluster, "abc".replace(accepting, "")) as client:
        client.ready(task)
        assert hashlib.sha256(client.task(task).result(60)).digest() == hashlib.sha256(data[::-1]).digest()


def test_argument_survives_the_replacement_of_every_peer(cluster: LiveCluster) -> None:
    data = os.urandom(20_000_000)
    with connect(cluster) as client:
        task = client.submit(handlers.digest.options(held=True), data).id
        for peer in cluster.ids:
            wipe(cluster, peer)
            rejoin(cluster, peer)
            assert [path.stat().st_size for path in blob_files(cluster, peer)] == [len(data)]
        client.ready(task)
        assert client.task(task).result(60) == hashlib.sha256(data).hexdigest()


def test_workers_replace_corrupt_and_deleted_copies(cluster: LiveCluster) -> None:
    data = os.urandom(1_000_000)
    with connect(cluster) as client:
        source = client.submit(handlers.reverse, data)
        source.result(30)
        eventually(lambda: all(len(blob_files(cluster, peer)) == 2 for peer in "abc"), 30.0, "all peers have copies")
        for corrupt, deleted in zip(blob_files(cluster, "a"), blob_files(cluster, "b"), strict=True):
            corrupt.write_bytes(bytes(len(data)))
            deleted.unlink()
        for peer in "ab":
            reader = client.submit(handlers.digest.options(where={"peer": peer}), source.output)
            assert reader.result(30) == hashlib.sha256(data[::-1]).hexdigest()
            assert reader.info().peer == peer


def test_unread_values_are_repaired_or_reported_as_lost(
    cluster: LiveCluster, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def find_loss() -> str:
        problems = cluster.request("a", "GET", "/v1/health")[1]["problems"]
        return "".join(problem["detail"] for problem in problems if problem["kind"] == "values_lost")

    def run(*arguments: str) -> tuple[str, str]:
        assert main(["--cluster", str(cluster.file), "-o", "table", *arguments]) == 0
        return capsys.readouterr()

    repairable, lost, backup = os.urandom(100_000), os.urandom(200_000), str(tmp_path / "cluster.backup")
    with connect(cluster) as client:
        spared, affected = [client.submit(handlers.digest.options(held=True), data).id for data in (repairable, lost)]
        eventually(lambda: all(len(blob_files(cluster, peer)) == 2 for peer in "abc"), 30.0, "all peers have copies")
        files = {peer: sorted(blob_files(cluster, peer), key=lambda path: path.stat().st_size) for peer in "abc"}
        cluster.kill("a")
        files["a"][0].write_bytes(repairable[::-1])
        files["a"][1].write_bytes(lost[::-1])
        files["b"][1].write_bytes(lost[:1_000])
        files["c"][1].unlink()
        rejoin(cluster, "a")

        eventually(lambda: "blob_repaired" in cluster.log("a"), 90.0, "the repair is logged")
        assert files["a"][0].read_bytes() == repairable
        for peer in "abc":
            eventually(lambda: "blob_lost" in cluster.log(peer), 90.0, "the loss is logged")  # noqa: B023
            assert "blob_damaged" in cluster.log(peer)
        assert find_loss().endswith(f"This affects {affected}.")
        assert "name the affected tasks" in run("status")[0]
        assert main(["--cluster", str(cluster.file), "snapshot", "save", backup]) == 7
        warning = capsys.readouterr().err
        assert affected in warning
        assert spared not in warning

        client.submit(handlers.digest, lost).result(60)
        eventually(lambda: not find_loss(), 30.0, "the problem has cleared")
        assert "incomplete" not in run("snapshot", "save", backup)[1]
        client.ready(affected)
        assert client.task(affected).result(60) == hashlib.sha256(lost).hexdigest()


def test_backup_of_a_single_peer_finds_lost_values_at_once(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with LiveCluster(tmp_path, "a").running() as peer, connect(peer, "a") as client:
        tasks = [client.options(held=True).submit("builtin.echo", data=os.urandom(100_000)).id for _ in range(20)]
        shutil.rmtree(tmp_path / "data" / "a" / "blobs")
        assert main(["--cluster", str(peer.file), "snapshot", "save", str(tmp_path / "cluster.backup")]) == 7
        assert [word for word in capsys.readouterr().err.split() if word in tasks] == sorted(tasks)
        assert client.cluster().lost_values == len(tasks)


def test_incomplete_backup_does_not_replace_the_only_copy(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    backup, incomplete = tmp_path / "nightly.backup", tmp_path / "nightly.backup.incomplete"
    with LiveCluster(tmp_path, "a").running() as peer, connect(peer, "a") as client:
        save = ["--cluster", str(peer.file), "snapshot", "save", str(backup)]
        client.options(held=True).submit("builtin.echo", data=os.urandom(100_000))
        assert main(save) == 0
        complete = backup.read_bytes()
        blob_files(peer, "a")[0].unlink()
        assert main(save) == 7
    assert f"saved as {incomplete}" in capsys.readouterr().err
    assert backup.read_bytes() == complete
    assert sorted(tmp_path.glob("nightly.*")) == [backup, incomplete]
    assert main(["snapshot", "inspect", str(incomplete)]) == 7


def test_command_that_reads_a_lost_result_points_to_the_repair(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with LiveCluster(tmp_path, "a").running() as peer, connect(peer, "a") as client:
        handle = client.submit("builtin.echo", data=os.urandom(100_000))
        handle.result(30)
        for path in blob_files(peer, "a"):
            path.unlink()
        assert main(["--cluster", str(peer.file), "task", "wait", handle.id]) == 1
    assert "An earlier backup may have a copy" in capsys.readouterr().err


def test_voter_without_room_reports_it_and_leaves_backups_to_the_others(
    cluster: LiveCluster, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def find_problems() -> str:
        return str(cluster.request("a", "GET", "/v1/health")[1]["problems"])

    cluster.kill("a")
    cluster.start_patched("a", NEARLY_FULL_DISK)
    cluster.wait_until_ready("a")
    with connect(cluster, "b") as client:
        client.submit(handlers.digest.options(held=True), os.urandom(3_000_000))
    eventually(lambda: "no room for its copy of 1 large value" in find_problems(), 30.0, "the problem is reported")
    assert cluster.request("a", "GET", "/v1/snapshot")[0] == 503
    endpoints = ",".join(cluster.url(peer) for peer in "abc")
    assert main(["--endpoints", endpoints, "snapshot", "save", str(tmp_path / "cluster.backup")]) == 0
    assert "incomplete" not in capsys.readouterr().err


def test_backup_that_cannot_be_completed_says_why(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with LiveCluster(tmp_path, "a").running() as peer, connect(peer, "a") as client:
        client.options(held=True).submit("builtin.echo", data=os.urandom(100_000))
        peer.kill("a")
        peer.start_patched("a", UNREADABLE_BLOBS)
        peer.wait_until_ready("a")
        assert main(["--cluster", str(peer.file), "snapshot", "save", str(tmp_path / "cluster.backup")]) == 2
        assert "backup_failed" in peer.log("a")
    assert "the disk has failed" in capsys.readouterr().err
    assert not list(tmp_path.glob("cluster.backup*"))


def test_peer_without_disk_space_leaves_large_tasks_to_the_others(cluster: LiveCluster) -> None:
    cluster.kill("a")
    cluster.start_patched("a", NEARLY_FULL_DISK)
    cluster.wait_until_ready("a")
    data = os.urandom(3_000_000)
    with connect(cluster) as client:
        handle = client.submit(handlers.digest.options(prefer={"peer": "a"}), data)
        assert handle.result(20) == hashlib.sha256(data).hexdigest()
        assert "no room" in str(cluster.request("b", "GET", f"/v1/tasks/{handle.id}/events"))
        assert client.submit(handlers.reverse.options(where={"peer": "b"}), data).result(20) == data[::-1]
        assert client.submit(handlers.reverse.options(where={"peer": "a"}), b"ab").result(20) == b"ba"


def test_workflow_processes_a_document_in_pages(cluster: LiveCluster) -> None:
    document = os.urandom(50 * handlers.PAGE_BYTES)
    with connect(cluster) as client:
        assert client.submit(handlers.reverse_pages, document).result(60) == document[::-1]


@pytest.mark.timeout(900)
def test_map_reduce_accepts_100_000_items(tmp_path: Path) -> None:
    items = list(range(100_000))
    shutil.copy(handlers.__file__, tmp_path / "app.py")
    with LiveCluster(tmp_path, "a", "modules: [app]\n").running() as peer, connect(peer, "a") as client:
        handle = client.submit(patterns.map_reduce(items, map=handlers.square, reduce=handlers.total))
        assert handle.result(840) == sum(item * item for item in items)
