"""The carrier's shipments, signatures and returns, stored in a SQLite database that all local peers share.

Invariant: each step happens at most once per order. A compensation recalls only a parcel that was sent.
"""

import sqlite3
import time
from collections.abc import Iterable
from pathlib import Path

import msgspec

from examples.orders.order import Step
from examples.orders.shop.fenced_store import FencedStore, PermanentError

_SCHEMA = (
    "CREATE TABLE IF NOT EXISTS parcels (id INTEGER PRIMARY KEY, number TEXT NOT NULL, step TEXT NOT NULL,"
    " country TEXT NOT NULL, previous_id TEXT NOT NULL, fence INTEGER NOT NULL, at_ns INTEGER NOT NULL,"
    " UNIQUE (number, step))",
    "CREATE TABLE IF NOT EXISTS refusals (number TEXT, step TEXT, PRIMARY KEY (number, step)) WITHOUT ROWID",
)


class Parcel(msgspec.Struct, frozen=True):
    id: str
    number: str
    step: Step
    """SHIP sends the parcel, SIGN confirms its delivery, and RECALL and COLLECT return it to the shop."""
    country: str
    previous_id: str
    """The ID of the record (such as a stock movement) that the order's previous step created, or "" if there is none.
    """
    fence: int
    at_ns: int


class Undeliverable(PermanentError):
    """The address does not exist, or the customer did not sign."""


class Shipping:
    def __init__(self, path: Path) -> None:
        self._store = FencedStore(path, _SCHEMA)

    def close(self) -> None:
        self._store.close()

    def initialize(self, refusals: Iterable[tuple[str, Step]]) -> None:
        """Set the (order number, step) pairs that will fail as undeliverable."""
        with self._store.transaction() as connection:
            connection.executemany("INSERT INTO refusals VALUES (?, ?)", refusals)

    def send(self, step: Step, number: str, country: str, previous_id: str, fence: int) -> str:
        """Record a shipment, signature or collection for an order, and return the parcel ID.

        Repeating the call for that step changes nothing and returns the same ID.

        Raises:
            StaleFenceError: A newer attempt has superseded this one.
            Undeliverable: The carrier cannot perform this step.
        """
        with self._store.step(step, number, fence) as connection:
            existing = _find_parcel(connection, step, number)
            if existing:
                return existing
            refused = connection.execute("SELECT 1 FROM refusals WHERE number = ? AND step = ?", (number, step))
            if refused.fetchone() is not None:
                raise Undeliverable(f"order {number}: the carrier cannot complete the `{step}` step")
            return _send(connection, step, number, country, previous_id, fence)

    def undo(self, step: Step, undone: Step, number: str, country: str, previous_id: str, fence: int) -> str:
        """Recall the parcel that the step `undone` sent, and reject any later attempt of that step.

        Return the ID of the return parcel, or "" if nothing was sent.
        """
        with self._store.compensation(step, undone, number, fence) as connection:
            existing = _find_parcel(connection, step, number)
            if existing or not _find_parcel(connection, undone, number):
                return existing
            return _send(connection, step, number, country, previous_id, fence)

    def count(self) -> int:
        """Return the number of parcels shipped so far."""
        with self._store.transaction() as connection:
            row = connection.execute("SELECT count(*) FROM parcels WHERE step = ?", (Step.SHIP,)).fetchone()
            return int(row[0])

    def parcels(self) -> list[Parcel]:
        with self._store.transaction() as connection:
            rows = connection.execute(
                "SELECT id, number, step, country, previous_id, fence, at_ns FROM parcels ORDER BY id"
            ).fetchall()
        return [Parcel(f"parcel-{row[0]}", row[1], Step(row[2]), *row[3:]) for row in rows]


def _find_parcel(connection: sqlite3.Connection, step: Step, number: str) -> str:
    """Return the ID of the step's parcel, or "" if there is none."""
    row = connection.execute("SELECT id FROM parcels WHERE number = ? AND step = ?", (number, step)).fetchone()
    return "" if row is None else f"parcel-{row[0]}"


def _send(connection: sqlite3.Connection, step: Step, number: str, country: str, previous_id: str, fence: int) -> str:
    row = connection.execute(
        "INSERT INTO parcels (number, step, country, previous_id, fence, at_ns) VALUES (?, ?, ?, ?, ?, ?)",
        (number, step, country, previous_id, fence, time.monotonic_ns()),
    )
    return f"parcel-{row.lastrowid}"
