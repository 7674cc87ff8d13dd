"""Order-processing handlers of the orders workload.

The handlers write to an external SQLite ledger and normally check the attempt's fencing token. Attempts on the minority
side of a network partition have no token. `charge` therefore also deduplicates by order number, and a duplicate `pack`
is undone by `unpack`.
"""

import contextlib
import itertools
import os
import sqlite3
from collections.abc import Iterator
from pathlib import Path

import quorate
from quorate.guards import FenceRejectedError, sql
from tests.netsim.orders import ledger
from tests.netsim.orders.order import CHARGE, PACK, UNPACK

_calls = itertools.count(1)

_INSERT = "INSERT INTO lines (name, run, order_key, cents) VALUES (:name, :run, :order, :cents)"
_INSERT_ONCE = f"{_INSERT} ON CONFLICT (name) DO NOTHING"
_UPSERT = f"{_INSERT} ON CONFLICT (name) DO UPDATE SET run = :run, undone = 0"
_RECORD_RUN = "INSERT INTO runs (run, order_key, peer, fence, stale) VALUES (:run, :order, :peer, :fence, :stale)"


@contextlib.contextmanager
def _transaction() -> Iterator[sqlite3.Connection]:
    database = ledger.connect(Path(os.environ["QUORATE_LIVE_EFFECTS"]) / ledger.FILE)
    try:
        database.execute("BEGIN IMMEDIATE")
        yield database
        database.execute("COMMIT")
    finally:
        database.close()  # Closing rolls back an uncommitted transaction.


def _simulate_work(seconds: float) -> str:
    """Sleep to simulate work, and return an ID that is unique to this execution of the handler.

    A retry sleeps for less time, so that it can finish while the task's first attempt is still running.
    """
    context = quorate.current()
    context.sleep(seconds if context.attempt == 1 else seconds / 10)
    return f"{os.environ['QUORATE_LIVE_PEER']}-{os.getpid()}-{next(_calls)}"


def _write_entry(statement: str, name: str, run: str, order: str, cents: int) -> dict[str, str]:
    """Write an entry to the external ledger, and return two execution IDs.

    The first identifies this execution of the handler. The second identifies the execution whose entry is now in the
    ledger, which is an earlier one if this write was ignored as a duplicate.

    If the fencing token is stale, record the rejected execution and raise `FenceRejectedError`.
    """
    context = quorate.current()
    line = {"name": name, "run": run, "order": order, "cents": cents, "fence": context.fence, "stale": 0}
    line["peer"] = os.environ["QUORATE_LIVE_PEER"]
    try:
        with _transaction() as database:
            if context.fence is not None:
                sql.check_fence(database, context.task, context.fence)
            database.execute(statement, line)
            database.execute(_RECORD_RUN, line)
            ((first,),) = database.execute("SELECT run FROM lines WHERE name = :name", line)
    except FenceRejectedError:
        with _transaction() as database:
            database.execute(_RECORD_RUN, {**line, "stale": 1})
        raise
    return {"run": run, "line": first}


@quorate.task(CHARGE, idempotent=True)
def charge(order: str, cents: int, seconds: float) -> dict[str, str]:
    """Charge an order once, using its number as the idempotency key."""
    return _write_entry(_INSERT_ONCE, order, _simulate_work(seconds), order, cents)


@quorate.task(PACK)
def pack(order: str, cents: int, seconds: float) -> dict[str, str]:
    """Record in the external ledger that an order was packed.

    Normally each task has one ledger entry, which a retry overwrites. An attempt on the minority side of a network
    partition has no fencing token and adds a separate entry, which `unpack` can undo later.
    """
    context, run = quorate.current(), _simulate_work(seconds)
    if context.fence is None:
        return _write_entry(_INSERT, run, run, order, cents)
    return _write_entry(_UPSERT, context.task, run, order, cents)


@quorate.task(UNPACK, idempotent=True)
def unpack(run: str) -> None:
    """Undo one execution of `pack`. This does nothing if a later attempt has overwritten its ledger entry."""
    with _transaction() as database:
        database.execute("UPDATE lines SET undone = 1 WHERE run = ?", (run,))
