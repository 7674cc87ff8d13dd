"""The ledger: a SQLite file that all order handlers write to and the cluster knows nothing about.

Invariants:
- A line records an amount, its order and the handler run that wrote it. A compensated line is marked, not deleted.
- Each handler run is recorded in the same transaction that writes its charge or finds that the charge already exists.
  Runs rejected for a stale fencing token are recorded too.
"""

import sqlite3
from pathlib import Path

import msgspec

FILE = "ledger.sqlite"
BUSY_TIMEOUT_S = 30.0
"""Maximum time to wait for another writer's lock."""
TABLES = """
CREATE TABLE IF NOT EXISTS lines (
    name TEXT PRIMARY KEY, run TEXT NOT NULL, order_key TEXT NOT NULL, cents INTEGER NOT NULL,
    undone INTEGER NOT NULL DEFAULT 0
);
CREATE INDEX IF NOT EXISTS by_run ON lines (run);
CREATE TABLE IF NOT EXISTS runs (
    run TEXT PRIMARY KEY, order_key TEXT NOT NULL, peer TEXT NOT NULL, fence INTEGER, stale INTEGER NOT NULL
);
CREATE TABLE IF NOT EXISTS quorate_fences (resource VARCHAR(255) PRIMARY KEY, fence BIGINT NOT NULL);
"""
"""The ledger's schema. `quorate.guards.sql` stores fencing tokens in the table `quorate_fences`."""


class LedgerLine(msgspec.Struct, frozen=True):
    """One charge in the ledger. `run` is the handler run that wrote it last."""

    name: str
    run: str
    order_key: str
    cents: int
    undone: bool


class LedgerRun(msgspec.Struct, frozen=True):
    """One call of an order handler. `fence` is its fencing token, or None if the peer started it without a quorum."""

    run: str
    order_key: str
    peer: str
    fence: int | None
    stale: bool = False


class OrderLedger(msgspec.Struct, frozen=True):
    lines: list[LedgerLine]
    runs: list[LedgerRun]


def connect(path: Path) -> sqlite3.Connection:
    """Open the ledger in autocommit mode."""
    connection = sqlite3.connect(path, timeout=BUSY_TIMEOUT_S, isolation_level=None)
    connection.execute("PRAGMA journal_mode = WAL")
    connection.execute("PRAGMA synchronous = OFF")  # The test never cuts power, so fsync is unnecessary.
    return connection


def create(path: Path) -> None:
    """Create an empty ledger."""
    connection = connect(path)
    connection.executescript(TABLES)
    connection.close()


def read(path: Path) -> OrderLedger:
    """Read all charges and all recorded handler calls from the ledger, in insertion order."""
    connection = connect(path)
    try:
        lines = connection.execute("SELECT name, run, order_key, cents, undone FROM lines ORDER BY rowid").fetchall()
        runs = connection.execute("SELECT run, order_key, peer, fence, stale FROM runs ORDER BY rowid").fetchall()
    finally:
        connection.close()
    return OrderLedger(
        [LedgerLine(name, run, key, cents, bool(undone)) for name, run, key, cents, undone in lines],
        [LedgerRun(run, key, peer, fence, bool(stale)) for run, key, peer, fence, stale in runs],
    )
