"""Gives the relay of transactional submissions its own connections to the database of an engine.

Invariant: the relay shares no connection and no event loop with the application or with a parent process.
"""

import asyncio
import os
import socket
import threading
import weakref
from collections.abc import Callable, Iterator, Mapping
from contextvars import ContextVar
from typing import Any, TypeVar

from sqlalchemy import URL, Connection, Engine, PoolProxiedConnection, Table, event, text
from sqlalchemy.util import greenlet_spawn

from quorate.client.transactional.table import Result
from quorate.platforms import delay_forks

T = TypeVar("T")

_Checkout = tuple["weakref.ref[Connection]", "weakref.ref[PoolProxiedConnection]"]
_begun = ContextVar[tuple[_Checkout, ...]]("quorate.begun", default=())
"""The SQLite connections on which this thread or task has begun a transaction. A task inherits those of its creator,
which may be waiting for it, as in `asyncio.gather`."""


def execute_on(connection: Connection, statement: str, parameters: Mapping[str, Any]) -> Result:
    result = connection.execute(text(statement), parameters)
    return Result(result.all(), 0) if result.returns_rows else Result([], result.rowcount)


def name_database(engine: Engine) -> str:
    """Return a name that is equal for two engines that differ only in their drivers, users or options."""
    url = engine.url
    return str(URL.create(url.get_backend_name(), host=url.host, port=url.port, database=url.database))


class _PrivateLoop(asyncio.SelectorEventLoop):
    """Resolves host names in its own thread, because executors accept no work while the process is exiting."""

    async def getaddrinfo(self, host: bytes | str | None, port: bytes | str | int | None, **options: int) -> Any:
        return socket.getaddrinfo(host, port, **options)


class _PrivateEngine:
    """A copy of an engine with an empty pool. If the driver is async, it runs on an event loop of its own."""

    def __init__(self, source: Engine) -> None:
        self.engine = Engine(source.pool.recreate(), source.dialect, source.url)
        self._loop = _PrivateLoop() if source.dialect.is_async else None
        if self._loop is not None:
            threading.Thread(target=self._loop.run_forever, name="quorate-relay-database", daemon=True).start()

    def call(self, function: Callable[[], T]) -> T:
        if self._loop is None:
            return function()
        return asyncio.run_coroutine_threadsafe(greenlet_spawn(function), self._loop).result()


class EngineDatabase:
    """The database of an engine, which may be the `sync_engine` of an `AsyncEngine`."""

    def __init__(self, engine: Engine, table: Table) -> None:
        self.table_name = engine.dialect.identifier_preparer.format_table(table)
        self.vendor = "mysql" if engine.dialect.name == "mariadb" else engine.dialect.name
        self._source = engine
        self._engines: dict[int, _PrivateEngine] = {}
        """By process ID. A child keeps the engine of its parent, so that it does not close the parent's connections."""

    def execute(self, statement: str, parameters: Mapping[str, Any], /) -> Result:
        pid = os.getpid()
        private = self._engines.get(pid) or self._engines.setdefault(pid, _PrivateEngine(self._source))

        def execute() -> Result:
            with private.engine.connect() as connection:
                with connection.execution_options(isolation_level="AUTOCOMMIT").begin():
                    result = execute_on(connection, statement, parameters)
                if self.vendor == "sqlite":
                    connection.detach()  # It is then closed instead of returned to the pool.
            return result

        with delay_forks():  # SQLite's locks do not survive a fork.
            return private.call(execute)

    def close(self) -> None:
        if (private := self._engines.get(os.getpid())) is not None:
            private.call(private.engine.pool.dispose)

    def is_in_memory(self) -> bool:
        url = self._source.url
        is_unnamed = not url.database or ":memory:" in url.database or url.query.get("mode") == "memory"
        return self.vendor == "sqlite" and is_unnamed

    def hides_delivery(self) -> bool:
        # A handle reads through its own connection, so only SQLite's lock on the whole database matters.
        # Neither flag suffices. By default, the driver begins only with a write, and with `autocommit=False` it begins
        # again as soon as it has committed.
        return any(
            getattr(pooled.driver_connection, "in_transaction", False)
            for connection, pooled in _list_open_transactions()
            if name_database(connection.engine) == name_database(self._source)
        )


@event.listens_for(Engine, "begin")
def _on_begin(connection: Connection) -> None:
    """Listens to all engines, because a relay may be created after the transaction has begun."""
    if connection.dialect.name == "sqlite":
        checkouts = [*_list_open_transactions(), (connection, connection.connection)]
        _begun.set(tuple([(weakref.ref(each), weakref.ref(pooled)) for each, pooled in checkouts]))


def _list_open_transactions() -> Iterator[tuple[Connection, PoolProxiedConnection]]:
    for find_connection, find_pooled in _begun.get():
        connection = find_connection()
        pooled = find_pooled()
        if connection is not None and connection.in_transaction() and pooled is not None and pooled.is_valid:
            yield connection, pooled
