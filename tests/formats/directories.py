"""Records the data directories and the backup of a real cluster in one archive.

Both peers have a snapshot, later log entries, blobs and a history. Peer `b` was killed. Peer `a` then accepted
submissions without a quorum, ran one of them, and was stopped gracefully.

Invariant: an archive contains no path or host name of the machine that recorded it.
"""

import shutil
import signal
import socket
import sys
import tempfile
import time
import zipfile
from pathlib import Path

import msgspec

import quorate
from tests.live.processes import ROOT, LiveCluster
from tests.polling import eventually

ARCHIVE = "cluster.zip"
BACKUP = "cluster.backup"
MANIFEST = "manifest.json"
APPLICATION = "archived_handlers.py"
DOCUMENT = "0123456789" * 7_000
"""A value that is large enough to be stored as a blob."""
TIMEOUT_S = 60.0


class Manifest(msgspec.Struct, frozen=True):
    """What the clients of the recorded cluster were told."""

    stopped_at_s: float
    finished_task: str
    sleeping_workflow: str
    receipt: str
    outbox_numbers: list[int]


def make_cluster(directory: Path) -> LiveCluster:
    return LiveCluster(directory, "ab", "modules: [archived_handlers]\n", name="golden")


def write(folder: Path) -> None:
    with tempfile.TemporaryDirectory() as temporary:
        directory = Path(temporary)
        shutil.copy(Path(__file__).with_name(APPLICATION), directory)
        with make_cluster(directory).running() as cluster:
            (directory / MANIFEST).write_bytes(msgspec.json.encode(_fill(cluster)))
        stored = sorted(path for path in (directory / "data").rglob("*") if path.is_file())
        with zipfile.ZipFile(folder / ARCHIVE, "w", zipfile.ZIP_LZMA) as archive:
            for path in [directory / MANIFEST, directory / APPLICATION, directory / BACKUP, *stored]:
                _check_anonymous(path, directory)
                archive.write(path, path.relative_to(directory))


def _fill(cluster: LiveCluster) -> Manifest:
    with quorate.Client(cluster.url("a"), timeout=TIMEOUT_S) as client:
        finished = client.options(key="finished").submit("golden.reverse", DOCUMENT)
        finished.result(TIMEOUT_S)
        sleeper = client.submit("golden.saver", DOCUMENT)
        receipt = sleeper.read("receipt", timeout=TIMEOUT_S).value
        sleeper.signal("deposit", 100)
        client.schedules.set("yearly", "@yearly", "builtin.noop")
        client.kv.put("stage", "before the backup")
        for peer in cluster.ids:  # A backup makes its peer write a snapshot.
            status, backup = cluster.request(peer, "GET", "/v1/snapshot", timeout_s=TIMEOUT_S)
            assert status == 200, backup
            (cluster.directory / BACKUP).write_bytes(backup)
        sleeper.signal("deposit", 200)
        client.kv.put("stage", "after the backup")

        cluster.kill("b")
        eventually(lambda: client.outbox.list() == [] and client.island == ("a",), TIMEOUT_S, "a has lost its quorum")
        queued = client.outbox.put({"handler": "builtin.echo", "args": {"order": 0}})
        offline = client.outbox.put({"handler": "builtin.echo", "args": {"order": 1}, "partition": {"island": "run"}})
        eventually(lambda: client.outbox.get(offline.number).offline_results, TIMEOUT_S, "the task has run on a")
    cluster.signal("a", signal.SIGTERM)
    assert cluster.wait_for_exit("a", TIMEOUT_S) == 0, cluster.log("a")
    return Manifest(time.time(), finished.id, sleeper.id, str(receipt), [queued.number, offline.number])


def _check_anonymous(path: Path, directory: Path) -> None:
    content = path.read_bytes()
    for text in (str(ROOT), str(directory), sys.base_prefix, f"{socket.gethostname()}:", "PRIVATE KEY"):
        if text.encode() in content:
            raise ValueError(f"{path.name} contains {text!r}, which must not be committed")


def extract(archive: Path, directory: Path) -> Manifest:
    shutil.unpack_archive(archive, directory)
    return msgspec.json.decode((directory / MANIFEST).read_bytes(), type=Manifest)
