"""A database that checks fencing tokens rejects writes from frozen or replaced lease holders.

The tests inspect the order of writes in the database, and verify that stale writes were actually attempted.
"""

import os
import signal
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from itertools import accumulate
from pathlib import Path

import pytest

from quorate.guards import sql
from tests.live.processes import ROOT, LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

TIMEOUT_S = 60.0
LOCKED_S = 0.5


class Ledger:
    def __init__(self, path: Path) -> None:
        self.path = path
        with closing(sqlite3.connect(path)) as database, database:
            database.execute(sql.TABLE)
            for table in ("ledger", "refused"):
                columns = "(number INTEGER PRIMARY KEY AUTOINCREMENT, fence INTEGER, pid INTEGER)"
                database.execute(f"CREATE TABLE {table} {columns}")

    def _rows(self, query: str) -> list[tuple[int, int]]:
        with closing(sqlite3.connect(self.path, timeout=TIMEOUT_S)) as database:
            return database.execute(query).fetchall()

    @property
    def rejected(self) -> list[int]:
        """The process ID of the writer, for each write that the database rejected."""
        return [pid for _, pid in self._rows("SELECT fence, pid FROM refused ORDER BY number")]

    @property
    def last(self) -> tuple[int, int]:
        """The fencing token and PID of the last accepted write."""
        rows = self._rows("SELECT fence, pid FROM ledger ORDER BY number DESC LIMIT 1")
        return rows[0] if rows else (0, 0)

    @property
    def stale(self) -> int:
        """The number of writes accepted after a write with a higher fencing token."""
        fences = [fence for fence, _ in self._rows("SELECT fence, pid FROM ledger ORDER BY number")]
        return sum(fence < highest for fence, highest in zip(fences, accumulate(fences, max), strict=True))

    def is_unlocked(self) -> bool:
        """Return whether no process holds a lock on the database. Even a read lock would block every commit."""
        with closing(sqlite3.connect(self.path, timeout=LOCKED_S, isolation_level=None)) as database:
            try:
                database.execute("BEGIN EXCLUSIVE")
            except sqlite3.OperationalError:
                return False
            return True


class StandbyGroup:
    """Three standby processes, of which the active one writes to the ledger."""

    def __init__(self, cluster: LiveCluster, ledger: Ledger, mode: str) -> None:
        endpoints = ",".join(map(cluster.url, cluster.ids))
        self._command = [sys.executable, "-m", "tests.live.naive_standby", endpoints, str(ledger.path), mode]
        self._ledger = ledger
        self._candidates: dict[int, subprocess.Popen[bytes]] = {}
        for _ in range(3):
            self.start()

    def start(self) -> None:
        candidate = subprocess.Popen(self._command, cwd=ROOT)
        self._candidates[candidate.pid] = candidate

    def close(self) -> None:
        for candidate in self._candidates.values():
            candidate.kill()
            candidate.wait()

    def active_process(self) -> subprocess.Popen[bytes]:
        eventually(lambda: self._ledger.last[0], TIMEOUT_S, "a first write")
        return self._candidates[self._ledger.last[1]]

    def wait_for_takeover(self, after: int) -> None:
        eventually(lambda: self._ledger.last[0] > after, TIMEOUT_S, f"a write with a fence above {after}")

    @contextmanager
    def freeze_active(self) -> Iterator[int]:
        """Freeze the active process until another has taken over, and yield the frozen PID."""
        active, fence = self.active_process(), self._ledger.last[0]
        while True:
            active.send_signal(signal.SIGSTOP)
            os.waitpid(active.pid, os.WUNTRACED)
            if self._ledger.is_unlocked():
                break
            active.send_signal(signal.SIGCONT)
        try:
            self.wait_for_takeover(fence)
            yield active.pid
        finally:
            active.send_signal(signal.SIGCONT)

    def assert_stale_write_rejected(self) -> None:
        with self.freeze_active() as stale_pid:
            before = self._ledger.rejected.count(stale_pid)
        eventually(lambda: self._ledger.rejected.count(stale_pid) > before, TIMEOUT_S, "the stale write is rejected")

    def kill_active(self) -> None:
        active, fence = self.active_process(), self._ledger.last[0]
        active.kill()
        self.wait_for_takeover(fence)
        self.start()


@pytest.fixture
def opened() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def start_standbys(opened: ExitStack, cluster: LiveCluster, directory: Path, mode: str) -> tuple[Ledger, StandbyGroup]:
    ledger = Ledger(directory / "ledger.db")
    standbys = StandbyGroup(cluster, ledger, mode)
    opened.callback(standbys.close)
    return ledger, standbys


def test_database_that_checks_fencing_tokens_rejects_every_stale_write(
    shared: LiveCluster, tmp_path: Path, opened: ExitStack
) -> None:
    ledger, standbys = start_standbys(opened, shared, tmp_path, "guarded")
    for _ in range(2):
        standbys.assert_stale_write_rejected()
        standbys.kill_active()
    leader = shared.leader()
    assert leader is not None
    shared.signal(leader, signal.SIGSTOP)  # Also freeze the leader, as in a host failure.
    try:
        standbys.assert_stale_write_rejected()
    finally:
        shared.signal(leader, signal.SIGCONT)
    assert len(ledger.rejected) >= 3
    assert ledger.stale == 0


def test_database_that_ignores_fencing_tokens_accepts_stale_writes(
    shared: LiveCluster, tmp_path: Path, opened: ExitStack
) -> None:
    """As a control, show that freezing the active process causes stale writes if fencing tokens are ignored."""
    ledger, standbys = start_standbys(opened, shared, tmp_path, "unguarded")
    with standbys.freeze_active():
        assert ledger.stale == 0
    eventually(lambda: ledger.stale, TIMEOUT_S, "a stale write")
