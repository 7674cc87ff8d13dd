"""Commands for locks, semaphores, elections and token rings.

Invariants:
- Only a live client session or a running attempt can hold or wait for a lock.
- A repeated request keeps its original place as a holder or waiter. A different request from the same owner acquires
  the lock reentrantly.
- Only the owner can release a lock, and it must present the fencing token that it received with the lock.
- A revoked holder keeps others out until it releases the lock or its lease ends, unless the operator asks otherwise.
"""

from msgspec.structs import replace

from quorate.consensus.fsm.coordination.wait_queues import (
    RING,
    close_if_idle,
    describe_deadlock,
    emit,
    enqueue,
    find_holder,
    holders_of,
    inherited_priority,
    is_free_for,
    is_fully_granted,
    open_primitive,
    remove_ticket,
    tickets_of,
)
from quorate.consensus.fsm.records.coordination import (
    MAX_PER_ATTEMPT,
    ForcedRelease,
    LockTicket,
    Primitive,
    PrimitiveKey,
)
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import record_from
from quorate.consensus.protocol.commands import Done, Rejection
from quorate.consensus.protocol.commands.coordination import (
    Acquire,
    ForceRelease,
    Proclaim,
    Release,
    Withdraw,
)
from quorate.scheduling.messages import coded

MAX_PRIMITIVES = 200_000
MAX_TICKETS = 1_000_000
MAX_WAITING = 100_000
"""Maximum number of waiters for one lock."""
MAX_REENTRANCY = 100
MAX_REVOKED = 100
"""Maximum number of holders that one forced release revokes."""
BREAK_RETENTION_MS = 7 * 24 * 3600 * 1000


def acquire(store: Store, command: Acquire) -> Done:
    """Grant the requested locks if they are free, and otherwise add the request to the wait queue.

    If the owner already holds or waits for the first lock, the request is a retry or a reentrant acquisition.
    """
    store.leases.check_alive(command.lease, store.now.recovered_index)
    name = command.names[0]
    now = store.now
    if (known := _find_ticket(store, command, name)) is not None:
        return _reacquire(store, command, known)
    # The request inherits the highest priority of those who wait for the owner's other locks. This precedes
    # `_validate`, whose deadlock detection must see the request's actual position in the queue.
    inherited = inherited_priority(store, (command.lease, command.owner))
    # In a token ring, `priority` is the position of the member, which must not change.
    if inherited > command.priority and command.kind != RING:
        command = replace(command, priority=inherited)
    _validate(store, command)
    open_primitive(store, (command.kind, command.namespace, name), command.limit)
    number = store.next_ticket()
    until = now.elapsed + command.wait_ms if command.wait_ms else 0
    ticket = record_from(
        command, LockTicket, number=number, name=name, keys=[command.key], until=until, since=now.stamp
    )
    # A request takes its locks in order, with one ticket for each. The number of its first ticket identifies it.
    ticket.first = number
    ticket.remaining = command.names[1:]
    enqueue(store, ticket)
    return result_of(store, ticket)


def result_of(store: Store, ticket: LockTicket) -> Done:
    """Build the reply to a lock request: its number and, once it holds all its locks, their fencing tokens."""
    granted = tickets_of(store, ticket.first) if is_fully_granted(store, ticket.first) else []
    return Done([str(ticket.first), *[str(other.fence) for other in granted]])


def _reacquire(store: Store, command: Acquire, ticket: LockTicket) -> Done:
    """Handle a request from an owner that already holds or waits for the lock: a retry or a reentrant acquire."""
    if ticket.is_revoked:
        raise Rejection("not_held.revoked", field="owner", kind=ticket.kind, name=ticket.name)
    # A known idempotency key means a retry. Only the first key can be checked for reuse, because the ticket does not
    # store the parameters of reentrant acquisitions.
    if command.key in ticket.keys:
        if command.key == ticket.keys[0] and not _is_same_request(store, command, ticket):
            raise Rejection("key_reused", field="Idempotency-Key")
        return result_of(store, ticket)
    # Only a single lock that is already held, without a hold limit, can be acquired again.
    is_waiting = not ticket.fence
    # `ticket.first` identifies the request that created the ticket. `by_request` has only requests for several locks.
    involves_several_locks = ticket.first in store.locks.index.by_request or len(command.names) > 1
    if is_waiting or ticket.hold_ms or involves_several_locks:
        raise Rejection("request_pending", field="owner", owner=command.owner or command.lease, name=ticket.name)
    # An exclusive hold covers any request, but a reader cannot become a writer.
    is_shared_hold = ticket.share != 0
    if is_shared_hold and command.share != ticket.share:
        raise Rejection("cannot_upgrade", field="shared", name=ticket.name)
    if len(ticket.keys) >= MAX_REENTRANCY:
        raise Rejection("reentrancy_limit", name=ticket.name, limit=MAX_REENTRANCY)
    store.locks.tickets.touch(ticket.number)
    ticket.keys = [*ticket.keys, command.key]
    return result_of(store, ticket)


def waiting_request(store: Store, command: Acquire) -> int:
    """If `command` is a retry of a lock request that is still waiting, return that request's number, or else 0."""
    ticket = _find_ticket(store, command, command.names[0])
    if ticket is None:
        return 0
    original_key = ticket.keys[0]  # Any further keys belong to reentrant acquisitions.
    is_retry = command.key == original_key and _is_same_request(store, command, ticket)
    return ticket.first if is_retry and not is_fully_granted(store, ticket.first) else 0


def _is_same_request(store: Store, command: Acquire, ticket: LockTicket) -> bool:
    """Return whether a command asks for the same locks and permits as the request that created a ticket.

    The request's names are those of its existing tickets, followed by those that it has yet to request (`remaining`).
    `share` is the number of permits, or 0 for an exclusive lock.
    """
    tickets = tickets_of(store, ticket.first)
    names = (*[other.name for other in tickets], *tickets[-1].remaining)
    return (command.names, command.share) == (names, ticket.share)


def _validate(store: Store, command: Acquire) -> None:
    """Reject a new request that is malformed, exceeds a limit or would deadlock."""
    count = len(command.names)
    if len(set(command.names)) < count:
        raise Rejection("malformed.duplicate_names", field="names")
    if command.hold_ms and count > 1:
        raise Rejection("malformed.hold_limit", field="names")
    # This limit is only for attempts. Their leases are named "<task>.<fence>", and a client session ID has no dot.
    if "." in command.lease and len(store.leases.requests.get(command.lease, ())) + count > MAX_PER_ATTEMPT:
        raise Rejection("too_many_held", field="names", limit=MAX_PER_ATTEMPT)
    if len(store.locks.primitives.records) + count > MAX_PRIMITIVES or len(store.locks.tickets.records) >= MAX_TICKETS:
        raise Rejection("too_many_locks", locks=MAX_PRIMITIVES, tickets=MAX_TICKETS)
    store.check_live_bytes(len(command.data) * count, "data")
    addresses: list[PrimitiveKey] = [(command.kind, command.namespace, name) for name in command.names]
    for address in addresses:
        _validate_name(store, command, address)
    # The request takes its locks in order. Only its first wait can be checked now, and `grant` checks the later ones.
    for position, address in enumerate(addresses):
        if not is_free_for(store, address, command.share, command.priority):  # The request would wait for this lock.
            if cycle := describe_deadlock(store, (command.lease, command.owner), address, addresses[:position]):
                raise Rejection("deadlock", field="name", cycle=cycle)
            return


def _validate_name(store: Store, command: Acquire, address: PrimitiveKey) -> None:
    """Reject a request if it can neither take nor wait for the lock at `address`, which is one of those it names."""
    kind, _, name = address
    # A request for several locks must not include one that its owner already holds or waits for. `acquire` has already
    # handled a ticket for the first lock, as a retry or a reentrant acquisition.
    if len(command.names) > 1 and _find_ticket(store, command, name) is not None:
        raise Rejection("already_held", field="names", name=name)
    # The first request for an unused name sets the number of permits, and later ones must agree.
    limit = store.locks.primitives.records[address].limit if store.locks.index.is_in_use(address) else command.limit
    if limit != command.limit:
        raise Rejection("limit_mismatch", field="limit", kind=kind, name=name, actual=limit, requested=command.limit)
    if command.share > command.limit:
        raise Rejection("too_many_permits", field="permits", count=command.share, limit=command.limit)
    if not command.wait_ms and not is_free_for(store, address, command.share, command.priority):
        if holders := [_holder_name(store, ticket) for ticket in holders_of(store, address, limit=3)]:
            raise Rejection("held", kind=kind, name=name, holders=", ".join(holders))
        # Nobody holds the lock, but it is not free yet, as in the delay after a holder has lost its lease.
        raise Rejection("held.delayed", kind=kind, name=name)
    if len(store.locks.index.waiters.get(address, ())) >= MAX_WAITING:
        raise Rejection("too_many_waiting", name=name, limit=MAX_WAITING)


def _holder_name(store: Store, ticket: LockTicket) -> str:
    """Return a display name built from the holder's owner name and session label."""
    session = store.leases.client_sessions.records.get(ticket.lease)
    label = "" if session is None else session.label
    if ticket.owner and label and ticket.owner != label:
        return f"{ticket.owner} ({label})"
    return ticket.owner or label or ticket.lease


def release(store: Store, command: Release) -> None:
    """Release one acquisition of a lock, or all of them if the command has no key."""
    _give_up(store, _held_ticket(store, command), command.key)


def _give_up(store: Store, ticket: LockTicket, key: str) -> bool:
    """Undo the acquisition with the idempotency key `key`, or all acquisitions of a ticket if `key` is empty.

    An owner that has acquired a lock reentrantly has one key for each acquisition, and keeps the lock until the last is
    gone. Return whether the ticket was removed.
    """
    if key and ticket.keys != [key]:
        store.locks.tickets.touch(ticket.number)
        ticket.keys = [other for other in ticket.keys if other != key]
        return False
    # A ticket with a fencing token holds the lock, and one without is still waiting for it.
    remove_ticket(store, ticket, "released" if ticket.fence else "abandoned")
    return True


def withdraw(store: Store, command: Withdraw) -> Done:
    """Cancel an owner's requests, whether or not they were granted. Return the numbers of the removed tickets.

    If `command.key` is set, only the request with that idempotency key is cancelled. Its ticket stays if the owner has
    other, reentrant acquisitions of the lock.
    """
    tickets = [ticket for name in command.names for ticket in _tickets_to_withdraw(store, command, name)]
    removed = []
    for ticket in tickets:
        if ticket.number not in store.locks.tickets.records:
            continue  # An earlier iteration removed the whole request, because it was only partly granted.
        if _give_up(store, ticket, command.key):
            removed.append(str(ticket.number))
    return Done(removed)


def _tickets_to_withdraw(store: Store, command: Withdraw, name: str) -> list[LockTicket]:
    """List the owner's tickets for the lock `name`. An idempotency key in the command selects a single ticket."""
    if command.key:
        ticket = _find_ticket(store, command, name)
        return [ticket] if ticket is not None and command.key in ticket.keys else []
    # `_find_ticket` needs the key for a semaphore, where an owner has one ticket per request. Search all its tickets.
    numbers = store.locks.index.parties.get((command.lease, command.owner), ())
    owned = [store.locks.tickets.records[number] for number in numbers]
    return [ticket for ticket in owned if ticket.address == (command.kind, command.namespace, name)]


def proclaim(store: Store, command: Proclaim) -> None:
    """Replace the data that a holder has attached to its lock, such as the address of an elected leader."""
    ticket = _held_ticket(store, command)
    if ticket.is_revoked:
        raise Rejection("not_held.revoked", field="owner", kind=ticket.kind, name=ticket.name)
    store.check_live_bytes(len(command.data) - len(ticket.data), "data")
    with store.locks.tickets.edit(ticket):
        ticket.data = command.data
    emit(store, "proclaimed", ticket)


def force_release(store: Store, command: ForceRelease) -> Done:
    """Revoke a lock from its holders, and return the invalidated fencing tokens.

    A holder keeps others out until it releases the lock or its lease ends, unless the command `is_immediate`.

    `command.fence` selects one holder, and 0 selects all of them, up to `MAX_REVOKED`. The lock's record notes who has
    forced the release, and why.
    """
    address = (command.kind, command.namespace, command.name)
    now = store.now
    selected = [ticket for ticket in holders_of(store, address) if not command.fence or ticket.fence == command.fence]
    holders = selected[:MAX_REVOKED]
    if not holders and command.fence:
        raise Rejection("not_held.fence", field="fence", kind=command.kind, name=command.name, fence=command.fence)
    if not holders:
        raise Rejection("not_held.lock", field="name", kind=command.kind, name=command.name)
    for ticket in holders:
        until = now.elapsed + BREAK_RETENTION_MS
        broken = ForcedRelease(now.stamp, command.principal, command.reason, ticket.owner, ticket.fence, until)
        record_break(store, store.locks.primitives.records[address], broken)
        # `ticket.first` identifies the request, which may be for several locks. An owner that still waits for some of
        # them has not begun to use this one, so its ticket can be removed at once.
        if command.is_immediate or not is_fully_granted(store, ticket.first):
            remove_ticket(store, ticket, "broken", command.reason)
        else:
            _revoke(store, ticket)
    return Done([str(ticket.fence) for ticket in holders])


def _revoke(store: Store, ticket: LockTicket) -> None:
    """Tell a holder to give up its lock. The lock stays taken, because the holder may still be using it."""
    with store.locks.tickets.edit(ticket):
        ticket.is_revoked = True
    # The leader then starts a timer, and releases the lock itself after the session's TTL. An attempt has no TTL.
    if ticket.lease in store.leases.client_sessions.records:
        store.output.changed_clients.append(ticket.lease)


def _held_ticket(store: Store, command: Release | Proclaim) -> LockTicket:
    """Return the ticket with which the command's owner holds a lock, or reject the command."""
    address = (command.kind, command.namespace, command.name)
    party = (command.lease, command.owner)
    # `find_holder` may return the ticket of another owner.
    ticket = find_holder(store, address, command.fence, store.locks.index.parties.get(party, []))
    if ticket is not None and ticket.party == party:
        return ticket
    raise Rejection("not_held.owner", field="fence", kind=command.kind, name=command.name, fence=command.fence)


def _find_ticket(store: Store, command: Acquire | Withdraw, name: str) -> LockTicket | None:
    """Return the ticket with which the command's owner holds or waits for a lock. See `LockTicket.identity`.

    An owner has at most one ticket for a lock. For a semaphore, each request takes further permits and has its own
    ticket, so the idempotency key is part of the search.
    """
    key = command.key if command.kind == "semaphore" else ""
    identity = (command.kind, command.namespace, name, command.lease, command.owner, key)
    return store.locks.tickets.records.get(store.locks.index.by_identity.get(identity, 0))


def time_out(store: Store, ticket: LockTicket) -> None:
    """Remove a waiter that has timed out, or a holder that has exceeded its maximum hold time."""
    if ticket.fence:  # Only a holder has a fencing token.
        remove_ticket(store, ticket, "overdue", coded("lock.overdue"))
    else:
        remove_ticket(store, ticket, "abandoned", coded("lock.timed_out"))


def end_lock_delay(store: Store, primitive: Primitive) -> None:
    """Make a lock available again after the delay that follows the expiry of its holder's lease."""
    with store.locks.primitives.edit(primitive):
        primitive.delayed_until = 0
    close_if_idle(store, primitive)


def record_break(store: Store, primitive: Primitive, broken: ForcedRelease | None = None) -> None:
    """Record the most recent forced release of a lock, or delete that record.

    Housekeeping calls this without `broken` after `BREAK_RETENTION_MS`. The lock's own record is then deleted too,
    unless the lock is in use.
    """
    with store.locks.primitives.edit(primitive):
        primitive.broken = broken
    close_if_idle(store, primitive)
