"""Gives the relay of transactional submissions access to Django's connections and transactions.

Invariants:
- A row is written in the caller's `atomic` block, or commits at once. Any other transaction causes an error.
- A handler writes a row only in a transaction that it has opened, or in an `on_commit` callback of its own.
- The relay does not use Django's connection pool, which the requests that wait for a delivery may have exhausted.
- The transaction that `TestCase` puts around a test does not count, so a test sees what production would do.
"""

import functools
import re
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, TypeVar

from asgiref.sync import AsyncToSync, sync_to_async
from django.conf import settings
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.transaction import TransactionManagementError

from quorate.client import default
from quorate.client.transactional.relay import IN_RELAY, Commit, Relay, Transaction
from quorate.client.transactional.table import TABLE_NAME, Result
from quorate.platforms import delay_forks
from quorate.tasks import _find_context

T = TypeVar("T")

_relays: dict[str, Relay] = {}
"""By database. There is only one, unless a test changes the routers."""
_callback_owner = ContextVar[object]("quorate.callback_owner", default=None)
"""The context of the handler whose `on_commit` callback is running. A test mode may run other handlers inside it."""


@dataclass(frozen=True)
class DjangoTransactions:
    """The transactions of the database that has the table."""

    alias: str

    @property
    def relay(self) -> Relay:
        if self.alias not in _relays:
            _relays.setdefault(self.alias, Relay(DjangoDatabase(self.alias), default.find_runner))
        return _relays[self.alias]

    def locate(self) -> tuple[Relay, Transaction]:
        if others := [alias for alias in list_open_transactions() if alias != self.alias]:
            raise TransactionManagementError(
                f"a task cannot commit with the transaction on the database {others[0]!r}, because submissions are "
                f"stored in {self.alias!r}; submit it outside that transaction, or in "
                f"`transaction.on_commit(..., using={others[0]!r})`"
            )
        connection = connections[self.alias]
        if not _uses_autocommit(connection):  # Django does not report the commit of a manual transaction.
            raise TransactionManagementError(
                f"a task cannot be submitted while autocommit is off on the database {self.alias!r}; turn it on, and "
                "use `transaction.atomic()`"
            )
        return self.relay, _Transaction(connection)

    def takes_handler_submission(self) -> bool:
        return _takes_handler_submission()

    async def call_async(self, function: Callable[[], T], /) -> T:
        if self.relay.find_runner().is_simulated and not _has_outer_thread():
            return function()  # There is no transaction, and the cluster belongs to the calling thread.
        return await sync_to_async(function)()


@dataclass(frozen=True)
class DjangoDatabase:
    """A database, reached through the calling thread's connection."""

    alias: str
    table_name: str = TABLE_NAME

    @property
    def vendor(self) -> str:
        return str(connections[self.alias].vendor)

    def execute(self, statement: str, parameters: Mapping[str, Any], /) -> Result:
        connection = connections[self.alias]
        if IN_RELAY.get() and "pool" in (shared := connection.settings_dict["OPTIONS"]):
            options = {name: value for name, value in shared.items() if name != "pool"}
            connection.settings_dict = connection.settings_dict | {"OPTIONS": options}
        is_connected = connection.connection is not None or connection.in_atomic_block
        if is_connected or (IN_RELAY.get() and connection.vendor != "sqlite"):
            return _execute(connection, statement, parameters)
        # Nothing else would close the connection of a temporary thread, and SQLite's locks do not survive a fork.
        with delay_forks():
            try:
                return _execute(connection, statement, parameters)
            finally:
                connection.close()

    def close(self) -> None:
        connections[self.alias].close()

    def is_in_memory(self) -> bool:
        connection = connections[self.alias]
        return bool(connection.vendor == "sqlite" and connection.is_in_memory_db())

    def hides_delivery(self) -> bool:
        connection = connections[self.alias]
        if not connection.in_atomic_block:
            return has_manual_transaction(connection)
        return connection.vendor == "sqlite" or "isolation_level" in connection.settings_dict["OPTIONS"]


@dataclass(frozen=True)
class _Transaction:
    connection: Any

    def execute(self, statement: str, parameters: Mapping[str, Any], /) -> Result:
        return _execute(self.connection, statement, parameters)

    def on_commit(self, commit: Commit, /) -> None:
        connection = self.connection
        if not _is_in_transaction(connection):
            commit()
            return
        connection.on_commit(commit)
        if commit.is_in_memory and _commit_in_test not in connection.execute_wrappers:
            connection.execute_wrappers.insert(0, _commit_in_test)  # Django removes its own from the end.


def list_open_transactions() -> list[str]:
    """Return the databases on which this thread is in a transaction. Unlike `get_autocommit`, this never connects."""
    return [each.alias for each in connections.all(initialized_only=True) if _is_in_transaction(each)]


def may_be_in_transaction() -> bool:
    """Return whether a handler's task must be a row, or may have to be because it comes through `async_to_sync`."""
    return settings.configured and (_has_outer_thread() or _takes_handler_submission())


def _takes_handler_submission() -> bool:
    if (owner := _callback_owner.get()) is not None and owner is _find_context():
        return True
    return bool(list_open_transactions())


@functools.cache
def watch_commit_callbacks() -> None:
    """Make the `on_commit` callbacks of handlers recognizable. Django has no signal for them."""
    register = BaseDatabaseWrapper.on_commit

    @functools.wraps(register)
    def on_commit(connection: Any, func: Any, robust: bool = False) -> None:
        if callable(func) and not isinstance(func, Commit) and (context := _find_context()) is not None:
            func = _mark_callback(func, context)
        register(connection, func, robust)

    BaseDatabaseWrapper.on_commit = on_commit


def _mark_callback(callback: Callable[[], object], context: object) -> Callable[[], None]:
    """The data has committed when the callback runs, so its tasks must not depend on the attempt's success."""

    @functools.wraps(callback)
    def call() -> None:
        token = _callback_owner.set(context)
        try:
            callback()
        finally:
            _callback_owner.reset(token)

    return call


def _uses_autocommit(connection: Any) -> bool:
    if connection.in_atomic_block:
        return bool(connection.commit_on_exit)
    return bool(connection.settings_dict["AUTOCOMMIT"] if connection.connection is None else connection.autocommit)


def _has_outer_thread() -> bool:
    return getattr(AsyncToSync.executors, "current", None) is not None


def _is_in_transaction(connection: Any) -> bool:
    if not connection.in_atomic_block:
        return has_manual_transaction(connection)
    test_blocks = sum(block._from_testcase for block in connection.atomic_blocks)
    # Each block but the outermost has an entry. One without a savepoint cannot roll back without ending the test.
    return not test_blocks or any(connection.savepoint_ids[test_blocks - 1 :])


def has_manual_transaction(connection: Any) -> bool:
    return connection.connection is not None and not connection.autocommit


def _commit_in_test(execute: Callable[..., Any], statement: str, parameters: Any, many: bool, context: Any) -> Any:
    """Treat the end of the outermost `atomic` block inside a `TestCase` as a commit."""
    result = execute(statement, parameters, many, context)
    connection = context["connection"]
    if str(statement).startswith("RELEASE SAVEPOINT") and not _is_in_transaction(connection):
        for _, callback, _ in list(connection.run_on_commit):
            if isinstance(callback, Commit):
                callback()
    return result


def _execute(connection: Any, statement: str, parameters: Mapping[str, Any]) -> Result:
    with connection.cursor() as cursor:
        formatted, names = _format_statement(statement)
        cursor.execute(formatted, [parameters[name] for name in names])
        return Result(cursor.fetchall() if cursor.description else [], cursor.rowcount)


@functools.lru_cache(maxsize=64)
def _format_statement(statement: str) -> tuple[str, list[str]]:
    return re.sub(r":\w+", "%s", statement), re.findall(r":(\w+)", statement)
