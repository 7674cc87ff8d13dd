"""Integration with SQLAlchemy 2. It needs the `sqlalchemy` extra. See `quorate docs guide/transactions`."""

import sqlalchemy

if sqlalchemy.__version__.startswith(("0.", "1.")):
    raise ImportError(
        f"transactional submissions need SQLAlchemy 2, but {sqlalchemy.__version__} is installed; upgrade it, or call "
        "the task's own `submit` after the commit"
    )

from quorate.contrib.sqlalchemy.submissions import TransactionalSubmissions

__all__ = ["TransactionalSubmissions"]
