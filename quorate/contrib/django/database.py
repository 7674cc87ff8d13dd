"""Attempt middleware that manages Django's database connections, as Django does around each request.

Invariants:
- An attempt never starts with a connection that the server has closed, even without `CONN_HEALTH_CHECKS`.
- A transaction that an attempt leaves open is rolled back. On a thread that async attempts share, the call that leaves
  it open fails, unless the setting `AUTOCOMMIT` is off.
- A connection whose server has refused a write as read-only is not used for another attempt.
- On a thread that a handler has chosen itself, a broken or read-only connection fails only one query.
- A worker's async handlers use at most `DATABASE_THREADS` connections per database, however many of them run.
- A cached workflow has no connection.
- In a test mode, the connections and their query logs belong to the test, and are left as they are.
"""

import logging
import sys
import threading
import weakref
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Any, ParamSpec, TypeVar

from asgiref.sync import ThreadSensitiveContext, sync_to_async
from django.db import DatabaseError, close_old_connections, connections, reset_queries
from django.db.backends.signals import connection_created
from django.db.transaction import TransactionManagementError

from quorate.connections.callers import is_test_mode_active
from quorate.connections.databases import is_read_only_error
from quorate.context import Context
from quorate.contrib.django.transactions import has_manual_transaction
from quorate.scheduling.model.hooks import attempt_middleware
from quorate.tasks import _find_context

P = ParamSpec("P")
T = TypeVar("T")

DATABASE_THREADS = 8
OPEN_TRANSACTION_STATUSES = (2, 3)
"""The values of libpq for a session that is idle in a transaction, or in one that has failed."""

logger = logging.getLogger("quorate")


class _DatabaseThread(ThreadPoolExecutor):
    """A thread that runs the ORM calls of async attempts, and therefore owns their connections."""

    def __init__(self) -> None:
        super().__init__(1, "quorate-django")
        self.attempts = 0
        """The number of attempts that use the thread, without those of a test mode."""

    def submit(self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        call = partial(function, *args, **kwargs)
        return super().submit(_call_on_shared_thread, call) if self.attempts else super().submit(call)


_threads = [_DatabaseThread() for _ in range(DATABASE_THREADS)]
_read_only = weakref.WeakSet[Any]()
"""The driver's connections that have refused a write. After a failover, they pass every health check."""
_managed_threads = weakref.WeakSet[threading.Thread]()
"""The threads whose connections are checked before each attempt."""


@attempt_middleware
def manage_connections(context: Context) -> Iterator[None]:
    """Close broken and expired connections before and after a synchronous attempt."""
    if context.is_in_test_mode:
        for connection in connections.all(initialized_only=True):
            _watch_queries(connection)  # The test may have connected before this module was imported.
        yield
        return
    if context.workflow is not None:
        # A validator or `atomic` can connect in a workflow's function, whose thread may then wait in the cache.
        yield
        connections.close_all()
        return
    if context.definition is not None and context.definition.is_async:
        yield
        return
    _prepare_connections(shared=False)
    # A step must not replace the connection of a block that its workflow has opened.
    is_in_block = any(connection.in_atomic_block for connection in connections.all(initialized_only=True))
    try:
        yield
    finally:
        if not is_in_block:
            _release_connections()


manage_connections.wraps_workflows = True


@attempt_middleware
async def manage_async_connections(context: Context) -> AsyncIterator[None]:
    """Send the `sync_to_async` calls of an async attempt to the least busy database thread, and clean up there.

    Django's ASGI handler starts a thread for every request. With a thousand concurrent attempts, that would exceed the
    connection limit of most database servers.
    """
    thread = min(_threads, key=lambda thread: thread.attempts)
    async with ThreadSensitiveContext(executor=thread):
        if context.is_in_test_mode:
            yield
            return
        thread.attempts += 1
        try:
            await sync_to_async(_prepare_connections)(shared=thread.attempts > 1)
            yield
        finally:
            thread.attempts -= 1
            # Closing a working connection would break the server-side cursor of another attempt on this thread.
            if not thread.attempts:
                await sync_to_async(_release_connections)()


def _watch_queries(connection: Any, **_: object) -> None:
    if _announce_query not in connection.execute_wrappers:
        # Django removes its temporary wrappers from the end.
        connection.execute_wrappers[:0] = [_announce_query, _detect_failure]


def _announce_query(execute: Callable[..., Any], *args: Any) -> Any:
    """Let the body of a workflow reject a query. Its guard against I/O cannot see the sockets of a C driver."""
    sys.audit("quorate.django.query")
    return execute(*args)


def _detect_failure(execute: Callable[..., Any], statement: str, parameters: Any, many: bool, context: Any) -> Any:
    try:
        return execute(statement, parameters, many, context)
    except DatabaseError as error:
        connection = context["connection"]
        if is_read_only_error(error.__cause__):
            _read_only.add(connection.connection)
        if _is_in_unmanaged_thread():
            _close_read_only_connections()
            # `atomic` closes a connection that it cannot roll back, and a manual transaction must not lose its start.
            if connection.autocommit and not _has_open_transaction(connection) and _is_broken(connection):
                connection.close()
        raise


def _is_in_unmanaged_thread() -> bool:
    """Return whether a handler has moved this call to a thread that outlasts it, as `asyncio.to_thread` does."""
    if _find_context() is None or is_test_mode_active():
        return False
    return threading.current_thread() not in _managed_threads


def _is_broken(connection: Any) -> bool:
    return connection.connection is not None and not connection.is_usable()


def _close_read_only_connections() -> None:
    if not _read_only:
        return
    for connection in connections.all(initialized_only=True):
        if connection.connection in _read_only:
            _read_only.discard(connection.connection)
            connection.connection.close()  # Django alone would return it to a pool.
            connection.close()


def _has_open_transaction(connection: Any) -> bool:
    """Ask the driver if possible, because Django does not notice a `BEGIN` statement."""
    if connection.in_atomic_block or connection.connection is None:
        return bool(connection.in_atomic_block)
    if connection.vendor == "postgresql":
        return connection.connection.info.transaction_status in OPEN_TRANSACTION_STATUSES
    return bool(getattr(connection.connection, "in_transaction", not connection.autocommit))


def _call_on_shared_thread(call: Callable[[], T]) -> T:
    """Keep other attempts from writing in a transaction that this call has begun, and that may never commit."""
    try:
        result = call()
    finally:
        left_open = [
            each
            for each in connections.all(initialized_only=True)
            if each.settings_dict["AUTOCOMMIT"] and (_has_open_transaction(each) or has_manual_transaction(each))
        ]
        for connection in left_open:
            _discard_transaction(connection)
    if left_open:
        raise TransactionManagementError(
            f"this call left a transaction open on the database {left_open[0].alias!r}, so it was rolled back; async "
            "handlers share their connections, so begin and end a transaction within one `sync_to_async` call"
        )
    return result


def _discard_open_transactions() -> None:
    """Keep later attempts from committing what this one has left, and from writing in a transaction that never ends."""
    for connection in filter(_has_open_transaction, connections.all(initialized_only=True)):
        if connection.settings_dict["AUTOCOMMIT"]:  # Otherwise, even a read begins a transaction.
            logger.warning(
                "A handler left a transaction open on the database %r, so it is rolled back", connection.alias
            )
        _discard_transaction(connection)


def _discard_transaction(connection: Any) -> None:
    connection.close()
    if connection.in_atomic_block:  # Django would not connect again until the block ends.
        del connections[connection.alias]


def _release_connections() -> None:
    _close_read_only_connections()
    _discard_open_transactions()
    close_old_connections()


def _prepare_connections(*, shared: bool) -> None:
    _managed_threads.add(threading.current_thread())
    reset_queries()
    _close_read_only_connections()  # Even if it is shared, because a busy thread may never be without an attempt.
    if not shared:
        close_old_connections()
    for connection in filter(_is_broken, connections.all(initialized_only=True)):
        connection.close()


connection_created.connect(_watch_queries)
