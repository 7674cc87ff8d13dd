"""What the carrier does, in one SQLite file that the peers of this machine share: parcels out and back, signatures.

Law: each step is done once for an order, however often it is asked for. What undoes a step brings back what that step
sent, and nothing if it sent nothing.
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
    " country TEXT NOT NULL, because TEXT NOT NULL, fence INTEGER NOT NULL, at_ns INTEGER NOT NULL,"
    " UNIQUE (number, step))",
    "CREATE TABLE IF NOT EXISTS refusals (number TEXT, step TEXT, PRIMARY KEY (number, step)) WITHOUT ROWID",
)


class Parcel(msgspec.Struct, frozen=True):
    id: str
    number: str
    step: Step
    """SHIP: to the customer; SIGN: handed over at the door; RECALL, COLLECT: back to us."""
    country: str
    because: str
    """The movement that took the goods off the shelf; "" for the first step."""
    fence: int
    at_ns: int


class Undeliverable(PermanentError):
    """There is no such address, or nobody there who signs."""


class Shipping:
    def __init__(self, path: Path) -> None:
        self._store = FencedStore(path, _SCHEMA)

    def close(self) -> None:
        self._store.close()

    def initialize(self, refusals: Iterable[tuple[str, Step]]) -> None:
        """What the carrier will not be able to do, by order number; once, before the first order."""
        with self._store.transaction() as connection:
            connection.executemany("INSERT INTO refusals VALUES (?, ?)", refusals)

    def send(self, step: Step, number: str, country: str, because: str, fence: int) -> str:
        """The parcel's id; asked again for the same order, the first one's.

        Raises:
            StaleFence: this attempt is no longer the holder of its task.
            Undeliverable: and nothing is changed.
        """
        with self._store.step(step, number, fence) as connection:
            before = _find_parcel(connection, step, number)
            if before:
                return before
            refused = connection.execute("SELECT 1 FROM refusals WHERE number = ? AND step = ?", (number, step))
            if refused.fetchone() is not None:
                raise Undeliverable(f"order {number}: the carrier cannot {step} it")
            return _send(connection, step, number, country, because, fence)

    def undo(self, step: Step, undone: Step, number: str, country: str, because: str, fence: int) -> str:
        """The parcel back, or "" if `undone` never sent any; it will not do so any more.

        Raises:
            StaleFence: this attempt is no longer the holder of its task.
        """
        with self._store.compensation(step, undone, number, fence) as connection:
            before = _find_parcel(connection, step, number)
            if before or not _find_parcel(connection, undone, number):
                return before
            return _send(connection, step, number, country, because, fence)

    def count(self) -> int:
        """Parcels sent to customers so far."""
        with self._store.transaction() as connection:
            row = connection.execute("SELECT count(*) FROM parcels WHERE step = ?", (Step.SHIP,)).fetchone()
            return int(row[0])

    def parcels(self) -> list[Parcel]:
        with self._store.transaction() as connection:
            rows = connection.execute(
                "SELECT id, number, step, country, because, fence, at_ns FROM parcels ORDER BY id"
            ).fetchall()
        return [Parcel(f"parcel-{row[0]}", row[1], Step(row[2]), *row[3:]) for row in rows]


def _find_parcel(connection: sqlite3.Connection, step: Step, number: str) -> str:
    """The parcel that there is; "" if there is none."""
    row = connection.execute("SELECT id FROM parcels WHERE number = ? AND step = ?", (number, step)).fetchone()
    return "" if row is None else f"parcel-{row[0]}"


def _send(connection: sqlite3.Connection, step: Step, number: str, country: str, because: str, fence: int) -> str:
    row = connection.execute(
        "INSERT INTO parcels (number, step, country, because, fence, at_ns) VALUES (?, ?, ?, ?, ?, ?)",
        (number, step, country, because, fence, time.monotonic_ns()),
    )
    return f"parcel-{row.lastrowid}"
