"""Keep the SQLAlchemy sessions of attempts apart, although they share threads and an event loop.

Invariants:
- A `scoped_session` or `async_scoped_session` gives each attempt new sessions, which are closed when it ends.
- A transaction that an attempt has begun on any other session is rolled back if the attempt leaves it open.
- An attempt fails rather than join the transaction of another, or commit after another has rolled it back.
- An engine replaces its connections when a server has refused an attempt's write as read-only.
- The session of a thread or asyncio task that outlives its attempt is left alone.
- Code that runs outside of attempts is not affected.
- In a test mode, an attempt instead joins the open transaction of the caller's session, and never ends it.
"""

from __future__ import annotations  # The classes of SQLAlchemy 1.4 are not generic.

import asyncio
import sys
import threading
import weakref
from contextvars import ContextVar, Token
from typing import Any

from sqlalchemy import event
from sqlalchemy.engine import Connection, Engine, ExceptionContext
from sqlalchemy.orm import Session, SessionTransaction, scoped_session
from sqlalchemy.util import ScopedRegistry, ThreadLocalRegistry, greenlet_spawn

from quorate.connections.databases import is_read_only_error
from quorate.platforms import LAZY_IMPORT_LOCK

SHARED_SESSION = (
    "two attempts are using one SQLAlchemy session, so one could commit or discard the changes of the other; create "
    "the session in the handler, or use a `scoped_session`"
)

User = threading.Thread | asyncio.Task[Any]
"""The thread or asyncio task that uses a session."""

_scope: ContextVar[SessionScope | None] = ContextVar("quorate_session_scope", default=None)
_owners = weakref.WeakKeyDictionary[Session, "SessionScope"]()
"""The attempt that has begun the open transaction of each session."""
_is_watching = threading.Event()


class SessionScope:
    """The sessions of one attempt. It is a context manager, and an async one for an async attempt."""

    _token: Token[SessionScope | None]

    def __init__(self, *, is_in_test_mode: bool) -> None:
        self.is_in_test_mode = is_in_test_mode
        self.is_active = False
        """Whether the attempt is running. An asyncio task that outlives it still has this scope, and must ignore it."""
        self.has_lost_changes = False
        """Whether another attempt has rolled back one of this attempt's transactions."""
        self.in_transaction: dict[Session, User] = {}
        """The sessions on which this attempt has an open transaction, each with the thread or task that began it."""
        self._handler = _find_user()
        """The thread or asyncio task that runs the handler."""
        self._registries: dict[ScopedRegistry[Any], ScopedRegistry[Any]] = {}
        """For the shared registry of each scoped session, the registry that replaces it in this attempt."""
        self._created: dict[Session, User] = {}
        """The sessions that this attempt's registries have created, each with the thread or task that requested it."""

    def find_registry(self, shared: ScopedRegistry[Any]) -> ScopedRegistry[Any]:
        """Return this attempt's registry, which still has a session for each of its threads or asyncio tasks."""
        if shared not in self._registries:
            self._registries.setdefault(shared, self._choose_registry(shared))
        return self._registries[shared]

    def _choose_registry(self, shared: ScopedRegistry[Any]) -> ScopedRegistry[Any]:
        """Return the registry from which a scoped session takes this attempt's sessions, in place of `shared`.

        That is normally a new registry of the same kind, which records the sessions that it creates so that `_release`
        can close them. In a test mode, the attempt runs inside the test's call. If the test has an open transaction,
        the result is `shared` itself, so that the handler sees the test's uncommitted rows.
        """
        test_session = shared() if self.is_in_test_mode and shared.has() else None
        # If the test's commit has started this task, its session is not active, and cannot run statements yet.
        if test_session is not None and test_session.is_active and _unwrap(test_session).in_transaction():
            return shared
        options = {}
        # A test may bind its session to a connection that it rolls back afterwards. New sessions then use that too.
        if test_session is not None and isinstance(_unwrap(test_session).bind, Connection):
            options["bind"] = test_session.bind
            if mode := getattr(_unwrap(test_session), "join_transaction_mode", None):  # SQLAlchemy 1.4 has none.
                options["join_transaction_mode"] = mode

        def create() -> Any:
            session = shared.createfunc(**options)
            # The session's user is the current asyncio task or thread, which may outlive the attempt.
            self._created[_unwrap(session)] = _find_user()
            return session

        if isinstance(shared, ThreadLocalRegistry):
            return ThreadLocalRegistry(create)
        return ScopedRegistry(create, shared.scopefunc)

    def __enter__(self) -> None:
        """Install the hooks that SQLAlchemy still lacks, and make this the current scope."""
        _scope_async_sessions()  # The application may have imported the asyncio extension since the last attempt.
        if not self.is_in_test_mode:
            _watch_sessions()
        self._token = _scope.set(self)
        self.is_active = True

    def __exit__(self, *_exception: object) -> None:
        try:
            self._release(is_async=False)
        finally:
            self._leave()

    async def __aenter__(self) -> None:
        self.__enter__()

    async def __aexit__(self, *_exception: object) -> None:
        try:
            self._release(is_async=False)  # An async attempt can also have sessions with synchronous drivers.
            if any(map(_is_async, (*self._created, *self.in_transaction))):
                # An async driver needs SQLAlchemy's greenlet, and the shield lets it finish despite a cancellation.
                await asyncio.shield(greenlet_spawn(self._release, is_async=True))
        finally:
            self._leave()

    def _release(self, *, is_async: bool) -> None:
        """Close the sessions that the attempt has created, and roll back the transactions that it has left open.

        One call handles either the sessions with async drivers or the others, as `is_async` says, because the first
        kind must be released inside SQLAlchemy's greenlet. A session stays open if it belongs to a thread or asyncio
        task that outlives the handler.
        """
        for session, user in self._created.copy().items():
            if _is_async(session) is is_async and (user is self._handler or _has_ended(user)):
                session.close()
        for session, user in self.in_transaction.copy().items():
            if _is_async(session) is is_async and (user is self._handler or _has_ended(user)):
                session.rollback()

    def _leave(self) -> None:
        """End the scope. Raise if another attempt has rolled back this one's changes, so that it cannot succeed."""
        self.is_active = False
        _scope.reset(self._token)
        # `_release` leaves open the transactions of threads and tasks that outlive the attempt. They now have no owner.
        for session in self.in_transaction.copy():
            _owners.pop(session, None)
        if self.has_lost_changes:
            raise RuntimeError(SHARED_SESSION)


def _unwrap(session: Any) -> Session:
    """Return the `Session` inside an `AsyncSession`, or else the argument."""
    unwrapped: Session = getattr(session, "sync_session", session)
    return unwrapped


def _find_user() -> User:
    try:
        return asyncio.current_task() or threading.current_thread()
    except RuntimeError:  # This thread has no event loop.
        return threading.current_thread()


def _has_ended(user: User) -> bool:
    return not user.is_alive() if isinstance(user, threading.Thread) else user.done()


def _is_async(session: Session) -> bool:
    if session.bind is not None:
        return session.bind.dialect.is_async
    extension = sys.modules.get("sqlalchemy.ext.asyncio")
    return extension is not None and extension.async_session(session) is not None


def _find_scope() -> SessionScope | None:
    """Return the scope of the running attempt. An asyncio task that has outlived its attempt has none."""
    return scope if (scope := _scope.get()) is not None and scope.is_active else None


def _get_registry(scoped: Any) -> ScopedRegistry[Any]:
    shared: ScopedRegistry[Any] = vars(scoped)["registry"]
    return shared if (scope := _find_scope()) is None else scope.find_registry(shared)


def _set_registry(scoped: Any, registry: ScopedRegistry[Any]) -> None:
    vars(scoped)["registry"] = registry


# SQLAlchemy keeps no list of scoped sessions, so the attribute is replaced on their classes.
_REGISTRY = property(_get_registry, _set_registry)
scoped_session.registry = _REGISTRY  # type: ignore[assignment,misc]


def _scope_async_sessions() -> None:
    """Do the same for the asyncio extension, which needs greenlet and must therefore not be imported here."""
    cls = getattr(sys.modules.get("sqlalchemy.ext.asyncio"), "async_scoped_session", None)
    if cls is not None and vars(cls).get("registry") is not _REGISTRY:
        cls.registry = _REGISTRY


def _record_owner(session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is None and (scope := _find_scope()) is not None and not scope.is_in_test_mode:
        _owners[session] = scope
        scope.in_transaction[session] = _find_user()


def _forget_owner(session: Session, transaction: SessionTransaction) -> None:
    """Record the end of a transaction. If another attempt has ended it, its owner has lost its changes."""
    if transaction.parent is None and (owner := _owners.pop(session, None)) is not None:
        owner.in_transaction.pop(session, None)
        owner.has_lost_changes |= _find_scope() not in (None, owner)


def _check_owner(session: Session, *_instance: object) -> None:
    scope = _find_scope()
    if scope is not None and (scope.has_lost_changes or _owners.get(session, scope) is not scope):
        raise RuntimeError(SHARED_SESSION)


def _check_statement(state: Any) -> None:
    _check_owner(state.session)


def _replace_read_only_connections(error: ExceptionContext) -> None:
    """After a failover, the connections to the demoted server pass `pool_pre_ping`, and would stay in the pool."""
    if is_read_only_error(error.original_exception) and (scope := _find_scope()) and not scope.is_in_test_mode:
        error.is_disconnect = True


def _watch_sessions() -> None:
    """Add this module's event listeners to SQLAlchemy, once for the process.

    Do not call this in a test mode. An attempt may then run inside a listener of the caller's commit, and adding a
    listener would change a collection over which SQLAlchemy is iterating.
    """
    if _is_watching.is_set():
        return
    with LAZY_IMPORT_LOCK:
        if not _is_watching.is_set():
            event.listen(Session, "after_transaction_create", _record_owner)
            event.listen(Session, "after_transaction_end", _forget_owner)
            event.listen(Session, "before_attach", _check_owner)
            event.listen(Session, "before_commit", _check_owner)
            event.listen(Session, "do_orm_execute", _check_statement)
            event.listen(Engine, "handle_error", _replace_read_only_connections)
            _is_watching.set()
