"""A shared SQLite database that checks fencing tokens.

Invariant: the stored token for each order and step never decreases. An attempt with a lower token has been superseded,
for example after a freeze, and is rejected before it writes. Each step is one transaction.
"""

import sqlite3
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from examples.orders.order import Step

# A peer that is frozen inside a transaction holds the database lock until it resumes, so other peers must wait.
LOCK_TIMEOUT_S = 30.0

_FENCES = (
    "CREATE TABLE IF NOT EXISTS fences (step TEXT, number TEXT, fence INTEGER NOT NULL, PRIMARY KEY (step, number))"
    " WITHOUT ROWID"
)


class StaleFenceError(Exception):
    """A newer attempt of the same step has already accessed the database."""


class PermanentError(Exception):
    """The step cannot succeed, so it must not be retried."""


# Greater than every real fencing token.
MAX_FENCE = 2**63 - 1


class FencedStore:
    """A per-process connection that runs one transaction at a time. SQLite's locking isolates processes."""

    def __init__(self, path: Path, schema: tuple[str, ...]) -> None:
        self._lock = threading.Lock()
        self._connection = sqlite3.connect(path, timeout=LOCK_TIMEOUT_S, isolation_level=None, check_same_thread=False)
        # In WAL mode, readers do not block writers and a killed process leaves no partial writes. The demo does not
        # simulate power loss, so NORMAL synchronization is sufficient.
        self._connection.execute("PRAGMA journal_mode=WAL")
        self._connection.execute("PRAGMA synchronous=NORMAL")
        for statement in (_FENCES, *schema):
            self._connection.execute(statement)

    def close(self) -> None:
        self._connection.close()

    @contextmanager
    def transaction(self) -> Iterator[sqlite3.Connection]:
        """Open a transaction that commits on success and rolls back on any exception."""
        with self._lock:
            self._connection.execute("BEGIN IMMEDIATE")
            try:
                yield self._connection
            except BaseException:
                self._connection.execute("ROLLBACK")
                raise
            self._connection.execute("COMMIT")

    @contextmanager
    def step(self, step: Step, number: str, fence: int) -> Iterator[sqlite3.Connection]:
        """Open a transaction for one attempt of a step.

        Raises:
            StaleFenceError: A higher fencing token has already been used for this step.
        """
        with self.transaction() as connection:
            row = connection.execute(
                "SELECT fence FROM fences WHERE step = ? AND number = ?", (step, number)
            ).fetchone()
            if row is not None and row[0] > fence:
                raise StaleFenceError(
                    f"{step} of {number} is stale: it has fence {fence}, but {row[0]} was already used"
                )
            connection.execute("INSERT OR REPLACE INTO fences VALUES (?, ?, ?)", (step, number, fence))
            yield connection

    @contextmanager
    def compensation(self, step: Step, undone: Step, number: str, fence: int) -> Iterator[sqlite3.Connection]:
        """Open a transaction for undoing the order step `undone`.

        Any attempt of that step that arrives later is rejected, so that it cannot redo the work.
        """
        with self.step(step, number, fence) as connection:
            connection.execute("INSERT OR REPLACE INTO fences VALUES (?, ?, ?)", (undone, number, MAX_FENCE))
            yield connection
