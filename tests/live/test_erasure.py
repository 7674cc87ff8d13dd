"""An erasure leaves no purged value in any file of any real peer."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import quorate
from quorate.cli import main
from quorate.cli.common.errors import ExitCode
from tests.live import erasure_handlers as handlers
from tests.live.processes import LiveCluster
from tests.live.shards import ShardedCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

PURGED, KEPT = "ada@example.com", "bob@example.com"
KINDS = {
    "argument", "key", "label", "signal", "update", "reply", "published", "step", "checkpoint", "logged", "error",
    "result", "large-argument", "large-result",
}  # fmt: skip


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LiveCluster]:
    with LiveCluster(tmp_path, more=f"modules: [{handlers.__name__}]\n").running() as cluster:
        yield cluster


def run_workflow(client: quorate.Client, secret: str) -> str:
    options = handlers.outer.options(key=f"key-{secret}", labels={"customer": f"label-{secret}"})
    handle = client.submit(options, secret, f"argument-{secret}")
    handle.signal(handlers.NOTE, f"signal-{secret}", key=f"key-{secret}")
    assert handle.update(handlers.ASK, f"update-{secret}", key=f"key-{secret}", timeout=60) == f"reply-{secret}"
    assert handle.result(60) == f"result-{secret}"
    return handle.id


def search(cluster: LiveCluster, peers: str, secret: str) -> dict[str, set[str]]:
    """Return the kinds of values that each file with the secret contains."""
    pattern = re.compile(f"({'|'.join(KINDS)})-{re.escape(secret)}".encode())
    found = {}
    for peer in peers:
        for path in (cluster.directory / "data" / peer).rglob("*"):
            if path.is_file() and secret.encode() in (data := path.read_bytes()):
                found[str(path.relative_to(cluster.directory))] = {kind.decode() for kind in pattern.findall(data)}
    return found


def test_erasure_removes_purged_values_from_every_peer_including_one_that_returns(cluster: LiveCluster) -> None:
    with quorate.Client([cluster.url("a"), cluster.url("b")]) as client:
        for _ in client.submit_many([{"handler": "builtin.echo"}] * 300):
            pass
        purged, kept = run_workflow(client, PURGED), run_workflow(client, KEPT)
        # This erasure has nothing to remove, but puts the values into snapshots and into the main file of the history.
        assert client.operations.erase().erased == ["a", "b", "c"]
        assert set().union(*search(cluster, "abc", PURGED).values()) == KINDS
        # Leave a copy in the inbox, as an attempt does if it is cancelled after it has written its result.
        (cluster.directory / "data/b/blobs/inbox/abandoned.partial").write_text(f"result-{PURGED}")
        cluster.kill("c")

        assert client.bulk.purge(ids=[purged]).descendants == 3
        eventually(lambda: "c" in client.cluster().unreachable, 30)
        info = client.operations.erase()
        assert (info.erased, info.pending) == (["a", "b"], ["c"])
        assert search(cluster, "ab", PURGED) == {}
        assert search(cluster, "c", PURGED)
        assert main(["--endpoints", cluster.url("a"), "cluster", "erase", "--status"]) == ExitCode.FAILED

        cluster.start("c")
        eventually(lambda: not client.operations.erasure().pending, 60)
        assert search(cluster, "abc", PURGED) == {}

        cluster.kill("a", "b", "c")
        cluster.start()
        cluster.wait_until_ready()
        assert client.task(kept).result() == f"result-{KEPT}"
        assert set().union(*search(cluster, "abc", KEPT).values()) == KINDS
        assert search(cluster, "abc", PURGED) == {}


def test_erasure_clears_the_log_of_a_single_peer(tmp_path: Path) -> None:
    with LiveCluster(tmp_path, "a").running() as cluster, quorate.Client([cluster.url("a")]) as client:
        task = cluster.submit("a", "builtin.echo", args={"value": PURGED})
        cluster.wait_for_task("a", task)
        client.bulk.purge(ids=[task])
        assert any("wal-" in name for name in search(cluster, "a", PURGED))
        assert main(["--endpoints", cluster.url("a"), "cluster", "erase"]) == ExitCode.SUCCESS
        assert search(cluster, "a", PURGED) == {}


def test_erasure_waits_for_the_operator_to_remove_a_damaged_file(tmp_path: Path) -> None:
    with LiveCluster(tmp_path, "a").running() as cluster, quorate.Client([cluster.url("a")]) as client:
        kept = cluster.directory / "data/a/damaged-history-1.sqlite"
        kept.write_text(KEPT)
        client.operations.erase(wait=0)
        eventually(lambda: "erasure_awaits_damaged_files" in cluster.log("a"), 60, "the peer says what it waits for")
        assert client.operations.erasure().pending == ["a"]
        assert kept.read_text() == KEPT
        kept.unlink()
        eventually(lambda: client.operations.erasure().erased == ["a"], 60, "the erasure completes")


def test_erasure_waits_for_the_handler_of_a_purged_task(tmp_path: Path) -> None:
    marker, modules = tmp_path / "running", f"modules: [{handlers.__name__}]\n"
    with LiveCluster(tmp_path, "a", more=modules).running() as cluster, quorate.Client([cluster.url("a")]) as client:
        handle = client.submit(handlers.linger, PURGED, str(marker))
        eventually(marker.exists, 30)
        handle.cancel()
        assert client.bulk.purge(ids=[handle.id]).done == 1
        assert client.operations.erase(wait=2).pending == ["a"]
        marker.unlink()
        eventually(lambda: client.operations.erasure().erased == ["a"], 60, "the erasure completes")
        assert search(cluster, "a", PURGED) == {}


def test_erasure_covers_all_shards(tmp_path: Path) -> None:
    with ShardedCluster(tmp_path, {"office": "a", "north": "b"}).running() as cluster:
        with quorate.Client([cluster.url("a")]) as client:
            task = cluster.submit("a", "builtin.echo", args={"value": PURGED}, namespace="north")
            cluster.wait_for_task("a", task)
            assert client.bulk.purge(namespace="north").done == 1
            assert search(cluster, "b", PURGED)
            assert sorted(client.operations.erase().erased) == ["a", "b"]
        assert search(cluster, "ab", PURGED) == {}
