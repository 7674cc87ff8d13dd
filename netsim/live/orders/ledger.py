"""The book: one SQLite file that all handlers write and no peer knows.

Laws
- A line says what was taken, by which run, for which order; one that was undone stays, and says so.
- Whoever writes or finds a line signs in the same transaction, so that every attempt that did its work is known. Who
  was refused because its fence was stale signs too, and says so.
"""

import sqlite3
from pathlib import Path

import msgspec

FILE = "book.sqlite"
BUSY_TIMEOUT_S = 30.0
"""For the others who write."""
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
"""The last is that of `quorate.guards.sql`."""


class LedgerLine(msgspec.Struct, frozen=True):
    """`run`: that it is of now."""

    name: str
    run: str
    order_key: str
    cents: int
    undone: bool


class LedgerRun(msgspec.Struct, frozen=True):
    """One call of a handler. fence: None where an island had none to give."""

    run: str
    order_key: str
    peer: str
    fence: int | None
    stale: bool = False


class OrderLedger(msgspec.Struct, frozen=True):
    lines: list[LedgerLine]
    runs: list[LedgerRun]


def connect(path: Path) -> sqlite3.Connection:
    """Each statement by itself, until somebody says BEGIN."""
    book = sqlite3.connect(path, timeout=BUSY_TIMEOUT_S, isolation_level=None)
    book.execute("PRAGMA journal_mode = WAL")
    book.execute("PRAGMA synchronous = OFF")  # no machine dies here, only processes could
    return book


def create(path: Path) -> None:
    """An empty one."""
    book = connect(path)
    book.executescript(TABLES)
    book.close()


def read(path: Path) -> OrderLedger:
    """All of it, in the order in which it was first written."""
    book = connect(path)
    try:
        lines = book.execute("SELECT name, run, order_key, cents, undone FROM lines ORDER BY rowid").fetchall()
        runs = book.execute("SELECT run, order_key, peer, fence, stale FROM runs ORDER BY rowid").fetchall()
    finally:
        book.close()
    return OrderLedger(
        [LedgerLine(name, run, key, cents, bool(undone)) for name, run, key, cents, undone in lines],
        [LedgerRun(run, key, peer, fence, bool(stale)) for run, key, peer, fence, stale in runs],
    )
