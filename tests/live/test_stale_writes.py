"""Holders are frozen, killed and thawed; the guarded database takes nothing from who came late.

Law: judged at the resource, by the order in which it took the writes, and only where late writes were tried.
"""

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
        """The process of each write that was not taken."""
        return [pid for _, pid in self._rows("SELECT fence, pid FROM refused ORDER BY number")]

    @property
    def last(self) -> tuple[int, int]:
        """Fence and process of the last write that was taken."""
        rows = self._rows("SELECT fence, pid FROM ledger ORDER BY number DESC LIMIT 1")
        return rows[0] if rows else (0, 0)

    @property
    def stale(self) -> int:
        """Writes that were taken after one with a greater fence."""
        fences = [fence for fence, _ in self._rows("SELECT fence, pid FROM ledger ORDER BY number")]
        return sum(fence < highest for fence, highest in zip(fences, accumulate(fences, max), strict=True))

    def is_unlocked(self) -> bool:
        """Nobody was frozen within a write."""
        with closing(sqlite3.connect(self.path, timeout=LOCKED_S, isolation_level=None)) as database:
            try:
                database.execute("BEGIN IMMEDIATE")
            except sqlite3.OperationalError:
                return False
            return True


class StandbyGroup:
    """Three candidates, of which one writes."""

    def __init__(self, cluster: LiveCluster, ledger: Ledger, how: str) -> None:
        endpoints = ",".join(map(cluster.url, cluster.ids))
        self._command = [sys.executable, "-m", "tests.live.naive_standby", endpoints, str(ledger.path), how]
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
        """For longer than its session lives: until another has written. Gives its process id."""
        bearer, fence = self.active_process(), self._ledger.last[0]
        while True:
            bearer.send_signal(signal.SIGSTOP)
            if self._ledger.is_unlocked():
                break
            bearer.send_signal(signal.SIGCONT)
        try:
            self.wait_for_takeover(fence)
            yield bearer.pid
        finally:
            bearer.send_signal(signal.SIGCONT)

    def assert_stale_write_rejected(self) -> None:
        with self.freeze_active() as late:
            before = self._ledger.rejected.count(late)
        eventually(lambda: self._ledger.rejected.count(late) > before, TIMEOUT_S, "the write of who was thawed")

    def kill_active(self) -> None:
        bearer, fence = self.active_process(), self._ledger.last[0]
        bearer.kill()
        self.wait_for_takeover(fence)
        self.start()


@pytest.fixture
def opened() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def start_standbys(opened: ExitStack, cluster: LiveCluster, folder: Path, how: str) -> tuple[Ledger, StandbyGroup]:
    ledger = Ledger(folder / "ledger.db")
    field = StandbyGroup(cluster, ledger, how)
    opened.callback(field.close)
    return ledger, field


def test_no_stale_write_is_taken_though_each_frozen_holder_tries_one(
    shared: LiveCluster, tmp_path: Path, opened: ExitStack
) -> None:
    ledger, field = start_standbys(opened, shared, tmp_path, "guarded")
    for _ in range(2):
        field.assert_stale_write_rejected()
        field.kill_active()
    leader = shared.leader()
    assert leader is not None
    shared.signal(leader, signal.SIGSTOP)  # and now a whole machine, the one that leads the cluster
    try:
        field.assert_stale_write_rejected()
    finally:
        shared.signal(leader, signal.SIGCONT)
    assert len(ledger.rejected) >= 3
    assert ledger.stale == 0


def test_without_the_guard_the_same_holders_spoil_the_ledger(
    shared: LiveCluster, tmp_path: Path, opened: ExitStack
) -> None:
    """So the test above looks at something that happens."""
    ledger, field = start_standbys(opened, shared, tmp_path, "unguarded")
    with field.freeze_active():
        assert ledger.stale == 0
    eventually(lambda: ledger.stale, TIMEOUT_S, "a stale write")
