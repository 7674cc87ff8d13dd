"""The application: a shop takes an order, and the head office books it."""

import sqlite3
from contextlib import closing
from pathlib import Path

import quorate
from quorate.guards import sql


@quorate.task("office.book")
def book(order: str) -> None:
    """Count an order at the head office. The write commits atomically with the result, so it happens once per task."""
    context = quorate.current()
    count, version = context.get(f"booked.{order}")
    context.put(f"booked.{order}", (count or 0) + 1, expect=version)


class Shop:
    """A shop with its own SQLite database. `name` is also its namespace, and `client` connects to its own peers."""

    def __init__(self, name: str, client: quorate.Client, database: Path) -> None:
        self.name = name
        self._client = client
        self._database = database
        with closing(sqlite3.connect(database)) as connection:
            connection.execute(sql.TABLE)
            connection.execute("CREATE TABLE IF NOT EXISTS orders (id TEXT PRIMARY KEY, fence INTEGER NOT NULL)")

    def take_order(self, order: str) -> None:
        """Record an order locally and send it to the head office. This works while the head office is unreachable."""
        # The lock is in the shop's namespace, so the shop's own shard grants it. The long TTL keeps a till on a
        # busy machine from losing the lock, but the other tills would wait that long for one that has crashed.
        with self._client.lock("ledger", ttl=120, namespace=self.name) as grant:
            self.record(order, grant.fence)
        # If the head office is unreachable, a local peer stores the task on disk and delivers it later. The key
        # prevents a duplicate if the client has to repeat the request on another peer.
        self._client.outbox.put({**book.request(order), "namespace": "office", "key": order})

    def record(self, order: str, fence: int) -> None:
        """Insert an order. Raises `FenceRejectedError` if a later holder of the lock has already written."""
        with closing(sqlite3.connect(self._database)) as connection, connection:
            sql.check_fence(connection, "ledger", fence)
            connection.execute("INSERT INTO orders VALUES (?, ?)", (order, fence))

    def ledger(self) -> dict[str, int]:
        """Return the fencing token of each order, in the order in which they were recorded."""
        with closing(sqlite3.connect(self._database)) as connection:
            return dict(connection.execute("SELECT id, fence FROM orders ORDER BY rowid"))
