"""Starts real peers from the data directories and the backup of every recorded version."""

import shutil
import time
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from fnmatch import fnmatch
from pathlib import Path

import pytest

import quorate
from quorate.cli import main
from tests.formats.directories import ARCHIVE, BACKUP, DOCUMENT, TIMEOUT_S, Manifest, extract, make_cluster
from tests.formats.files import GOLDEN_DIR
from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.parametrize("archive", sorted(GOLDEN_DIR.rglob(ARCHIVE)), ids=lambda path: path.parent.name)

DOWNTIME_S = 3_600
SHIFT_CLOCK = """
import time
time_ns = time.time_ns
time.time_ns = lambda: time_ns() + {offset_s} * 10**9
time.time = lambda: time.time_ns() / 1e9
"""


@contextmanager
def resume(cluster: LiveCluster, manifest: Manifest) -> Iterator[quorate.Client]:
    """Run the peers with their clocks set to shortly after the recording, so that no retention period has ended."""
    offset_s = round(manifest.stopped_at_s + DOWNTIME_S - time.time())
    try:
        for peer in cluster.ids:
            cluster.start_patched(peer, SHIFT_CLOCK.format(offset_s=offset_s))
        cluster.wait_until_ready()
        with quorate.Client(cluster.url("a"), timeout=TIMEOUT_S) as client:
            yield client
    finally:
        cluster.stop()


def check_tasks(client: quorate.Client, manifest: Manifest, deposits: list[int]) -> None:
    repeated = client.options(key="finished").submit("golden.reverse", DOCUMENT)
    assert repeated.id == manifest.finished_task
    assert repeated.result(TIMEOUT_S) == DOCUMENT[::-1]
    assert repeated.info().attempt == 1
    assert client.schedules.get("yearly").rule == "@yearly"
    sleeper = client.task(manifest.sleeping_workflow)
    assert sleeper.read("receipt").value == manifest.receipt
    sleeper.signal("wake", len(deposits))
    assert sleeper.result(TIMEOUT_S) == [manifest.receipt, DOCUMENT, deposits]


def test_archive_has_every_kind_of_stored_file(archive: Path) -> None:
    with zipfile.ZipFile(archive) as opened:
        names = opened.namelist()
    kinds = (
        "identity",
        "installation",
        "wal-*",
        "snapshot-*",
        "history.sqlite",
        "blobs/*",
        "outbox-*",
        "island-*",
        "*logs/*",
    )
    assert [kind for kind in kinds if not any(fnmatch(name, f"data/?/{kind}") for name in names)] == []


@pytest.mark.slow
def test_peers_continue_from_golden_data_directories(archive: Path, tmp_path: Path) -> None:
    manifest = extract(archive, tmp_path)
    cluster = make_cluster(tmp_path)
    with resume(cluster, manifest) as client:
        assert client.kv.get("stage").value == "after the backup"
        check_tasks(client, manifest, [100, 200])
        eventually(lambda: "Reversing the text" in str(list(client.logs(manifest.finished_task))), TIMEOUT_S)
        numbers = manifest.outbox_numbers
        eventually(lambda: all(client.outbox.get(number).state == "delivered" for number in numbers), TIMEOUT_S)
        for order, number in enumerate(numbers):
            (task,) = client.outbox.get(number).committed_ids
            assert cluster.wait_for_task("b", task, TIMEOUT_S)["result"] == {"order": order}
        assert client.reconciliations.list()


@pytest.mark.slow
def test_peers_continue_from_golden_backup(archive: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    manifest = extract(archive, tmp_path)
    shutil.rmtree(tmp_path / "data")
    cluster = make_cluster(tmp_path)
    with monkeypatch.context() as clock:
        clock.setattr(time, "time", lambda: manifest.stopped_at_s)
        clock.setattr(time, "time_ns", lambda: round(manifest.stopped_at_s * 1e9))
        assert main(["snapshot", "restore", str(tmp_path / BACKUP), str(cluster.file), "a"]) == 0
    with resume(cluster, manifest) as client:
        assert client.kv.get("stage").value == "before the backup"
        check_tasks(client, manifest, [100])
