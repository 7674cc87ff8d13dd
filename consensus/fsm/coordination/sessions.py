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
from quorate.consensus.protocol.commands import Applied, Done, reject
from quorate.consensus.protocol.commands.coordination import CloseClientSession, OpenClientSession, RenewClientSessions
from quorate.consensus.protocol.commands.entry import Expiry, SessionRef
from quorate.consensus.protocol.events import ClientSessionEvent

MAX_CLIENT_SESSIONS = 100_000

DONE = Done()


def open_session(store: Store, command: OpenClientSession) -> Applied:
    session = store.client_sessions.records.get(command.id)
    if session is not None and session.state != "live":
        return reject("session_closing", session=command.id, state=session.state)
    if session is not None and _predates_recovery(store, session):
        return reject("session_closing", session=command.id, state="expired")
    if session is None:
        if len(store.client_sessions.records) >= MAX_CLIENT_SESSIONS:
            return reject("too_many_sessions.client", limit=MAX_CLIENT_SESSIONS)
        now = store.now
        session = ClientSession(command.id, command.ttl_ms, 0, 0, command.label, command.principal, now.stamp)
        store.client_sessions.put(session.id, session)
        _emit(store, "opened", session)
    # The client's locks and key-value entries rely on the current TTL, so reopening the session must not shorten it.
    minimum_ttl_ms = session.ttl_ms if store.lease_in_use(session.id) else 0
    _renew(store, session)
    session.ttl_ms, session.renew_ms = max(command.ttl_ms, minimum_ttl_ms), command.renew_ms
    return DONE


def renew_sessions(store: Store, command: RenewClientSessions) -> Applied:
    for name in command.ids:
        if (session := renewable(store, name)) is not None:
            _renew(store, session)
    return DONE


def _renew(store: Store, session: ClientSession) -> None:
    store.client_sessions.touch(session.id)
    session.opened_index, session.opened_elapsed = store.now.index, store.now.elapsed
    session.silent_at, session.left_ms = None, 0
    store.changed_clients.append(session.id)


def renewable(store: Store, name: str) -> ClientSession | None:
    """Return a session if a keepalive may renew it."""
    session = store.client_sessions.records.get(name)
    if session is None or session.state != "live" or _predates_recovery(store, session) or is_replaced(store):
        return None
    return session


def _predates_recovery(store: Store, session: ClientSession) -> bool:
    """Return whether a session must be left to expire. Ending it at once could reassign locks that are in use."""
    return session.opened_index < store.now.recovered_index


def close_session(store: Store, command: CloseClientSession) -> Applied:
    """Close a session. Closing an unknown session succeeds."""
    session = store.client_sessions.records.get(command.id)
    if command.only_idle and store.lease_in_use(command.id):
        return DONE
    if session is not None and session.state == "live":
        _end(store, session, "closed")
    return DONE


def expire(store: Store, expiry: Expiry) -> None:
    """Apply what the leader's timers have decided about client sessions and revoked locks."""
    for reference in expiry.clients:
        if (session := _find_unchanged(store, reference)) is not None:
            _end(store, session, "expired")
    for silence in expiry.silent:
        if (session := _find_unchanged(store, silence.session)) is not None:
            store.client_sessions.touch(session.id)
            session.silent_at, session.left_ms = store.now.elapsed, silence.left_ms
            store.changed_clients.append(session.id)
    for number in expiry.revoked:
        if (ticket := store.tickets.records.get(number)) is not None and ticket.is_revoked:
            remove_ticket(store, ticket, "released")


def _find_unchanged(store: Store, reference: SessionRef) -> ClientSession | None:
    """Return a session, unless it has been closed, opened again or renewed in the log since the leader decided."""
    session = store.client_sessions.records.get(reference.id)
    is_unchanged = session is not None and session.state == "live" and session.opened_index == reference.opened_index
    return session if is_unchanged else None


def _end(store: Store, session: ClientSession, state: SessionState) -> None:
    store.client_sessions.touch(session.id)
    store.changed_clients.append(session.id)
    session.state = state
    _emit(store, state, session)
    if not store.orphan(session.id):
        store.client_sessions.drop(session.id)


def release_attempt_locks(store: Store, lease: str) -> None:
    """Release the locks of a finished task attempt, and queue its barrier arrivals for removal."""
    for number in list(store.lock_index.by_lease.get(lease, ())):
        ticket = store.tickets.records.get(number)
        if ticket is not None:
            remove_ticket(store, ticket, "released")
        elif number in store.arrivals.records:
            store.lock_index.orphans.add(number)


def remove_one_orphan(store: Store) -> bool:
    """Remove one lock holder, lock waiter or barrier arrival whose lease has ended. Return False if there is none."""
    orphans = store.lock_index.orphans.head
    if not orphans:
        return False
    arrival = store.arrivals.records.get(orphans[0])
    if arrival is not None:
        remove_party(store, arrival)
        return True
    ticket = store.tickets.records[orphans[0]]
    session = store.client_sessions.records.get(ticket.lease)
    was_closed = session is not None and session.state == "closed"
    remove_ticket(store, ticket, "released" if was_closed else "lost")
    return True


def _emit(store: Store, kind: str, session: ClientSession) -> None:
    store.events.append(ClientSessionEvent(kind, session.id, session.label, store.now.stamp))
