"""Submits tasks and signals in the transaction of a SQLAlchemy session or connection."""

import inspect
import os
import traceback
import weakref
from collections.abc import Callable, Coroutine, Mapping
from typing import Any, ParamSpec, TypeVar, overload

import greenlet
from sqlalchemy import BigInteger, Column, Connection, Engine, Index, Integer, MetaData, String, Table, Text, event
from sqlalchemy.dialects.mysql import LONGTEXT
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, AsyncSession, async_scoped_session
from sqlalchemy.orm import Session, scoped_session

from quorate.client import default
from quorate.client.aio_handle import AsyncHandle
from quorate.client.handle import Handle
from quorate.client.protocol.tasks import (
    HasId,
    RequestFactory,
    TypedHandler,
    TypedSignal,
    V_contra,
    build_signal,
    build_task_request,
)
from quorate.client.transactional.backlog import Backlog
from quorate.client.transactional.handles import TransactionalHandle, write_signal
from quorate.client.transactional.relay import RELAY_FINDERS, Relay, Transaction
from quorate.client.transactional.table import ID_INDEX_NAME, TABLE_NAME
from quorate.contrib.sqlalchemy.database import EngineDatabase, name_database
from quorate.contrib.sqlalchemy.transactions import CallerTransaction
from quorate.scheduling.model.hooks import on_worker_start

P = ParamSpec("P")
R = TypeVar("R")

Caller = Session | scoped_session[Any] | Connection
AsyncCaller = AsyncSession | async_scoped_session[Any] | AsyncConnection


def _define_table(metadata: MetaData) -> Table:
    """Add the table, unless it exists. `quorate.client.transactional.rows` describes its columns."""
    return Table(
        TABLE_NAME,
        metadata,
        Column("ordinal", BigInteger().with_variant(Integer, "sqlite"), primary_key=True),
        Column("id", String(100), nullable=False),
        Column("handler", Text, nullable=False),
        Column("target", Text, nullable=False),
        Column("stream", String(32), nullable=False),
        Column("body", Text().with_variant(LONGTEXT, "mysql", "mariadb"), nullable=False),
        Column("size_bytes", BigInteger, nullable=False),
        Column("created_ms", BigInteger, nullable=False),
        Column("state", String(16), nullable=False),
        Column("due_ms", BigInteger, nullable=False),
        Column("claim", String(16), nullable=False),
        Column("sent_ms", BigInteger, nullable=False),
        Column("attempts", Integer, nullable=False),
        Column("task", String(100), nullable=False),
        Column("error", Text, nullable=False),
        Index(ID_INDEX_NAME, "id", unique=True),
        Index("quorate_submission_state", "state", "ordinal"),
        # Without `state`, SQLite may prefer the other index, and then needs quadratic time to order the streams.
        Index("quorate_submission_stream", "stream", "state", "ordinal"),
        keep_existing=True,
    )


class TransactionalSubmissions:
    """Submits tasks and signals that exist exactly if a transaction commits. Create one for each database.

    No method waits for the cluster. A relay delivers the committed rows through the default client.

    Args:
        metadata: The application's metadata. The table `quorate_submission` is added to it, so that `create_all` and
            Alembic create it.

    Attributes:
        table: The table.
        backlog: The undelivered submissions in the database.
    """

    def __init__(self, metadata: MetaData) -> None:
        self.table = _define_table(metadata)
        self._relay: Relay | None = None
        self._database_name = ""
        self._started_pid = 0
        self.backlog = Backlog(lambda: self._relay)
        reference = weakref.ref(self)  # A suite that creates an application for each test must not accumulate engines.
        RELAY_FINDERS.append(lambda: getattr(reference(), "_relay", None))

    def start(self, engine: Engine | AsyncEngine) -> None:
        """Select the database and start the relay, a thread that also delivers what other processes have left behind.

        A process that is still loading the application may be about to fork. The relay then starts in each process that
        later uses the engine, and in each worker of a peer. This method does not connect.

        Args:
            engine: The engine whose database has the table. It replaces the database of an earlier call.
        """
        engine = engine.sync_engine if isinstance(engine, AsyncEngine) else engine
        if name_database(engine) != self._database_name:
            self.stop()
            self._create_relay(engine)
        self._started_pid = 0
        event.listen(engine, "engine_connect", self._start_relay)
        on_worker_start(self._start_relay)  # A peer finds the hook in the module that is being imported, if any.
        self._start_relay()

    def stop(self) -> None:
        """Wait up to five seconds for the delivery of what this process has committed, and stop the relay.

        This also happens when the process exits.
        """
        if self._relay is not None:
            self._relay.stop()

    @overload
    def submit(
        self, session: Caller, handler: TypedHandler[P, Coroutine[Any, Any, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Handle[R]: ...
    @overload
    def submit(
        self, session: Caller, handler: TypedHandler[P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> Handle[R]: ...
    @overload
    def submit(
        self, session: Caller, handler: str | Mapping[str, Any], /, *args: Any, **kwargs: Any
    ) -> Handle[Any]: ...
    def submit(self, session: Caller, handler: Any, /, *args: Any, **kwargs: Any) -> Handle[Any]:
        """Submit a task in a transaction. It is discarded if the transaction or the savepoint is rolled back.

        Args:
            session: A `Session`, `scoped_session` or `Connection`.
            handler: A function decorated with `@quorate.task`, the result of its `options` method, a handler name, or
                a complete task request.
            *args: Positional arguments for the handler.
            **kwargs: Keyword arguments for the handler.

        Returns:
            A handle, whose `id` can be stored at once. Waiting for it before the commit raises `RuntimeError`.

        Raises:
            TypeError: The arguments do not match the handler's signature or annotations.
            ValueError: An option is invalid.
            RuntimeError: The session uses another database than the relay, or its `search_path` selects another table.
        """
        request = build_task_request(handler, args, kwargs, {})
        return TransactionalHandle.submit(*self._locate(session), {**default.find_client()[1], **request})

    @overload
    async def asubmit(
        self,
        session: AsyncCaller,
        handler: TypedHandler[P, Coroutine[Any, Any, R]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> AsyncHandle[R]: ...
    @overload
    async def asubmit(
        self, session: AsyncCaller, handler: TypedHandler[P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncHandle[R]: ...
    @overload
    async def asubmit(
        self, session: AsyncCaller, handler: str | Mapping[str, Any], /, *args: Any, **kwargs: Any
    ) -> AsyncHandle[Any]: ...
    async def asubmit(self, session: AsyncCaller, handler: Any, /, *args: Any, **kwargs: Any) -> AsyncHandle[Any]:
        """Like `submit`, for an `AsyncSession`, `async_scoped_session` or `AsyncConnection`."""
        return default.to_async(await _run_sync(session, lambda sync: self.submit(sync, handler, *args, **kwargs)))

    def signal(
        self,
        session: Caller,
        task: HasId | str,
        signal: TypedSignal[V_contra] | str,
        value: V_contra | None = None,
        *,
        key: str = "",
    ) -> None:
        """Send a signal in a transaction. The signals to one workflow arrive in the order of their commits.

        Args:
            session: A `Session`, `scoped_session` or `Connection`.
            task: The handle or the ID of the workflow, which the same transaction may have submitted.
            signal: A `quorate.Signal`, or its name.
            value: The value that the workflow receives.
            key: Idempotency key. Generated if omitted.

        Raises:
            TypeError: The value does not have the signal's type, or cannot be sent as JSON.
            NotFoundError: `task` does not have the form of an ID.
        """
        write_signal(*self._locate(session), task, build_signal(signal, value), key)

    async def asignal(
        self,
        session: AsyncCaller,
        task: HasId | str,
        signal: TypedSignal[V_contra] | str,
        value: V_contra | None = None,
        *,
        key: str = "",
    ) -> None:
        """Like `signal`, for an async session or connection."""
        await _run_sync(session, lambda sync: self.signal(sync, task, signal, value, key=key))

    def signal_with_start(
        self,
        session: Caller,
        workflow: RequestFactory[...] | str | Mapping[str, Any],
        signal: TypedSignal[V_contra] | str,
        value: V_contra,
        /,
        *args: Any,
        **kwargs: Any,
    ) -> Handle[Any]:
        """In a transaction, signal the workflow that has the `unique_key` option, and start it if there is none.

        Args:
            session: A `Session`, `scoped_session` or `Connection`.
            workflow: A workflow with its options, such as `cart.options(unique_key="c-1")`.
            signal: A `quorate.Signal`, or its name.
            value: The value that the workflow receives.
            *args: Positional arguments for the workflow, if this request starts it.
            **kwargs: Keyword arguments for the workflow.

        Returns:
            A handle for the workflow that receives the signal.

        Raises:
            TypeError: The value or the arguments have the wrong type.
            ValueError: There is no `unique_key`, or an option is invalid.
        """
        request = build_task_request(workflow, args, kwargs, {})
        return self.submit(session, request | {"signal": build_signal(signal, value)})

    async def asignal_with_start(
        self,
        session: AsyncCaller,
        workflow: RequestFactory[...] | str | Mapping[str, Any],
        signal: TypedSignal[V_contra] | str,
        value: V_contra,
        /,
        *args: Any,
        **kwargs: Any,
    ) -> AsyncHandle[Any]:
        """Like `signal_with_start`, for an async session or connection."""
        request = build_task_request(workflow, args, kwargs, {})
        return await self.asubmit(session, request | {"signal": build_signal(signal, value)})

    def _locate(self, caller: object) -> tuple[Relay, Transaction]:
        if isinstance(caller, scoped_session):
            caller = caller()
        if isinstance(caller, Session):
            transaction = CallerTransaction(caller.connection({"clause": self.table.insert()}), caller)
        elif isinstance(caller, Connection):
            transaction = CallerTransaction(caller, None)
        else:
            advice = "; use the method whose name begins with `a`" * hasattr(caller, "run_sync")
            raise TypeError(f"session: got a {type(caller).__name__}, expected a Session or a Connection{advice}")
        return self._find_relay(transaction.connection.engine), transaction

    def _find_relay(self, engine: Engine) -> Relay:
        relay = self._relay or self._create_relay(engine)
        # A simulated cluster does not use the table, so a test may have its own engine.
        if (name := name_database(engine)) != self._database_name and not relay.find_runner().is_simulated:
            raise RuntimeError(
                f"a task cannot commit with a transaction on {name}, because the relay reads {self._database_name}; "
                "create a `TransactionalSubmissions` for each database"
            )
        return relay

    def _create_relay(self, engine: Engine) -> Relay:
        self._database_name = name_database(engine)
        self._relay = Relay(EngineDatabase(engine, self.table), default.find_runner)
        return self._relay

    def _start_relay(self, *_: object) -> None:
        if self._relay is not None and self._started_pid != os.getpid() and not _is_loading_application():
            self._started_pid = os.getpid()
            self._relay.start()


def _is_loading_application() -> bool:
    """Return whether the caller runs in an import, or in an application factory that gunicorn has called.

    A thread that starts then would run in the process that forks the workers, which could inherit its locks.
    """
    parent = greenlet.getcurrent().parent  # An async engine runs the queries of its caller in a greenlet.
    for innermost in filter(None, [inspect.currentframe(), parent and parent.gr_frame]):
        for frame, _ in traceback.walk_stack(innermost):
            module = frame.f_globals.get("__name__")
            is_import = frame.f_code.co_name == "<module>" and module != "__main__"
            if is_import or module == "gunicorn.util":
                return True
    return False


async def _run_sync(caller: object, function: Callable[[Any], R]) -> R:
    if isinstance(caller, async_scoped_session):
        caller = caller()
    if not isinstance(caller, AsyncSession | AsyncConnection):
        raise TypeError(f"session: got a {type(caller).__name__}, expected an AsyncSession or an AsyncConnection")
    return await caller.run_sync(function)
