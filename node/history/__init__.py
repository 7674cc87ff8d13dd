"""Task history: each peer stores finished tasks in a local SQLite database."""

from quorate.node.history.database import FILE_NAME, HistoryError
from quorate.node.history.store import SqliteHistory

__all__ = ["FILE_NAME", "HistoryError", "SqliteHistory"]
