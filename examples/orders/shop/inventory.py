"""What lies in the warehouses, in one SQLite file that the peers of this machine share.

Law: a step moves an order's goods once, however often it is asked; the shelf and the record of the movement change
together; no shelf goes below zero. What undoes a step moves back what that step moved, and nothing if it moved nothing.
"""

import sqlite3
import time
from collections.abc import Iterable, Mapping
from pathlib import Path

import msgspec

from examples.orders.order import Step
from examples.orders.shop.fenced_store import FencedStore, PermanentError

_SCHEMA = (
    "CREATE TABLE IF NOT EXISTS stock (warehouse TEXT PRIMARY KEY, on_hand INTEGER NOT NULL CHECK (on_hand >= 0))"
    " WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS movements (id INTEGER PRIMARY KEY, number TEXT NOT NULL, step TEXT NOT NULL,"
    " warehouse TEXT NOT NULL, change INTEGER NOT NULL, because TEXT NOT NULL, fence INTEGER NOT NULL,"
    " at_ns INTEGER NOT NULL, UNIQUE (number, step))",
    "CREATE TABLE IF NOT EXISTS sold_out (number TEXT PRIMARY KEY) WITHOUT ROWID",
)


class Movement(msgspec.Struct, frozen=True):
    id: str
    number: str
    step: Step
    warehouse: str
    change: int
    because: str
    """What the step before told: a receipt, a parcel; "" for the first step."""
    fence: int
    at_ns: int


class NoSuchWarehouse(Exception):
    """The order names a warehouse that was never stocked."""


class SoldOut(PermanentError):
    """What the order asks for is not there, and will not be."""


class Inventory:
    def __init__(self, path: Path) -> None:
        self._store = FencedStore(path, _SCHEMA)

    def close(self) -> None:
        self._store.close()

    def initialize(self, stock: Mapping[str, int], sold_out: Iterable[str]) -> None:
        """Put the opening stock on the shelves; once, before the first order. sold_out: numbers of the orders that ask
        for what there is no more of.
        """
        with self._store.transaction() as connection:
            connection.executemany("INSERT INTO sold_out VALUES (?)", ((number,) for number in sold_out))
            connection.executemany("INSERT INTO stock VALUES (?, ?)", stock.items())

    def move(self, step: Step, number: str, warehouse: str, change: int, because: str, fence: int) -> str:
        """The movement's id; asked again for the same order, the first one's.

        Raises:
            StaleFence: this attempt is no longer the holder of its task.
            SoldOut: and nothing is changed.
            NoSuchWarehouse: it has no shelf.
            sqlite3.IntegrityError: not enough on the shelf.
        """
        with self._store.step(step, number, fence) as connection:
            before = _find_movement(connection, step, number)
            if before:
                return before
            if connection.execute("SELECT 1 FROM sold_out WHERE number = ?", (number,)).fetchone() is not None:
                raise SoldOut(f"order {number}: what it asks for is sold out")
            return _move(connection, step, number, warehouse, change, because, fence)

    def undo(self, step: Step, undone: Step, number: str, warehouse: str, change: int, because: str, fence: int) -> str:
        """The movement back, or "" if `undone` never moved anything; it will not do so any more.

        Raises:
            StaleFence: this attempt is no longer the holder of its task.
        """
        with self._store.compensation(step, undone, number, fence) as connection:
            before = _find_movement(connection, step, number)
            if before or not _find_movement(connection, undone, number):
                return before
            return _move(connection, step, number, warehouse, change, because, fence)

    def stock(self) -> dict[str, int]:
        with self._store.transaction() as connection:
            return dict(connection.execute("SELECT warehouse, on_hand FROM stock").fetchall())

    def movements(self) -> list[Movement]:
        with self._store.transaction() as connection:
            rows = connection.execute(
                "SELECT id, number, step, warehouse, change, because, fence, at_ns FROM movements ORDER BY id"
            ).fetchall()
        return [Movement(f"movement-{row[0]}", row[1], Step(row[2]), *row[3:]) for row in rows]


def _find_movement(connection: sqlite3.Connection, step: Step, number: str) -> str:
    """The movement that there is; "" if there is none."""
    row = connection.execute("SELECT id FROM movements WHERE number = ? AND step = ?", (number, step)).fetchone()
    return "" if row is None else f"movement-{row[0]}"


def _move(
    connection: sqlite3.Connection, step: Step, number: str, warehouse: str, change: int, because: str, fence: int
) -> str:
    found = connection.execute(
        "UPDATE stock SET on_hand = on_hand + ? WHERE warehouse = ?", (change, warehouse)
    ).rowcount
    if found == 0:
        raise NoSuchWarehouse(f"order {number}: no warehouse {warehouse!r}")
    row = connection.execute(
        "INSERT INTO movements (number, step, warehouse, change, because, fence, at_ns) VALUES (?, ?, ?, ?, ?, ?, ?)",
        (number, step, warehouse, change, because, fence, time.monotonic_ns()),
    )
    return f"movement-{row.lastrowid}"
