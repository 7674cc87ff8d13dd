"""Peer sessions and lease expiry. A peer's session is the lease for all of its running attempts.

Invariants:
- Sessions expire by cluster monotonic time only, and a new leader's first log entry renews all of them for a full TTL.
- When a session ends, its attempts are requeued in the same log entry. A peer's number of attempts is limited so that
  this work always fits in one log entry.
"""

from operator import attrgetter
from typing import NamedTuple

import msgspec

from quorate.consensus.fsm.coordination.sessions import renew_all as renew_clients
from quorate.consensus.fsm.records.core import HandlerRecord, PeerSession
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import declared_schedules
from quorate.consensus.fsm.tasks.peer_failures import assess, record_return
from quorate.consensus.fsm.tasks.poison import record_peer_loss
from quorate.consensus.fsm.tasks.transitions import requeue
from quorate.consensus.protocol.commands import (
    Applied,
    CloseSession,
    Done,
    OpenSession,
    PeerDescriptor,
    Refused,
    RenewSession,
    reject,
)
from quorate.consensus.protocol.events import SessionEvent
from quorate.scheduling.model.task import Task

MAX_SESSIONS = 1_000
MAX_HANDLERS = 10_000
HOUSEKEEPING_BUDGET = 1_000
"""The number of housekeeping steps per log entry."""

DONE = Done()


def open_session(store: Store, command: OpenSession) -> Applied:
    session = store.sessions.records.get(command.peer)
    if session is not None and session.incarnation > command.incarnation:
        return reject("superseded", incarnation=command.incarnation, peer=command.peer, current=session.incarnation)
    if session is None and len(store.sessions.records) >= MAX_SESSIONS:
        return reject("too_many_sessions.peer", limit=MAX_SESSIONS)
    new_handlers = [name for name in dict.fromkeys(command.info.handlers) if name not in store.handlers.records]
    if len(store.handlers.records) + len(new_handlers) > MAX_HANDLERS:
        return reject("too_many_handlers", field="handlers", limit=MAX_HANDLERS)
    if (rejection := declared_schedules.check_capacity(store, command.info.schedules)) is not None:
        return rejection
    store.now.id_key = store.now.id_key or command.id_key
    declared_schedules.declare(store, command.peer, command.info.schedules)
    for name in new_handlers:
        store.handlers.put(name, HandlerRecord(name))
    if session is not None:
        _forget_declarations(store, session)
    info = _extract_declarations(store, command.peer, command.info)
    if session is not None and session.incarnation == command.incarnation:
        _update(store, session, command, info)
        return DONE
    loss = None if session is None else _lose_session(store, session, "replaced")
    expires = store.now.elapsed + command.ttl_ms
    store.timers.expect(expires)
    store.sessions.put(
        command.peer, PeerSession(command.peer, command.incarnation, command.ttl_ms, expires, info, info.slots)
    )
    _emit(store, "opened", command.peer, command.incarnation)
    if session is not None and loss is not None:
        assess(store, session, "restarted", loss.lost, correlated=loss.correlated)
    record_return(store, command.peer)
    return DONE


def _extract_declarations(store: Store, peer: str, info: PeerDescriptor) -> PeerDescriptor:
    """Store the handler signatures and defaults that a peer published, and return `info` without them.

    If peers declare a handler differently, as during a deploy, the most recently published declaration supplies the
    defaults. The declarations of the other live peers are retained, so that each task goes to a peer that accepts it.
    """
    served = frozenset(info.handlers)
    for declared in info.declared:
        handler = store.handlers.records.get(declared.name)
        if handler is not None and declared.name in served and handler.declared != declared:
            store.handlers.touch(declared.name)
            handler.differing = {
                other: current
                for other, session in sorted(store.sessions.records.items())
                if other != peer
                and declared.name in session.info.handlers
                and (current := handler.declaration_on(other)) is not None
                and current != declared
            }
            handler.declared = declared
    return msgspec.structs.replace(info, declared=(), schedules=())


def _forget_declarations(store: Store, session: PeerSession) -> None:
    for name in session.info.handlers:
        handler = store.handlers.records[name]
        if session.peer in handler.differing:
            store.handlers.touch(name)
            del handler.differing[session.peer]


def _drop_session(store: Store, session: PeerSession) -> None:
    _forget_declarations(store, session)
    store.sessions.drop(session.peer)


def _update(store: Store, session: PeerSession, command: OpenSession, info: PeerDescriptor) -> None:
    store.sessions.touch(session.peer)
    changed = session.info != info
    session.ttl_ms, session.info, session.slots = command.ttl_ms, info, info.slots
    session.expires_elapsed = store.now.elapsed + session.ttl_ms
    store.timers.expect(session.expires_elapsed)
    if changed:
        _emit(store, "renewed", session.peer, session.incarnation)


def renew(store: Store, command: RenewSession) -> Applied:
    session = store.sessions.records.get(command.peer)
    if session is None or session.incarnation != command.incarnation:
        return _no_session(command)
    store.sessions.touch(session.peer)
    session.slots, session.load, session.missed_claim = command.slots, command.load, False
    session.expires_elapsed = store.now.elapsed + session.ttl_ms
    return DONE


def close(store: Store, command: CloseSession) -> Applied:
    """Close a session gracefully, requeueing its attempts without counting a peer failure."""
    session = store.sessions.records.get(command.peer)
    if session is None or session.incarnation != command.incarnation:
        return _no_session(command)
    for task in held_by(store, session):
        requeue(store, task, "requeued", f"peer {session.peer} left")
    _drop_session(store, session)
    _emit(store, "closed", session.peer, session.incarnation)
    return DONE


def renew_all(store: Store) -> None:
    """Renew all peer and client sessions after a Raft election, because nobody can renew while there is no leader."""
    for peer, session in store.sessions.records.items():
        store.sessions.touch(peer)
        session.expires_elapsed = store.now.elapsed + session.ttl_ms
    renew_clients(store)


_expiry_and_name = attrgetter("expires_elapsed", "peer")


def first_to_expire(store: Store) -> PeerSession | None:
    """Return the session that expires first, breaking ties by peer ID. There are few, so a scan is enough."""
    return min(store.sessions.records.values(), key=_expiry_and_name, default=None)


def expire_one(store: Store, budget: int) -> int:
    """Expire one overdue peer session, and return the work done: one step, plus one per running attempt.

    `budget` is the number of steps left for the current log entry. Do nothing and return 0 if it is too small or if no
    session is overdue. A session with more attempts than a whole budget gets a log entry to itself.
    """
    session = first_to_expire(store)
    if session is None or session.expires_elapsed > store.now.elapsed:
        return 0
    cost = min(1 + session.running, HOUSEKEEPING_BUDGET)
    if cost > budget:
        return 0
    loss = _lose_session(store, session, "expired")
    assess(store, session, "silent", loss.lost, correlated=loss.correlated)
    return cost


class _SessionLoss(NamedTuple):
    lost: list[Task]
    correlated: bool
    """Whether the peer probably failed together with another peer."""


def _lose_session(store: Store, session: PeerSession, kind: str) -> _SessionLoss:
    """Remove a session that ended unexpectedly, and requeue or quarantine its tasks."""
    lost = held_by(store, session)
    correlated = record_peer_loss(store, session, lost)
    _drop_session(store, session)
    _emit(store, kind, session.peer, session.incarnation)
    return _SessionLoss(lost, correlated)


def held_by(store: Store, session: PeerSession) -> list[Task]:
    """Return the tasks running under a session, in submission order."""
    return sorted(store.running.get(session.peer, {}).values(), key=lambda task: task.seq)


def _emit(store: Store, kind: str, peer: str, incarnation: int) -> None:
    store.events.append(SessionEvent(kind, peer, incarnation, store.now.stamp))


def _no_session(command: RenewSession | CloseSession) -> Refused:
    return reject("no_session.peer", peer=command.peer, incarnation=command.incarnation)
