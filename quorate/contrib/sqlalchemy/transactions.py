"""Tells the relay of transactional submissions when a SQLAlchemy session or connection commits."""

import logging
import weakref
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from sqlalchemy import Connection, event
from sqlalchemy.orm import Session, SessionTransaction

from quorate.client.transactional.relay import Commit
from quorate.client.transactional.table import Result
from quorate.contrib.sqlalchemy.database import execute_on

_INFO_KEY = "quorate.commits"

logger = logging.getLogger("quorate")


class _Commits:
    """The rows of an open transaction, which a rollback to a savepoint may shorten."""

    def __init__(self) -> None:
        self.pending: list[Commit] = []
        self.has_committed = False
        self._lengths: list[int] = []
        """For each savepoint, the number of earlier rows. One that is older than this object has none."""

    def begin_savepoint(self, *_: object) -> None:
        self._lengths.append(len(self.pending))

    def release_savepoint(self, *_: object) -> None:
        del self._lengths[-1:]

    def roll_back_savepoint(self, *_: object) -> None:
        del self.pending[self._lengths.pop() if self._lengths else 0 :]

    def roll_back(self, *_: object) -> None:
        self.pending = []
        self._lengths = []

    def commit(self, *, is_early: bool) -> None:
        pending = self.pending
        self.pending = []
        self._lengths = []
        for commit in pending:
            commit(is_early=is_early)


_connections = weakref.WeakKeyDictionary[Connection, _Commits]()


@dataclass(frozen=True)
class CallerTransaction:
    """The transaction of a connection, and of the session that has it, if any."""

    connection: Connection
    session: Session | None

    def execute(self, statement: str, parameters: Mapping[str, Any], /) -> Result:
        return execute_on(self.connection, statement, parameters)

    def on_commit(self, commit: Commit, /) -> None:
        if self.session is not None:
            self.session.info.setdefault(_INFO_KEY, _Commits()).pending.append(commit)
            return
        if not self.connection.in_transaction():  # With a private table, no statement has begun it.
            self.connection.begin()
        _watch_connection(self.connection).pending.append(commit)


def _watch_connection(connection: Connection) -> _Commits:
    if connection not in _connections:
        commits = _connections[connection] = _Commits()
        event.listen(connection, "savepoint", commits.begin_savepoint)
        event.listen(connection, "release_savepoint", commits.release_savepoint)
        event.listen(connection, "rollback_savepoint", commits.roll_back_savepoint)
        event.listen(connection, "rollback", commits.roll_back)
        event.listen(connection, "commit", _before_connection_commit)
    return _connections[connection]


def _before_connection_commit(connection: Connection) -> None:
    """A connection has no event after its commit. A relay that is woken too early looks again shortly."""
    commits = _connections[connection]
    if any(commit.is_in_memory for commit in commits.pending):  # The handlers may run at once, and must see the data.
        connection.dialect.do_commit(connection.connection)
    commits.commit(is_early=True)


@event.listens_for(Session, "after_transaction_create")
def _on_session_begin(session: Session, transaction: SessionTransaction) -> None:
    if transaction.nested and (commits := session.info.get(_INFO_KEY)) is not None:
        commits.begin_savepoint()


@event.listens_for(Session, "after_commit")
def _on_session_commit(session: Session) -> None:
    if (commits := session.info.get(_INFO_KEY)) is not None:
        commits.has_committed = True


@event.listens_for(Session, "after_rollback")
def _on_session_rollback(session: Session) -> None:
    if not session.in_nested_transaction() and (commits := session.info.get(_INFO_KEY)) is not None:
        commits.roll_back()


@event.listens_for(Session, "after_transaction_end")
def _on_session_end(session: Session, transaction: SessionTransaction) -> None:
    if (commits := session.info.get(_INFO_KEY)) is None:
        return
    has_committed = commits.has_committed
    commits.has_committed = False
    if transaction.nested and has_committed:
        commits.release_savepoint()
    elif transaction.nested:
        commits.roll_back_savepoint()
    elif transaction.parent is None:
        del session.info[_INFO_KEY]
        if has_committed:
            commits.commit(is_early=False)
        elif commits.pending:  # A view that only reads had no reason to commit before it was ported.
            logger.warning(
                "A session was closed without a commit or a rollback, which has discarded its transactional "
                "submissions (%s); commit the session after submitting",
                ", ".join(sorted({"a signal" if each.row.target else each.row.handler for each in commits.pending})),
            )
