"""A backup of a real peer is the state at one moment, or the command says why it has failed."""

import http.client
import shutil
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

import quorate
from quorate.cli.app import main
from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

PADDING = 200
"""The number of tasks of 100 KB that fill the buffers of a connection, so that a download stalls within them."""
SHORT_TOMBSTONES = """
from quorate.consensus.fsm.history import archive
archive.RECENT_MS = 0
"""
SMALL_HOLD = """
from quorate.consensus.admin import backup
backup.MAX_HELD_BYTES = -(2**40)
backup.CHECK_INTERVAL_S = 0.001
"""
SLOW_SNAPSHOT = """
import time
from quorate.consensus.replica.history import HistoryGatedSnapshot
chunk, until = HistoryGatedSnapshot.chunk, {}
def slow_chunk(self, size):
    return b"" if time.monotonic() < until.setdefault(self, time.monotonic() + 4) else chunk(self, size)
HistoryGatedSnapshot.chunk = slow_chunk
"""


@pytest.fixture
def peer(tmp_path: Path) -> Iterator[LiveCluster]:
    with LiveCluster(tmp_path, "a").running() as cluster:
        yield cluster


@pytest.fixture
def client(peer: LiveCluster) -> Iterator[quorate.Client]:
    with quorate.Client(peer.url("a"), timeout=60) as connected:
        yield connected


def restart(peer: LiveCluster, patch: str) -> None:
    peer.kill("a")
    peer.start_patched("a", patch)
    peer.wait_until_ready("a")


def pad_history(client: quorate.Client) -> None:
    request = {"handler": "builtin.echo", "args": {"text": "x" * 50_000}, "labels": {"kind": "padding"}}
    for _ in range(PADDING // 50):
        quorate.gather(client.submit_many([request] * 50))


def count_stored(peer: LiveCluster) -> int:
    with closing(sqlite3.connect(peer.directory / "data/a/history.sqlite")) as database:
        return int(database.execute("SELECT count(*) FROM ended").fetchone()[0])


@contextmanager
def stalled_download(peer: LiveCluster, file: Path) -> Iterator[None]:
    with closing(http.client.HTTPConnection(peer.url("a").removeprefix("http://"), timeout=120)) as connection:
        connection.request("GET", "/v1/snapshot")
        response = connection.getresponse()
        assert response.status == 200
        yield
        file.write_bytes(response.read())


def restore(peer: LiveCluster, file: Path, *options: str) -> int:
    peer.kill("a")
    shutil.rmtree(peer.directory / "data", ignore_errors=True)
    return main(["snapshot", "restore", str(file), str(peer.file), "a", *options])


def test_backup_has_the_tasks_that_are_retried_purged_or_erased_during_its_download(
    peer: LiveCluster, client: quorate.Client, tmp_path: Path
) -> None:
    restart(peer, SHORT_TOMBSTONES)
    pad_history(client)
    failed = client.submit("builtin.fail")
    assert failed.exception(60)
    eventually(lambda: count_stored(peer) == PADDING + 1, 60.0, "the history is written")
    with stalled_download(peer, tmp_path / "backup"):
        client.retry(failed.id)
        client.bulk.purge(labels={"kind": "padding"})
        eventually(lambda: count_stored(peer) <= 1, 60.0, "the rows are deleted")
        client.run("builtin.noop")
        assert client.operations.erase(wait=1).pending == ["a"]
    eventually(lambda: not client.operations.erasure().pending, 60.0, "the erasure ends after the backup")
    assert restore(peer, tmp_path / "backup") == 0
    peer.start("a")
    peer.wait_until_ready("a")
    assert client.count() == PADDING + 1
    restored = client.task(failed.id).info()
    assert (restored.state, restored.attempt) == ("failed", 1)


def test_backup_that_lacks_a_row_is_rejected_unless_the_operator_accepts_it(
    peer: LiveCluster, client: quorate.Client, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    backup, incomplete = tmp_path / "nightly", tmp_path / "nightly.incomplete"
    save = ["--cluster", str(peer.file), "snapshot", "save", str(backup)]
    quorate.gather([client.submit("builtin.noop") for _ in range(3)])
    assert main(save) == 0
    complete = backup.read_bytes()
    eventually(lambda: count_stored(peer) == 3, 60.0, "the history is written")
    with closing(sqlite3.connect(tmp_path / "data/a/history.sqlite", isolation_level=None)) as database:
        database.execute("DELETE FROM ended WHERE end_seq = 2")
    assert main(save) == 7
    assert backup.read_bytes() == complete
    assert main(["snapshot", "inspect", str(incomplete)]) == 7
    assert restore(peer, incomplete) == 1
    assert capsys.readouterr().err.count("lacks 1 of the finished tasks") == 3
    assert restore(peer, incomplete, "--allow-incomplete") == 0
    assert "2 finished tasks" in capsys.readouterr().out


def test_backup_that_the_peer_gives_up_says_why_and_keeps_the_previous_file(
    peer: LiveCluster, client: quorate.Client, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (backup := tmp_path / "nightly").write_bytes(b"yesterday")
    pad_history(client)
    restart(peer, SMALL_HOLD)
    assert main(["--cluster", str(peer.file), "snapshot", "save", str(backup)]) == 2
    assert "download is so slow" in capsys.readouterr().err
    assert [(file, file.read_bytes()) for file in tmp_path.glob("nightly*")] == [(backup, b"yesterday")]
    with pytest.raises(http.client.IncompleteRead), stalled_download(peer, backup):
        pass
    assert client.count() == PADDING


def test_command_waits_longer_than_its_timeout_for_the_snapshot(peer: LiveCluster, tmp_path: Path) -> None:
    restart(peer, SLOW_SNAPSHOT)
    assert main(["--cluster", str(peer.file), "--timeout", "3", "snapshot", "save", str(tmp_path / "backup")]) == 0


def test_terminated_command_leaves_no_partial_file(peer: LiveCluster, tmp_path: Path) -> None:
    restart(peer, SLOW_SNAPSHOT.replace("+ 4", "+ 3600"))
    save = [sys.executable, "-m", "quorate.cli", "--cluster", str(peer.file), "snapshot", "save", "nightly"]
    with subprocess.Popen(save, cwd=tmp_path) as command:
        try:
            eventually(lambda: any(tmp_path.glob("nightly.*.part")), 60.0, "the command has created its file")
        finally:
            command.terminate()
    assert command.returncode != 0
    assert not list(tmp_path.glob("nightly*"))
