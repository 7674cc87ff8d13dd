"""Warehouse stock, stored in a SQLite database that all local peers share.

Invariant: each step moves an order's goods at most once. The stock level and the movement record change atomically, and
stock never becomes negative. A compensation reverses only a movement that happened.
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
    " warehouse TEXT NOT NULL, change INTEGER NOT NULL, previous_id TEXT NOT NULL, fence INTEGER NOT NULL,"
    " at_ns INTEGER NOT NULL, UNIQUE (number, step))",
    "CREATE TABLE IF NOT EXISTS sold_out (number TEXT PRIMARY KEY) WITHOUT ROWID",
)


class Movement(msgspec.Struct, frozen=True):
    id: str
    number: str
    step: Step
    warehouse: str
    change: int
    previous_id: str
    """The receipt or parcel ID from the previous step, or "" for the first step."""
    fence: int
    at_ns: int


class NoSuchWarehouse(Exception):
    """The order names a warehouse that was never stocked."""


class SoldOut(PermanentError):
    """The ordered goods are permanently out of stock."""


class Inventory:
    def __init__(self, path: Path) -> None:
        self._store = FencedStore(path, _SCHEMA)

    def close(self) -> None:
        self._store.close()

    def initialize(self, stock: Mapping[str, int], sold_out: Iterable[str]) -> None:
        """Set the initial stock levels, and record which orders must fail because their goods are sold out."""
        with self._store.transaction() as connection:
            connection.executemany("INSERT INTO sold_out VALUES (?)", ((number,) for number in sold_out))
            connection.executemany("INSERT INTO stock VALUES (?, ?)", stock.items())

    def move(self, step: Step, number: str, warehouse: str, change: int, previous_id: str, fence: int) -> str:
        """Change the stock for one step of an order, and return the ID of the stock movement.

        Repeating the call for that step changes nothing and returns the same ID.

        Raises:
            StaleFenceError: A newer attempt has superseded this one.
            SoldOut: The goods are sold out.
            NoSuchWarehouse: The warehouse does not exist.
            sqlite3.IntegrityError: The stock would become negative.
        """
        with self._store.step(step, number, fence) as connection:
            existing = _find_movement(connection, step, number)
            if existing:
                return existing
            if connection.execute("SELECT 1 FROM sold_out WHERE number = ?", (number,)).fetchone() is not None:
                raise SoldOut(f"order {number}: the goods are sold out")
            return _move(connection, step, number, warehouse, change, previous_id, fence)

    def undo(
        self, step: Step, undone: Step, number: str, warehouse: str, change: int, previous_id: str, fence: int
    ) -> str:
        """Reverse the stock movement of the step `undone`, and reject any later attempt of that step.

        Return the ID of the reversing movement, or "" if the step never moved any stock.
        """
        with self._store.compensation(step, undone, number, fence) as connection:
            existing = _find_movement(connection, step, number)
            if existing or not _find_movement(connection, undone, number):
                return existing
            return _move(connection, step, number, warehouse, change, previous_id, fence)

    def stock(self) -> dict[str, int]:
        with self._store.transaction() as connection:
            return dict(connection.execute("SELECT warehouse, on_hand FROM stock").fetchall())

    def movements(self) -> list[Movement]:
        with self._store.transaction() as connection:
            rows = connection.execute(
                "SELECT id, number, step, warehouse, change, previous_id, fence, at_ns FROM movements ORDER BY id"
            ).fetchall()
        return [Movement(f"movement-{row[0]}", row[1], Step(row[2]), *row[3:]) for row in rows]


def _find_movement(connection: sqlite3.Connection, step: Step, number: str) -> str:
    """Return the ID of the step's movement, or "" if there is none."""
    row = connection.execute("SELECT id FROM movements WHERE number = ? AND step = ?", (number, step)).fetchone()
    return "" if row is None else f"movement-{row[0]}"


def _move(
    connection: sqlite3.Connection, step: Step, number: str, warehouse: str, change: int, previous_id: str, fence: int
) -> str:
    found = connection.execute(
        "UPDATE stock SET on_hand = on_hand + ? WHERE warehouse = ?", (change, warehouse)
    ).rowcount
    if found == 0:
        raise NoSuchWarehouse(f"order {number}: the warehouse {warehouse!r} does not exist")
    row = connection.execute(
        "INSERT INTO movements (number, step, warehouse, change, previous_id, fence, at_ns)"
        " VALUES (?, ?, ?, ?, ?, ?, ?)",
        (number, step, warehouse, change, previous_id, fence, time.monotonic_ns()),
    )
    return f"movement-{row.lastrowid}"
