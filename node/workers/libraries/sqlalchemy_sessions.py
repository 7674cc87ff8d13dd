"""Keep the SQLAlchemy sessions of attempts apart, although they share threads and an event loop.

Invariants:
- A `scoped_session` or `async_scoped_session` gives each attempt new sessions, which are closed when it ends.
- A transaction that an attempt has begun on any other session is rolled back if the attempt leaves it open.
- An attempt fails rather than join the transaction of another, or commit after another has rolled it back.
- The session of a thread or asyncio task that outlives its attempt is left alone.
- Code that runs outside of attempts is not affected.
"""

import asyncio
import sys
import threading
import weakref
from contextvars import ContextVar, Token
from typing import Any

from sqlalchemy import event
from sqlalchemy.orm import Session, SessionTransaction, scoped_session
from sqlalchemy.util import ScopedRegistry, ThreadLocalRegistry, greenlet_spawn

SHARED_SESSION = (
    "two attempts are using one SQLAlchemy session, so one could commit or discard the changes of the other; create "
    "the session in the handler, or use a `scoped_session`"
)

User = threading.Thread | asyncio.Task[Any]

_scope: ContextVar["SessionScope | None"] = ContextVar("quorate_session_scope", default=None)
_owners = weakref.WeakKeyDictionary[Session, "SessionScope"]()
"""The attempt that has begun the open transaction of each session."""


class SessionScope:
    """The sessions of one attempt. It is a context manager, and an async one for an async attempt."""

    _token: Token["SessionScope | None"]

    def __init__(self) -> None:
        self.is_active = False
        self.has_lost_changes = False
        """Whether another attempt has rolled back one of this attempt's transactions."""
        self.in_transaction: dict[Session, User] = {}
        self._handler = _find_user()
        self._registries: dict[ScopedRegistry[Any], ScopedRegistry[Any]] = {}
        self._created: dict[Session, User] = {}

    def find_registry(self, shared: ScopedRegistry[Any]) -> ScopedRegistry[Any]:
        """Return this attempt's registry, which still has a session for each of its threads or asyncio tasks."""

        def create() -> Any:
            session = shared.createfunc()
            self._created[getattr(session, "sync_session", session)] = _find_user()
            return session

        if shared not in self._registries:
            is_local = isinstance(shared, ThreadLocalRegistry)
            own = ThreadLocalRegistry(create) if is_local else ScopedRegistry(create, shared.scopefunc)
            self._registries.setdefault(shared, own)
        return self._registries[shared]

    def __enter__(self) -> None:
        _scope_async_sessions()
        self._token, self.is_active = _scope.set(self), True

    def __exit__(self, *_exception: object) -> None:
        try:
            self._release(is_async=False)
        finally:
            self._leave()

    async def __aenter__(self) -> None:
        self.__enter__()

    async def __aexit__(self, *_exception: object) -> None:
        try:
            self._release(is_async=False)
            if any(map(_is_async, (*self._created, *self.in_transaction))):
                # `AsyncSession.close` works in the same way.
                await asyncio.shield(greenlet_spawn(self._release, is_async=True))
        finally:
            self._leave()

    def _release(self, *, is_async: bool) -> None:
        for sessions, release in ((self._created, "close"), (self.in_transaction, "rollback")):
            for session, user in sessions.copy().items():
                if _is_async(session) is is_async and (user is self._handler or _has_ended(user)):
                    getattr(session, release)()

    def _leave(self) -> None:
        self.is_active = False
        _scope.reset(self._token)
        for session in self.in_transaction.copy():
            _owners.pop(session, None)
        if self.has_lost_changes:
            raise RuntimeError(SHARED_SESSION)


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


@event.listens_for(Session, "after_transaction_create")
def _note_owner(session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is None and (scope := _find_scope()) is not None:
        _owners[session] = scope
        scope.in_transaction[session] = _find_user()


@event.listens_for(Session, "after_transaction_end")
def _forget_owner(session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is None and (owner := _owners.pop(session, None)) is not None:
        owner.in_transaction.pop(session, None)
        owner.has_lost_changes |= _find_scope() not in (None, owner)


@event.listens_for(Session, "before_attach")
@event.listens_for(Session, "before_commit")
def _check_owner(session: Session, *_instance: object) -> None:
    scope = _find_scope()
    if scope is not None and (scope.has_lost_changes or _owners.get(session, scope) is not scope):
        raise RuntimeError(SHARED_SESSION)


@event.listens_for(Session, "do_orm_execute")
def _check_statement(state: Any) -> None:
    _check_owner(state.session)
