"""Use distributed locks, semaphores and leader elections.

Run with `python -m examples.guide.locks examples/guide/cluster.yaml a`.
"""

import sqlite3
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import quorate
from quorate.context import OperationFailedError


def create(ledger: Path) -> None:
    with closing(sqlite3.connect(ledger)) as database, database:
        database.execute("CREATE TABLE IF NOT EXISTS ledger (id INTEGER PRIMARY KEY, balance INTEGER, fence INTEGER)")
        database.execute("INSERT OR IGNORE INTO ledger VALUES (1, 0, 0)")


def add(ledger: Path, cents: int, fence: int) -> bool:
    """Add to the balance. Return False if a newer lock holder has already written to the ledger."""
    with closing(sqlite3.connect(ledger, timeout=30)) as database, database:
        changed = database.execute(
            "UPDATE ledger SET balance = balance + :cents, fence = :fence WHERE id = 1 AND fence <= :fence",
            {"cents": cents, "fence": fence},
        )
        return changed.rowcount == 1


def balance(ledger: Path) -> int:
    with closing(sqlite3.connect(ledger)) as database:
        return int(database.execute("SELECT balance FROM ledger").fetchone()[0])


@quorate.task("guide.close_books")
def close_books(day: str) -> str:
    """Close a day's accounts while holding a lock.

    The lock is released in the same commit as the task's result. If the lock was lost before then, neither the result
    nor the key-value write is committed.
    """
    context = quorate.current()
    try:
        held = context.lock("books", wait=0).acquire()
    except OperationFailedError as error:
        return error.reason
    context.put(f"closed.{day}", held.fence)
    context.release(held)
    return "closed"


HANDLERS = (close_books,)


def run(client: quorate.Client, ledger: Path) -> dict[str, Any]:
    create(ledger)

    def deposit(cents: int) -> int:
        with client.lock("ledger", ttl=10) as grant:
            assert add(ledger, cents, grant.fence)
            return grant.fence

    with ThreadPoolExecutor(4) as pool:
        fences = list(pool.map(deposit, [1, 2, 3, 4]))
    return {
        "balance": balance(ledger),
        "stale token accepted": add(ledger, 100, min(fences)),
        "while locked": while_locked(client, lambda: client.run(close_books, "monday")),
        "later": client.run(close_books, "monday"),
        "third permit": exceed_permits(client),
        "leader": elect_leader(client),
    }


def while_locked(client: quorate.Client, meanwhile: Callable[[], Any]) -> Any:
    with client.lock("books", "archive"):  # Acquires both locks atomically.
        return meanwhile()


def exceed_permits(client: quorate.Client) -> str:
    gateway = client.semaphore("gateway", 2, wait=0)
    with gateway, gateway:
        try:
            gateway.acquire()
        except quorate.ConflictError as error:
            return error.kind
    return "granted"


def elect_leader(client: quorate.Client) -> Any:
    """Win a leader election, and return the value that the winner publishes to other clients."""
    with client.election("head", "10.0.0.7:80"):
        leader = client.election("head").leader()
        return leader.value if leader else None


def main() -> None:
    file, peer_id = sys.argv[1:]
    with (
        TemporaryDirectory() as directory,
        quorate.Peer(file, peer_id, HANDLERS) as peer,
        quorate.Client([peer.url]) as client,
    ):
        for label, value in run(client, Path(directory) / "ledger.db").items():
            print(f"{label}: {value}")


if __name__ == "__main__":
    main()
