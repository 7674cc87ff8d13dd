"""Peer sessions and lease expiry. A peer's session is the lease for all of its running attempts.

Invariants:
- The leader decides when a session expires (`leader/leases.py`). Keepalives do not change the replicated state.
- When a session ends, its attempts are requeued in the same log entry. A peer's number of attempts is limited so that
  this work always fits in one log entry.
"""

from typing import NamedTuple

import msgspec

from quorate.consensus.fsm.coordination.sessions import expire as expire_clients
from quorate.consensus.fsm.records.core import HandlerRecord, PeerSession
from quorate.consensus.fsm.resources import shards
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import declared_schedules, stopping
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
    UpdateSession,
    reject,
)
from quorate.consensus.protocol.commands.entry import Expiry
from quorate.consensus.protocol.events import SessionEvent
from quorate.scheduling.model.task import Task

MAX_SESSIONS = 1_000
MAX_HANDLERS = 10_000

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
    store.changed_peers.append(command.peer)
    store.now.id_key = store.now.id_key or command.id_key
    if command.shard is not None:
        shards.identify(store, command.shard)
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
    store.sessions.put(
        command.peer, PeerSession(command.peer, command.incarnation, command.ttl_ms, store.now.index, info, info.slots)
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
    A shard also retains the declared schedules, because it may receive their namespaces later.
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
    return msgspec.structs.replace(info, declared=(), schedules=info.schedules if store.shard.records else ())


def _forget_declarations(store: Store, session: PeerSession) -> None:
    for name in session.info.handlers:
        handler = store.handlers.records[name]
        if session.peer in handler.differing:
            store.handlers.touch(name)
            del handler.differing[session.peer]


def _drop_session(store: Store, session: PeerSession) -> None:
    _forget_declarations(store, session)
    stopping.end_all_on(store, session.peer)
    store.sessions.drop(session.peer)
    store.changed_peers.append(session.peer)


def _update(store: Store, session: PeerSession, command: OpenSession, info: PeerDescriptor) -> None:
    store.sessions.touch(session.peer)
    changed = session.info != info
    session.ttl_ms, session.info, session.slots = command.ttl_ms, info, info.slots
    session.opened_index = store.now.index
    if changed:
        _emit(store, "renewed", session.peer, session.incarnation)


def update(store: Store, command: UpdateSession) -> Applied:
    session = store.sessions.records.get(command.peer)
    if session is None or session.incarnation != command.incarnation:
        return _no_session(command)
    store.sessions.touch(session.peer)
    session.slots, session.missed_claim = command.slots, False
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


def expire(store: Store, expiry: Expiry) -> int:
    """End the sessions that the leader found overdue, except those that were opened again in the meantime.

    Return the number of housekeeping steps that this counts as: one per session, plus one per running attempt.
    """
    expire_clients(store, expiry)
    steps = len(expiry.clients) + len(expiry.revoked)
    if expiry.peer is None:
        return steps
    session = store.sessions.records.get(expiry.peer.id)
    if session is None or session.opened_index != expiry.peer.opened_index:
        return steps
    loss = _lose_session(store, session, "expired")
    assess(store, session, "silent", loss.lost, correlated=loss.correlated)
    return steps + 1 + len(loss.lost)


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


def _no_session(command: UpdateSession | CloseSession) -> Refused:
    return reject("no_session.peer", peer=command.peer, incarnation=command.incarnation)
