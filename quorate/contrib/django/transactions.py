"""Gives the relay of transactional submissions access to Django's connections and transactions.

Invariants:
- A row is written in an open transaction of the caller if there is one, or the call raises an error.
- A row never outlives the rollback of the innermost block that the application has opened, on any database.
- A handler writes a row only in a transaction that it has opened, or in an `on_commit` callback of its own.
- Only a new row joins the caller's transaction. A lock on any other row would stall every relay until it ends.
- The relay does not use Django's connection pool, which the requests that wait for a delivery may have exhausted.
- The transaction that `TestCase` puts around a test does not count, so a test sees what production would do.
"""

import functools
import re
from collections.abc import Callable, Hashable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, TypeVar

from asgiref.local import Local
from asgiref.sync import AsyncToSync, sync_to_async
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import request_started
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.transaction import TransactionManagementError

from quorate.client.runner import BlockingRunner
from quorate.client.transactional.relay import IN_RELAY, Commit, Relay, Transaction
from quorate.client.transactional.table import TABLE_NAME, Result
from quorate.platforms import delay_forks
from quorate.tasks import _find_context

T = TypeVar("T")

_relays: dict[tuple[str, str], Relay] = {}
"""By database and backend."""
_callback_owner = ContextVar[object]("quorate.callback_owner", default=None)
"""The context of the handler whose `on_commit` callback is running. A test mode may run other handlers inside it."""
_request = Local(thread_critical=True)
"""Its attribute `is_active` says whether the owner of the current connections is serving a request."""


@dataclass(frozen=True)
class DjangoTransactions:
    """The databases to which one backend writes its submissions. See `Relay` for the other attributes."""

    databases: Sequence[str]
    backend: str
    find_runner: Callable[[], BlockingRunner]

    def locate(self) -> tuple[Relay, Transaction]:
        """Choose the database of the caller's own transaction, or else the first in a transaction, or the first."""
        open_aliases = list_open_transactions()
        own_aliases = [alias for alias in open_aliases if _has_own_transaction(connections[alias])]
        if len(own_aliases) > 1:  # Django does not record which of them is the innermost.
            raise TransactionManagementError(
                f"a task can commit with only one transaction, but the databases {', '.join(map(repr, own_aliases))} "
                "each have one open; submit where only one is open, or in `transaction.on_commit(..., using=...)` of "
                "the outermost one"
            )
        open_aliases = own_aliases or open_aliases
        alias = next((each for each in self.databases if each in open_aliases or not open_aliases), None)
        if alias is None:
            raise ImproperlyConfigured(
                f"a task cannot commit with the transaction on the database {open_aliases[0]!r}, because submissions "
                f"are stored in {', '.join(map(repr, self.databases))}; add it to the backend's option DATABASES"
            )
        return self._find_relay(alias), _Transaction(connections[alias])

    def takes_handler_submission(self) -> bool:
        return _takes_handler_submission()

    async def call_async(self, function: Callable[[], T], /) -> T:
        if self.find_runner().is_simulated and not _has_outer_thread():
            return function()  # There is no transaction, and the cluster belongs to the calling thread.
        return await sync_to_async(function)()

    def list_relays(self) -> list[Relay]:
        return list(map(self._find_relay, self.databases))

    def _find_relay(self, alias: str) -> Relay:
        key = alias, self.backend
        return _relays.get(key) or _relays.setdefault(key, Relay(DjangoDatabase(alias), self.backend, self.find_runner))


@dataclass(frozen=True)
class DjangoDatabase:
    """A database, reached through the calling thread's connection."""

    alias: str
    table_name: str = TABLE_NAME

    @property
    def location(self) -> Hashable:
        """The connection's address, which several aliases can share. Its user and options can select the schema."""
        entry = connections[self.alias].settings_dict
        address = [str(entry[name]) for name in ("ENGINE", "HOST", "PORT", "NAME", "USER")]
        return (*address, *(entry["OPTIONS"].get(name) for name in ("service", "options")))

    @property
    def is_postgresql(self) -> bool:
        return bool(connections[self.alias].vendor == "postgresql")

    def execute(self, statement: str, parameters: Mapping[str, Any], /) -> Result:
        connection = connections[self.alias]
        # SQLite has one lock for the whole database, so a second connection would wait for the caller.
        if not statement.startswith("SELECT") and connection.vendor != "sqlite" and _is_in_transaction(connection):
            with ThreadPoolExecutor(1) as thread:  # Each thread has its own connection.
                return thread.submit(self._execute_outside_pool, statement, parameters).result()
        if IN_RELAY.get():
            return self._execute_outside_pool(statement, parameters)
        return self._execute(connection, statement, parameters)

    def _execute_outside_pool(self, statement: str, parameters: Mapping[str, Any]) -> Result:
        """Run a statement in a thread of Quorate's own, for which the holders of all pooled connections may wait."""
        connection = connections[self.alias]
        if "pool" in (shared := connection.settings_dict["OPTIONS"]):
            options = {name: value for name, value in shared.items() if name != "pool"}
            connection.settings_dict = connection.settings_dict | {"OPTIONS": options}
        return self._execute(connection, statement, parameters)

    def _execute(self, connection: Any, statement: str, parameters: Mapping[str, Any]) -> Result:
        if connection.connection is not None or connection.in_atomic_block:
            return _execute(connection, statement, parameters)
        if IN_RELAY.get() and connection.vendor != "sqlite":
            connection.set_autocommit(True)
            return _execute(connection, statement, parameters)
        # Nothing else would close the connection of a temporary thread, and SQLite's locks do not survive a fork.
        with delay_forks():
            try:
                connection.set_autocommit(True)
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
        # Django does not report the commit of a manual transaction, so the relay has to poll for it.
        if not (connection.in_atomic_block and _is_in_transaction(connection)):
            commit(is_early=not connection.in_atomic_block and has_manual_transaction(connection))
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
    # With the setting `AUTOCOMMIT` off, even a read begins a transaction, which the handler has no reason to commit.
    opened = (connections[alias] for alias in list_open_transactions())
    return any(each.in_atomic_block or each.settings_dict["AUTOCOMMIT"] for each in opened)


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


def note_request(signal: object, **_: object) -> None:
    """Receive `request_started` and `request_finished`."""
    _request.is_active = signal is request_started


def _has_own_transaction(connection: Any) -> bool:
    """Return whether the application has opened a transaction, as opposed to `ATOMIC_REQUESTS` or `AUTOCOMMIT`."""
    if not connection.in_atomic_block:
        return has_manual_transaction(connection) and bool(connection.settings_dict["AUTOCOMMIT"])
    blocks = sum(not block._from_testcase for block in connection.atomic_blocks)
    has_request_block = connection.settings_dict["ATOMIC_REQUESTS"] and getattr(_request, "is_active", False)
    return blocks > (1 if has_request_block else 0)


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
