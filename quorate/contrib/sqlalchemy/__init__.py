"""Integration with SQLAlchemy 2. It needs the `sqlalchemy` extra. See docs/guide/transactions.md."""

from quorate.contrib.sqlalchemy.submissions import TransactionalSubmissions

__all__ = ["TransactionalSubmissions"]
