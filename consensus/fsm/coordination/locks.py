"""Commands for locks, semaphores, elections and token rings.

Invariants:
- Only a live client session or a running attempt can hold or wait for a lock.
- A repeated request keeps its original place as a holder or waiter. A different request from the same owner acquires
  the lock reentrantly.
- Only the owner can release a lock, and it must present the fencing token that it received with the lock.
- A revoked holder keeps others out until it releases the lock or its lease ends, unless the operator asks otherwise.
"""

from collections.abc import Callable
from typing import Any

import msgspec

from quorate.consensus.fsm.coordination import sessions
from quorate.consensus.fsm.coordination.wait_queues import (
    RING,
    close_if_idle,
    describe_deadlock,
    emit,
    enqueue,
    find_holder,
    holders_of,
    inherited_priority,
    is_alive,
    is_free_for,
    open_primitive,
    record_break,
    remove_ticket,
    set_lock_delay,
)
from quorate.consensus.fsm.records.coordination import MAX_PER_ATTEMPT, Address, ForcedRelease, LockTicket
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Applied, Done, Refused, reject
from quorate.consensus.protocol.commands.coordination import (
    Acquire,
    CloseClientSession,
    ForceRelease,
    OpenClientSession,
    Proclaim,
    Release,
    RenewClientSessions,
    Withdraw,
)

MAX_PRIMITIVES = 200_000
MAX_TICKETS = 1_000_000
MAX_WAITING = 100_000
"""Maximum number of waiters for one lock."""
MAX_REENTRANCY = 100
MAX_REVOKED = 100
"""Maximum number of holders that one forced release revokes."""
BREAK_RETENTION_MS = 7 * 24 * 3600 * 1000

DONE = Done()


def acquire(store: Store, command: Acquire) -> Applied:
    """Grant the requested locks if they are free, and otherwise add the request to the wait queue."""
    if not is_alive(store, command.lease):
        return reject("no_session.client", field="session", session=command.lease)
    known = _find_ticket(store, command, command.names[0], command.key)
    if known is not None:
        return _reacquire(store, command, known)
    command = _with_inherited_priority(store, command)
    rejection = _validate(store, command)
    if rejection is not None:
        return rejection
    now = store.now
    open_primitive(store, _address(command, command.names[0]), command.limit)
    now.tickets += 1
    ticket = LockTicket(
        now.tickets,
        command.kind,
        command.namespace,
        command.names[0],
        command.lease,
        command.owner,
        [command.key],
        command.share,
        command.priority,
        now.elapsed + command.wait_ms if command.wait_ms else 0,
        command.delay_ms,
        command.data,
        command.principal,
        now.stamp,
        first=now.tickets,
        remaining=command.names[1:],
        hold_ms=command.hold_ms,
    )
    enqueue(store, ticket)
    return result_of(store, ticket)


def _with_inherited_priority(store: Store, command: Acquire) -> Acquire:
    """Return the lock request with its priority raised by priority inheritance.

    If the requester already holds other locks, it inherits the highest priority among the waiters for those locks. This
    happens before validation, so that deadlock detection sees the request's actual queue position.
    """
    inherited = command.priority if command.kind == RING else inherited_priority(store, (command.lease, command.owner))
    return command if inherited <= command.priority else msgspec.structs.replace(command, priority=inherited)


def result_of(store: Store, ticket: LockTicket) -> Done:
    """Build the reply to a lock request: its number and, once it holds all its locks, their fencing tokens."""
    numbers = store.lock_index.by_request.get(ticket.first, (ticket.number,))
    tickets = [store.tickets.records[number] for number in numbers]
    is_complete = all(other.fence for other in tickets) and not tickets[-1].remaining
    return Done([str(ticket.first), *[str(other.fence) for other in tickets if is_complete]])


def _reacquire(store: Store, command: Acquire, ticket: LockTicket) -> Applied:
    """Handle a request from an owner that already holds or waits for the lock: a retry or a reentrant acquire."""
    if ticket.is_revoked:
        return _reject_revoked(ticket)
    if command.key in ticket.keys:
        if command.key == ticket.keys[0] and not _is_same_request(store, command, ticket):
            return reject("key_reused", field="Idempotency-Key")
        return result_of(store, ticket)
    if not ticket.fence or ticket.hold_ms or ticket.first in store.lock_index.by_request or len(command.names) > 1:
        return reject("request_pending", field="owner", owner=command.owner or command.lease, name=ticket.name)
    if command.share != ticket.share and ticket.share:
        return reject("cannot_upgrade", field="shared", name=ticket.name)
    if len(ticket.keys) >= MAX_REENTRANCY:
        return reject("reentrancy_limit", name=ticket.name, limit=MAX_REENTRANCY)
    store.tickets.touch(ticket.number)
    ticket.keys = [*ticket.keys, command.key]
    return result_of(store, ticket)


def waiting_request(store: Store, command: Acquire) -> int:
    """If `command` is a retry of a lock request that is still waiting, return that request's number, or else 0."""
    ticket = _find_ticket(store, command, command.names[0], command.key)
    if ticket is None or command.key != ticket.keys[0] or not _is_same_request(store, command, ticket):
        return 0
    return 0 if len(result_of(store, ticket).value) > 1 else ticket.first


def _is_same_request(store: Store, command: Acquire, ticket: LockTicket) -> bool:
    tickets = [
        store.tickets.records[number] for number in store.lock_index.by_request.get(ticket.first, (ticket.number,))
    ]
    names = (*[other.name for other in tickets], *tickets[-1].remaining)
    return (command.names, command.share) == (names, ticket.share)


def _validate(store: Store, command: Acquire) -> Refused | None:
    records = store.primitives.records
    if len(set(command.names)) < len(command.names):
        return reject("malformed.duplicate_names", field="names")
    if command.hold_ms and len(command.names) > 1:
        return reject("malformed.hold_limit", field="names")
    if (
        "." in command.lease
        and len(store.lock_index.by_lease.get(command.lease, ())) + len(command.names) > MAX_PER_ATTEMPT
    ):
        return reject("too_many_held", field="names", limit=MAX_PER_ATTEMPT)
    if len(records) + len(command.names) > MAX_PRIMITIVES or len(store.tickets.records) >= MAX_TICKETS:
        return reject("too_many_locks", locks=MAX_PRIMITIVES, tickets=MAX_TICKETS)
    if store.live_bytes + len(command.data) * len(command.names) > store.bounds.live_bytes:
        return reject("too_many_bytes", field="data", limit=store.bounds.live_bytes)
    for name in command.names:
        rejection = _validate_name(store, command, name)
        if rejection is not None:
            return rejection
    return _check_deadlock(store, command)


def _check_deadlock(store: Store, command: Acquire) -> Refused | None:
    """Reject a request if waiting for the first unavailable lock that it names would cause a deadlock."""
    addresses = [_address(command, name) for name in command.names]
    for number, address in enumerate(addresses):
        if not is_free_for(store, address, command.share, command.priority):
            cycle = describe_deadlock(store, (command.lease, command.owner), address, addresses[:number])
            return reject("deadlock", field="name", cycle=cycle) if cycle else None
    return None


def _validate_name(store: Store, command: Acquire, name: str) -> Refused | None:
    address = _address(command, name)
    primitive, queue = store.primitives.records.get(address), store.lock_index.queues.get(address)
    if len(command.names) > 1 and _find_ticket(store, command, name, command.key) is not None:
        return reject("already_held", field="names", name=name)
    if primitive is not None and queue is not None and primitive.limit != command.limit:
        return reject(
            "limit_mismatch",
            field="limit",
            kind=command.kind,
            name=name,
            actual=primitive.limit,
            requested=command.limit,
        )
    if command.share > command.limit:
        return reject("too_many_permits", field="permits", count=command.share, limit=command.limit)
    if not command.wait_ms and not is_free_for(store, address, command.share, command.priority):
        return _reject_unavailable(store, address)
    if queue is not None and queue.waiting is not None and len(queue.waiting) >= MAX_WAITING:
        return reject("too_many_waiting", name=name, limit=MAX_WAITING)
    return None


def _reject_unavailable(store: Store, address: Address) -> Refused:
    kind, _, name = address
    holders = [_holder_name(store, ticket) for ticket in holders_of(store, address, 3)]
    if not holders:
        return reject("held.delayed", kind=kind, name=name)
    return reject("held", kind=kind, name=name, holders=", ".join(holders))


def _holder_name(store: Store, ticket: LockTicket) -> str:
    """Return a display name built from the holder's owner name and session label."""
    session = store.client_sessions.records.get(ticket.lease)
    label = "" if session is None or session.label == ticket.owner else session.label
    return " of ".join([name for name in (ticket.owner, label) if name]) or ticket.lease


def release(store: Store, command: Release) -> Applied:
    ticket = _held_ticket(store, command)
    if isinstance(ticket, Refused):
        return ticket
    if command.key and ticket.keys != [command.key]:
        if command.key in ticket.keys:
            store.tickets.touch(ticket.number)
            ticket.keys = [key for key in ticket.keys if key != command.key]
        return DONE
    remove_ticket(store, ticket, "released")
    return DONE


def withdraw(store: Store, command: Withdraw) -> Applied:
    removed = []
    for ticket in [other for name in command.names for other in _tickets_to_withdraw(store, command, name)]:
        if ticket.number not in store.tickets.records:
            continue  # Withdrawing another lock of this multi-lock request already removed this one.
        if command.key and len(ticket.keys) > 1:
            store.tickets.touch(ticket.number)
            ticket.keys = [key for key in ticket.keys if key != command.key]
        else:
            removed.append(str(ticket.number))
            remove_ticket(store, ticket, "released" if ticket.fence else "abandoned")
    return Done(removed)


def _tickets_to_withdraw(store: Store, command: Withdraw, name: str) -> list[LockTicket]:
    if command.key:
        ticket = _find_ticket(store, command, name, command.key)
        return [ticket] if ticket is not None and command.key in ticket.keys else []
    address, numbers = _address(command, name), store.lock_index.parties.get((command.lease, command.owner), ())
    return [ticket for ticket in map(store.tickets.records.__getitem__, numbers) if ticket.address == address]


def proclaim(store: Store, command: Proclaim) -> Applied:
    ticket = _held_ticket(store, command)
    if isinstance(ticket, Refused):
        return ticket
    if ticket.is_revoked:
        return _reject_revoked(ticket)
    if store.live_bytes + len(command.data) - len(ticket.data) > store.bounds.live_bytes:
        return reject("too_many_bytes", field="data", limit=store.bounds.live_bytes)
    store.tickets.touch(ticket.number)
    store.detach_ticket(ticket)
    ticket.data = command.data
    store.attach_ticket(ticket)
    emit(store, "proclaimed", ticket)
    return DONE


def force_release(store: Store, command: ForceRelease) -> Applied:
    """Revoke a lock from its holders, and return the invalidated fencing tokens."""
    address = _address(command, command.name)
    holders = [ticket for ticket in holders_of(store, address, MAX_TICKETS) if command.fence in (0, ticket.fence)]
    if not holders:
        if not command.fence:
            return reject("not_held.lock", field="name", kind=command.kind, name=command.name)
        return reject("not_held.fence", field="fence", kind=command.kind, name=command.name, fence=command.fence)
    fences = [str(ticket.fence) for ticket in holders[:MAX_REVOKED]]
    for ticket in holders[:MAX_REVOKED]:
        if ticket.number in store.tickets.records:
            until = store.now.elapsed + BREAK_RETENTION_MS
            broken = ForcedRelease(
                store.now.stamp, command.principal, command.reason, ticket.owner, ticket.fence, until
            )
            record_break(store, store.primitives.records[address], broken)
            is_in_use = len(result_of(store, ticket).value) > 1  # A request for several locks may still be waiting.
            if command.is_immediate or not is_in_use:
                remove_ticket(store, ticket, "broken", command.reason)
            else:
                _revoke(store, ticket)
    return Done(fences)


def _revoke(store: Store, ticket: LockTicket) -> None:
    store.tickets.touch(ticket.number)
    store.detach_ticket(ticket)
    ticket.is_revoked = True
    store.attach_ticket(ticket)
    if ticket.lease in store.client_sessions.records:
        store.changed_clients.append(ticket.lease)


def _reject_revoked(ticket: LockTicket) -> Refused:
    return reject("not_held.revoked", field="owner", kind=ticket.kind, name=ticket.name)


def _held_ticket(store: Store, command: Release | Proclaim) -> LockTicket | Refused:
    address, party = _address(command, command.name), (command.lease, command.owner)
    ticket = find_holder(store, address, command.fence, store.lock_index.parties.get(party, []))
    if ticket is not None and ticket.party == party:
        return ticket
    return reject("not_held.owner", field="fence", kind=command.kind, name=command.name, fence=command.fence)


def _find_ticket(store: Store, command: Acquire | Withdraw, name: str, key: str) -> LockTicket | None:
    identity = (*_address(command, name), command.lease, command.owner, key if command.kind == "semaphore" else "")
    number = store.lock_index.by_identity.get(identity)
    return None if number is None else store.tickets.records[number]


def _address(command: Acquire | Release | Withdraw | Proclaim | ForceRelease, name: str) -> Address:
    return command.kind, command.namespace, name


def time_out_one(store: Store) -> bool:
    """Remove one waiter that has timed out, or one holder that has exceeded its maximum hold time.

    Return False if there is none.
    """
    waiting = store.lock_index.timeouts.head
    if not waiting or waiting[0][0] > store.now.elapsed:
        return False
    ticket = store.tickets.records[waiting[0][1]]
    if ticket.fence:
        remove_ticket(store, ticket, "overdue", "the hold time limit was reached")
    else:
        remove_ticket(store, ticket, "abandoned", "the wait timed out")
    return True


def end_one_lock_delay(store: Store) -> bool:
    """Make one lock available again after the delay that follows the expiry of its holder's lease.

    Return False if no such delay has ended.
    """
    delays = store.lock_index.lock_delays.head
    if not delays or delays[0][0] > store.now.elapsed:
        return False
    address = delays[0][1]
    primitive = store.primitives.records[address]
    set_lock_delay(store, primitive, 0)
    close_if_idle(store, primitive)
    return True


def expire_one_break(store: Store) -> bool:
    """Delete one expired record of a forced release. Return False if none is due."""
    expiry = store.lock_index.break_expiry.head
    if not expiry or expiry[0][0] > store.now.elapsed:
        return False
    primitive = store.primitives.records[expiry[0][1]]
    record_break(store, primitive, None)
    close_if_idle(store, primitive)
    return True


APPLY: dict[type, Callable[[Store, Any], Applied]] = {
    OpenClientSession: sessions.open_session,
    RenewClientSessions: sessions.renew_sessions,
    CloseClientSession: sessions.close_session,
    Acquire: acquire,
    Release: release,
    Withdraw: withdraw,
    Proclaim: proclaim,
    ForceRelease: force_release,
}
