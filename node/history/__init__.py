"""Ended tasks in an SQLite file per peer: `SqliteHistory` is `ports.History`."""

from quorate.node.history.database import FILE_NAME, HistoryError
from quorate.node.history.store import RetentionFloor, SqliteHistory

__all__ = ["FILE_NAME", "HistoryError", "RetentionFloor", "SqliteHistory"]
