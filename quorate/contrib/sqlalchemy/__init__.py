"""Integration with SQLAlchemy 2. It needs the `sqlalchemy` extra. See `quorate docs guide/transactions`."""

from quorate.contrib.sqlalchemy.submissions import TransactionalSubmissions

__all__ = ["TransactionalSubmissions"]
