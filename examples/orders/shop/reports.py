"""Scheduled reports, stored in a SQLite database that all local peers share."""

import time
from pathlib import Path

import msgspec

from examples.orders.order import Step
from examples.orders.shop.fenced_store import FencedStore

_SCHEMA = (
    "CREATE TABLE IF NOT EXISTS reports (task TEXT PRIMARY KEY, parcels INTEGER NOT NULL, fence INTEGER NOT NULL,"
    " at_ns INTEGER NOT NULL) WITHOUT ROWID",
)


class Report(msgspec.Struct, frozen=True):
    task: str
    parcels: int
    """Number of parcels shipped at the time of the report."""
    fence: int
    at_ns: int


class Reports:
    def __init__(self, path: Path) -> None:
        self._store = FencedStore(path, _SCHEMA)

    def close(self) -> None:
        self._store.close()

    def file(self, task: str, parcels: int, fence: int) -> None:
        """Store a task's report, unless that task has already stored one.

        Raise `StaleFenceError` if a newer attempt of the task has already accessed the database.
        """
        with self._store.step(Step.REPORT, task, fence) as connection:
            row = (task, parcels, fence, time.monotonic_ns())
            connection.execute("INSERT OR IGNORE INTO reports VALUES (?, ?, ?, ?)", row)

    def all(self) -> list[Report]:
        with self._store.transaction() as connection:
            rows = connection.execute("SELECT task, parcels, fence, at_ns FROM reports ORDER BY at_ns").fetchall()
        return [Report(*row) for row in rows]
