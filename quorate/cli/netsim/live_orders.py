"""The application that peers serve when `quorate netsim live --work orders` cuts them off: it takes money.

Law: each handler guards its line of the book as `docs/guide/fences.md` and `docs/guide/islands.md` tell users to. With
a fence, by the fence; on an island, which has none, by the order's number, or the line is one that can be undone.
"""

import contextlib
import itertools
import os
import sqlite3
from collections.abc import Iterator
from pathlib import Path

import quorate
from quorate.guards import FenceRejectedError, sql
from quorate.netsim.live.orders import ledger
from quorate.netsim.live.orders.order import CHARGE, PACK, UNPACK

_calls = itertools.count(1)

_INSERT = "INSERT INTO lines (name, run, order_key, cents) VALUES (:name, :run, :order, :cents)"
_INSERT_ONCE = f"{_INSERT} ON CONFLICT (name) DO NOTHING"
_UPSERT = f"{_INSERT} ON CONFLICT (name) DO UPDATE SET run = :run, undone = 0"
_RECORD_RUN = "INSERT INTO runs (run, order_key, peer, fence, stale) VALUES (:run, :order, :peer, :fence, :stale)"


@contextlib.contextmanager
def _transaction() -> Iterator[sqlite3.Connection]:
    """All of it, or nothing where an error comes out."""
    book = ledger.connect(Path(os.environ["QUORATE_LIVE_EFFECTS"]) / ledger.FILE)
    try:
        book.execute("BEGIN IMMEDIATE")
        yield book
        book.execute("COMMIT")
    finally:
        book.close()  # which takes back what was not committed


def _simulate_work(seconds: float) -> str:
    """The name of this run, when its work is done. A later attempt is quick, so that it may overtake the first."""
    context = quorate.current()
    context.sleep(seconds if context.attempt == 1 else seconds / 10)
    return f"{os.environ['QUORATE_LIVE_PEER']}-{os.getpid()}-{next(_calls)}"


def _write_entry(statement: str, name: str, run: str, order: str, cents: int) -> dict[str, str]:
    """The line of that name is there. Gives this run, and the one whose line it is. Raises Stale."""
    context = quorate.current()
    line = {"name": name, "run": run, "order": order, "cents": cents, "fence": context.fence, "stale": 0}
    line["peer"] = os.environ["QUORATE_LIVE_PEER"]
    try:
        with _transaction() as book:
            if context.fence is not None:
                sql.check_fence(book, context.task, context.fence)
            book.execute(statement, line)
            book.execute(_RECORD_RUN, line)
            ((first,),) = book.execute("SELECT run FROM lines WHERE name = :name", line)
    except FenceRejectedError:
        with _transaction() as book:
            book.execute(_RECORD_RUN, {**line, "stale": 1})
        raise
    return {"run": run, "line": first}


@quorate.task(CHARGE, idempotent=True)
def charge(order: str, cents: int, seconds: float) -> dict[str, str]:
    """Charged by its number, so once, whoever comes first."""
    return _write_entry(_INSERT_ONCE, order, _simulate_work(seconds), order, cents)


@quorate.task(PACK)
def pack(order: str, cents: int, seconds: float) -> dict[str, str]:
    """Each packing makes a parcel. With a fence a later attempt takes over the parcel of the earlier one."""
    context, run = quorate.current(), _simulate_work(seconds)
    if context.fence is None:
        return _write_entry(_INSERT, run, run, order, cents)
    return _write_entry(_UPSERT, context.task, run, order, cents)


@quorate.task(UNPACK, idempotent=True)
def unpack(run: str) -> None:
    """Of a parcel that was taken over since, nothing is left to undo."""
    with _transaction() as book:
        book.execute("UPDATE lines SET undone = 1 WHERE run = ?", (run,))
