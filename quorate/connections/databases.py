"""Recognizes the errors of database drivers after which an application's connection must be replaced."""

READ_ONLY_SQLSTATE = "25006"


def is_read_only_error(error: BaseException | None) -> bool:
    """Return whether PostgreSQL has refused a write, as a server does that a failover has demoted."""
    # psycopg 2 uses the second name.
    return READ_ONLY_SQLSTATE in (getattr(error, "sqlstate", None), getattr(error, "pgcode", None))
