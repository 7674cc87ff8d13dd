"""The life signs of outside clients, and what becomes of places when a life ends.

Laws:
- A session lasts by elapsed time only, and a new leader's first entry renews every one in full: by one number, so that
  a hundred thousand hold up nobody. Each is looked at when its own time is over.
- What hangs on a life that has ended goes one place at a time, as derived work. Its session stays until then, so that
  nobody takes it up again meanwhile.
- An attempt that ends by its own word lets go in the same entry; one that was lost leaves its places as orphans.
"""

from quorate.consensus.fsm.coordination.barriers import remove_party
from quorate.consensus.fsm.coordination.wait_queues import remove_ticket
from quorate.consensus.fsm.records.locks import ClientSession, SessionState, attempt_lease
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Applied, Done, Refused
from quorate.consensus.protocol.commands.coordination import CloseClientSession, OpenClientSession, RenewClientSessions
from quorate.consensus.protocol.events import ClientSessionEvent
from quorate.consensus.protocol.levels import Since
from quorate.scheduling.model.task import Task

MAX_CLIENT_SESSIONS = 100_000
MAX_PER_ATTEMPT = 16
"""Places one attempt may have, because all go in one entry."""

DONE = Done()


def begin(store: Store, command: OpenClientSession) -> Applied:
    session = store.client_sessions.records.get(command.id)
    if session is not None and session.state != "live":
        return Refused("ending", f"session {command.id} has {session.state}, and what it held is still being let go")
    if session is None:
        if len(store.client_sessions.records) >= MAX_CLIENT_SESSIONS:
            return Refused("too_many_sessions", f"there are {MAX_CLIENT_SESSIONS:,} sessions of clients already")
        now = store.now
        session = ClientSession(command.id, command.ttl_ms, 0, command.label, command.principal, now.stamp)
        store.client_sessions.put(session.id, session)
        _emit(store, "opened", session)
    # What hangs on it was granted for as long as it was told: asking for more, for less time, must not cut that short.
    is_kept = store.level >= Since.HELD_AS_LONG_AS_TOLD and store.lease_in_use(session.id)
    promised_ms = session.ttl_ms if is_kept else 0
    _renew(store, session, max(command.ttl_ms, promised_ms))
    return DONE


def keep_alive(store: Store, command: RenewClientSessions) -> Applied:
    gone = []
    for name in command.ids:
        session = store.client_sessions.records.get(name)
        if session is None or session.state != "live":
            gone.append(name)
        else:
            _renew(store, session, session.ttl_ms)
    return Done(gone)


def _renew(store: Store, session: ClientSession, ttl_ms: int) -> None:
    _set_expiry(store, session, store.now.elapsed + ttl_ms)
    session.ttl_ms = ttl_ms


def _set_expiry(store: Store, session: ClientSession, until: int) -> None:
    store.client_sessions.touch(session.id)
    store.lock_index.remove_session(session)
    session.expires_elapsed = until
    store.lock_index.add_session(session)


def end(store: Store, command: CloseClientSession) -> Applied:
    """That there is none is what was wanted."""
    session = store.client_sessions.records.get(command.id)
    if command.only_idle and store.lease_in_use(command.id):
        return DONE
    if session is not None and session.state == "live":
        _end(store, session, "closed")
    return DONE


def renew_all(store: Store) -> None:
    """A new leader's first entry: nobody is to suffer for the time without one."""
    store.now.clients_renewed = store.now.elapsed


def expires_at(store: Store, session: ClientSession) -> int:
    """Elapsed ms, unless it is renewed."""
    return max(session.expires_elapsed, store.now.clients_renewed + session.ttl_ms)


def expire_one(store: Store) -> bool:
    expiring = store.lock_index.expiring.head
    if not expiring or expiring[0][0] > store.now.elapsed:
        return False
    session = store.client_sessions.records[expiring[0][1]]
    until = expires_at(store, session)
    if until > store.now.elapsed:
        _set_expiry(store, session, until)
    else:
        _end(store, session, "expired")
    return True


def _end(store: Store, session: ClientSession, state: SessionState) -> None:
    store.client_sessions.touch(session.id)
    store.lock_index.remove_session(session)
    session.state = state
    _emit(store, state, session)
    if not store.orphan(session.id):
        store.client_sessions.drop(session.id)


def release_attempt_locks(store: Store, task: Task) -> None:
    """An attempt ends by its own word."""
    for number in list(store.lock_index.by_lease.get(attempt_lease(task), ())):
        place = store.tickets.records.get(number)
        if place is not None:
            remove_ticket(store, place, "released")
        elif number in store.arrivals.records:
            store.lock_index.orphans.add(number)


def remove_one_orphan(store: Store) -> bool:
    """One place, or one arrival at a barrier, whose life has ended."""
    orphans = store.lock_index.orphans.head
    if not orphans:
        return False
    arrival = store.arrivals.records.get(orphans[0])
    if arrival is not None:
        remove_party(store, arrival)
        return True
    place = store.tickets.records[orphans[0]]
    session = store.client_sessions.records.get(place.lease)
    in_peace = session is not None and session.state == "closed"
    remove_ticket(store, place, "released" if in_peace else "lost")
    return True


def _emit(store: Store, kind: str, session: ClientSession) -> None:
    store.events.append(ClientSessionEvent(kind, session.id, session.label, store.now.stamp))
