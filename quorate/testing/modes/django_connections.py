"""Let an attempt work in the transaction of a Django test. This module does nothing in a project without Django.

Invariants:
- An attempt cannot close a connection of the test.
- The writes of a failed attempt remain, as they do in autocommit mode. Only a database error that has broken the
  test's transaction rolls them back, so that a retry and the test can continue.
- Nothing that this module executes counts towards `assertNumQueries`.
"""

import asyncio
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any
from unittest.mock import patch


def is_django_configured() -> bool:
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    return settings is not None and settings.configured


def list_test_connections() -> list[Any]:
    """Return the connections of the calling test. This does not connect to a database."""
    if not is_django_configured():
        return []
    from asgiref.sync import AsyncToSync
    from django.db import connections

    if asyncio._get_running_loop() is None:
        return list(connections.all())
    # Django runs an async test on a new thread, but its queries on the thread that waits for it.
    executor = getattr(AsyncToSync.executors, "current", None)
    return [] if executor is None else list(executor.submit(connections.all).result())


@contextmanager
def borrow_connections(test_connections: Sequence[Any]) -> Iterator[list[Any]]:
    """Give the calling thread the test's connection to each database to which it has none, and yield all of its own."""
    if not test_connections:
        yield []
        return
    from django.db import connections

    own = {each.alias: each for each in connections.all(initialized_only=True)}
    with ExitStack() as stack:
        for lent in test_connections:
            replaced = own.get(lent.alias)
            if replaced is None:
                stack.callback(connections.__delitem__, lent.alias)
            elif replaced is not lent and replaced.connection is None:
                stack.callback(connections.__setitem__, lent.alias, replaced)
            else:
                continue
            lent.inc_thread_sharing()
            stack.callback(lent.dec_thread_sharing)
            connections[lent.alias] = lent
        yield connections.all(initialized_only=True)


@contextmanager
def share_transactions(test_connections: Sequence[Any]) -> Iterator[None]:
    """Run an attempt in the open transactions of its caller."""
    with borrow_connections(test_connections) as connections, ExitStack() as stack:
        for connection in connections:
            if connection.in_atomic_block and not connection.needs_rollback:
                stack.enter_context(patch.object(connection, "close", lambda: None))
                stack.enter_context(_contain_errors(connection))
        yield


@contextmanager
def _contain_errors(connection: Any) -> Iterator[None]:
    from django.db import Error

    with hide_queries(connection):
        savepoint = connection.savepoint()
    try:
        yield
    finally:
        with hide_queries(connection):
            try:
                connection.savepoint_commit(savepoint)
            except Error:
                connection.needs_rollback = False
                connection.savepoint_rollback(savepoint)


@contextmanager
def hide_queries(connection: Any) -> Iterator[None]:
    """Keep the queries of a block out of the connection's log."""
    with patch.object(connection, "queries_log", type(connection.queries_log)(maxlen=0)):
        yield
