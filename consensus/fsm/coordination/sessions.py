"""Client sessions, and the release of locks when a session or attempt ends.

Invariants:
- The leader decides when a session expires (`leader/leases.py`). Keepalives do not change the replicated state,
  unless the leader has logged that the session is silent.
- Housekeeping releases the locks and lock requests of an ended session one at a time. The session record remains until
  then, so its ID cannot be reused early.
- An attempt releases its locks in the log entry which reports that its handler has ended. The locks of an attempt that
  is lost with its peer are released later by housekeeping.
"""

from quorate.consensus.fsm.coordination.barriers import remove_party
from quorate.consensus.fsm.coordination.wait_queues import remove_ticket
from quorate.consensus.fsm.records.coordination import ClientSession, SessionState
from quorate.consensus.fsm.store.ownership import is_replaced
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import record_from
from quorate.consensus.protocol.commands import Rejection
from quorate.consensus.protocol.commands.coordination import CloseClientSession, OpenClientSession, RenewClientSessions
from quorate.consensus.protocol.commands.entry import Expiry, SessionRef
from quorate.consensus.protocol.events import ClientSessionEvent

MAX_CLIENT_SESSIONS = 100_000


def open_session(store: Store, command: OpenClientSession) -> None:
    """Open a client session, or renew a live one. The ID of an ended session cannot be used until it is deleted.

    A session from before a recovery or restore of the cluster counts as expired.
    """
    session = store.leases.client_sessions.records.get(command.id)
    if session is not None and (session.state != "live" or _predates_recovery(store, session)):
        state = "expired" if session.state == "live" else session.state
        raise Rejection("session_closing", session=command.id, state=state)
    if session is None:
        if len(store.leases.client_sessions.records) >= MAX_CLIENT_SESSIONS:
            raise Rejection("too_many_sessions.client", limit=MAX_CLIENT_SESSIONS)
        # The zeros are placeholders, which `_renew` replaces below.
        session = record_from(command, ClientSession, opened_index=0, opened_elapsed=0, since=store.now.stamp)
        store.leases.client_sessions.put(session)
        _emit(store, "opened", session)
    # The client's locks and key-value entries rely on the current TTL, so reopening the session must not shorten it.
    minimum_ttl_ms = session.ttl_ms if store.leases.owns_anything(session.id) else 0
    _renew(store, session)
    session.ttl_ms = max(command.ttl_ms, minimum_ttl_ms)
    session.renew_ms = command.renew_ms


def renew_sessions(store: Store, command: RenewClientSessions) -> None:
    """Renew the sessions whose keepalives have resumed. Ignore those that have ended."""
    for name in command.ids:
        if (session := renewable(store, name)) is not None:
            _renew(store, session)


def _renew(store: Store, session: ClientSession) -> None:
    """Give a session its full TTL again, and clear the mark that it is silent.

    The leader's decision to expire a session names the `opened_index` that it has seen. Changing that index makes
    `expire` ignore a decision that is still on its way through the log.
    """
    store.leases.client_sessions.touch(session.id)
    session.opened_index = store.now.index
    session.opened_elapsed = store.now.elapsed
    session.silent_at = None
    session.left_ms = 0
    store.output.changed_clients.append(session.id)


def renewable(store: Store, name: str) -> ClientSession | None:
    """Return a client session if a keepalive may renew it, or else None.

    A live session cannot be renewed if it predates a recovery of the cluster, or if another Raft group now serves this
    group's shard (`is_replaced`).
    """
    session = store.leases.client_sessions.records.get(name)
    if session is None or session.state != "live" or _predates_recovery(store, session) or is_replaced(store):
        return None
    return session


def _predates_recovery(store: Store, session: ClientSession) -> bool:
    """Return whether a session was last opened or renewed before the latest recovery or restore of the cluster.

    Such a session cannot be renewed, because its client may hold locks that the surviving data lacks. It is left to
    expire, because ending it at once could reassign locks that are in use.
    """
    return session.opened_index < store.now.recovered_index


def close_session(store: Store, command: CloseClientSession) -> None:
    """Close a client session, unless `command.only_idle` is set and the session still owns something, such as a lock.

    Closing an unknown or ended session succeeds and changes nothing.
    """
    session = store.leases.client_sessions.records.get(command.id)
    if session is None or session.state != "live":
        return
    if command.only_idle and store.leases.owns_anything(session.id):
        return
    _end(store, session, "closed")


def expire(store: Store, expiry: Expiry) -> None:
    """End the client sessions and revoked locks that the leader has found expired, and mark the silent sessions.

    A *silent* session has missed keepalives, but has not expired yet. The rest of its TTL is stored, so that a new
    leader continues the countdown instead of restarting it.
    """
    for reference in expiry.clients:
        if (session := _find_unchanged(store, reference)) is not None:
            _end(store, session, "expired")
    for silence in expiry.silent:
        if (session := _find_unchanged(store, silence.session)) is not None:
            store.leases.client_sessions.touch(session.id)
            session.silent_at = store.now.elapsed
            session.left_ms = silence.left_ms
            store.output.changed_clients.append(session.id)
    # An operator has revoked these locks, and their holders have not released them within a lease period, so the
    # cluster does it for them. For a revoked lock, `remove_ticket` reports "released" as "broken".
    for number in expiry.revoked:
        if (ticket := store.locks.tickets.records.get(number)) is not None and ticket.is_revoked:
            remove_ticket(store, ticket, "released")


def _find_unchanged(store: Store, reference: SessionRef) -> ClientSession | None:
    """Return a session, unless it has been closed, opened again or renewed in the log since the leader decided."""
    session = store.leases.client_sessions.records.get(reference.id)
    is_unchanged = session is not None and session.state == "live" and session.opened_index == reference.opened_index
    return session if is_unchanged else None


def _end(store: Store, session: ClientSession, state: SessionState) -> None:
    """Close or expire a session. Housekeeping releases what it owns, and its record is then deleted."""
    store.leases.client_sessions.touch(session.id)
    store.output.changed_clients.append(session.id)
    session.state = state
    _emit(store, state, session)
    store.leases.orphan(session.id)
    store.leases.drop_session_if_drained(session.id)


def release_attempt_locks(store: Store, lease: str) -> None:
    """Release the locks of a finished task attempt, and queue its barrier arrivals for removal.

    `lease` is the ID under which the attempt owns them. It is made of the task ID and the attempt's fencing token.
    """
    for number in list(store.leases.requests.get(lease, ())):
        # `number` belongs to a ticket or a barrier arrival. A ticket may be gone already, because removing one ticket
        # of a partly granted request removes the others too.
        ticket = store.locks.tickets.records.get(number)
        if ticket is not None:
            remove_ticket(store, ticket, "released")
        elif number in store.barriers.arrivals.records:
            store.leases.orphan_request(number)


def remove_orphan(store: Store, number: int) -> None:
    """Remove the barrier arrival or lock ticket that has this `number`, because its lease has ended."""
    if number in store.barriers.arrivals.records:
        remove_party(store, store.barriers.arrivals.records[number])
        return
    ticket = store.locks.tickets.records[number]
    session = store.leases.client_sessions.records.get(ticket.lease)
    # A client that has closed its session has stopped using its locks. Any other holder may still be at work.
    remove_ticket(store, ticket, "released" if session is not None and session.state == "closed" else "lost")


def _emit(store: Store, kind: str, session: ClientSession) -> None:
    store.output.events.append(ClientSessionEvent(kind, session.id, session.label, store.now.stamp))
