"""Wait queues shared by locks, semaphores, elections and token rings. A ticket represents one holder or waiter.

Invariants:
- The first waiter is granted a lock in the log entry that frees it, or in a later log entry if the housekeeping budget
  is exhausted. Waiters are never granted out of order.
- Every grant has a new fencing token, greater than all earlier tokens of any lock or attempt.
- A request for several locks gets all or none. If one of its tickets fails, the others are removed too.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from quorate.consensus.fsm.records.coordination import LockTicket, Party, Primitive, PrimitiveKey
from quorate.consensus.fsm.records.sorted_index import SortedIndex
from quorate.consensus.fsm.store.quotes import quoted
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.events import LockEvent
from quorate.scheduling.messages import Detail, coded
from quorate.scheduling.policy.deadlock import SEARCH_LIMIT, WaitEdge, find_deadlock

MAX_INHERITANCE_VISITS = 1_000
"""Maximum number of holders and waiters visited when propagating a new waiter's priority."""
MIN_PRIORITY = -100
RING = "ring"
"""The kind name of a token ring, which is a lock that its members hold in turn.

A ring uses the `priority` field for each member's position, so priority inheritance does not apply to it.
"""


def next_grantable(store: Store, address: PrimitiveKey) -> LockTicket | None:
    """Return the waiter that can be granted the lock now, or None."""
    waiters = store.locks.index.waiters.get(address)
    if waiters is None:
        return None
    primitive = store.locks.primitives.records[address]
    if primitive.delayed_until:  # A holder that has lost its lease may still be using the lock.
        return None
    position = 0
    if primitive.kind == RING:
        # A ring passes the turn from its last holder to the next lower `priority`, and then wraps around.
        next_priority = primitive.ring_position - 1
        # The waiters are sorted by `(-priority, number)`.
        position = waiters.bisect_left((-next_priority, 0)) % len(waiters)
    _, number = waiters[position]
    ticket = store.locks.tickets.records[number]
    return ticket if _fits(store, primitive, ticket.share) else None


def is_free_for(store: Store, address: PrimitiveKey, share: int, priority: int) -> bool:
    """Return whether a new request would be granted without waiting.

    `share` is the number of permits that the request needs, or 0 for exclusive use.
    """
    primitive = store.locks.primitives.records.get(address)
    if primitive is None:
        return True
    if primitive.delayed_until:  # A holder that has lost its lease may still be using the lock.
        return False
    if not store.locks.index.is_in_use(address):
        return True  # A request for an unused lock sets its number of permits, so the old number does not matter.
    waiters = store.locks.index.waiters.get(address)
    # A request overtakes waiters only with a higher priority. In a token ring, `priority` holds a position instead.
    is_first = waiters is None or (primitive.kind != RING and priority > _highest_priority(waiters))
    return is_first and _fits(store, primitive, share)


def _highest_priority(waiters: SortedIndex[tuple[int, int]]) -> int:
    negated_priority, _ = waiters.head[0]
    return -negated_priority


def _fits(store: Store, primitive: Primitive, share: int) -> bool:
    """Return whether a lock has `share` free permits. A share of 0 means exclusive use, which needs all of them."""
    return store.locks.index.taken.get(primitive.address, 0) + (share or primitive.limit) <= primitive.limit


def holders_of(store: Store, address: PrimitiveKey, limit: int | None = None) -> list[LockTicket]:
    """Return up to `limit` holders of a lock, oldest request first."""
    return [store.locks.tickets.records[number] for number in store.locks.index.holders.get(address, [])[:limit]]


def tickets_of(store: Store, request: int) -> list[LockTicket]:
    """Return the records of the locks that a request still holds or waits for, in acquisition order."""
    tickets = store.locks.tickets.records
    return [tickets[number] for number in store.locks.index.by_request.get(request, (request,)) if number in tickets]


def is_fully_granted(store: Store, request: int) -> bool:
    """Return whether a request holds all of its locks."""
    tickets = tickets_of(store, request)
    return bool(tickets) and tickets[-1].fence > 0 and not tickets[-1].remaining


def find_holder(store: Store, address: PrimitiveKey, fence: int, numbers: list[int]) -> LockTicket | None:
    """Return the ticket that holds a lock with a fencing token, or None.

    `numbers` lists the tickets of the expected owner. Another owner's ticket may or may not be found, so the caller
    must check the owner of the result.
    """
    if not fence:
        return None  # A token of 0 would match a waiter.
    # A lock may have many holders and an owner many locks, but rarely both. Search the shorter list.
    for number in min(store.locks.index.holders.get(address, []), numbers, key=len):
        ticket = store.locks.tickets.records.get(number)
        if ticket is not None and ticket.fence == fence and ticket.address == address:
            return ticket
    return None


def enqueue(store: Store, ticket: LockTicket) -> None:
    """Add a validated lock request to the wait queue, and grant the lock immediately if possible."""
    store.locks.tickets.put(ticket)
    if next_grantable(store, ticket.address) is ticket:
        grant(store, ticket)
    else:
        refresh(store, ticket.address)
        if ticket.kind != RING:  # In a ring, `priority` is the position of the member.
            propagate_priority(store, ticket)


def grant(store: Store, ticket: LockTicket) -> None:
    """Make a waiter a holder with a new fencing token, and request its next lock if it wants several."""
    store.now.fence += 1
    with store.locks.tickets.edit(ticket):
        ticket.fence = store.now.fence
        # Without a hold limit, `until` keeps the timeout of the wait, which the index of timeouts now ignores.
        if ticket.hold_ms:
            ticket.until = store.now.elapsed + ticket.hold_ms
    # The members of a token ring hold the lock in turn, ordered by `priority`. The next turn starts after this member.
    if ticket.kind == RING:
        store.locks.primitives.touch(ticket.address)
        store.locks.primitives.records[ticket.address].ring_position = ticket.priority
    refresh(store, ticket.address)
    emit(store, "granted", ticket)
    if ticket.remaining:
        _acquire_next(store, ticket)


def grant_next(store: Store, primitive: Primitive) -> None:
    """Grant a lock to its first waiter, which housekeeping has found to be possible."""
    ticket = next_grantable(store, primitive.address)
    assert ticket is not None, "the index of grantable locks is out of date"
    grant(store, ticket)


def _acquire_next(store: Store, ticket: LockTicket) -> None:
    """Request the next lock of a multi-lock request while keeping those already granted.

    `ticket` holds the lock that was just granted. If a ticket for the next lock would duplicate another request of the
    owner or cause a deadlock, the whole request is removed.
    """
    name = ticket.remaining[0]
    remaining = ticket.remaining[1:]
    address = (ticket.kind, ticket.namespace, name)
    _kind, _namespace, _name, lease, owner, key = ticket.identity
    next_identity = (*address, lease, owner, key)
    if store.locks.index.by_identity.get(next_identity):
        # The owner has made a separate request for that lock in the meantime, and cannot have two.
        remove_ticket(store, ticket, "abandoned", coded("lock.other_request", name=name))
        return
    if not is_free_for(store, address, ticket.share, ticket.priority):
        cycle = describe_deadlock(store, ticket.party, address)
        if cycle:
            remove_ticket(store, ticket, "deadlock", cycle)
            return
    # A request has one `limit` for all its locks. Tickets do not store it, so it comes from the lock just granted.
    open_primitive(store, address, store.locks.primitives.records[ticket.address].limit)
    number = store.next_ticket()
    enqueue(store, replace(ticket, number=number, name=name, remaining=remaining, fence=0, keys=list(ticket.keys)))


def open_primitive(store: Store, address: PrimitiveKey, limit: int) -> None:
    """Create the record of a lock, semaphore or election if it does not exist.

    The first request for an unused name sets the number of permits.

    A record can outlast its holders and waiters (see `close_if_idle`), so an existing one that has none takes the new
    `limit` too.
    """
    primitive = store.locks.primitives.records.get(address)
    if primitive is None:
        store.locks.primitives.put(Primitive(*address, limit))
    elif not store.locks.index.is_in_use(address):
        store.locks.primitives.touch(address)
        primitive.limit = limit


def remove_ticket(store: Store, ticket: LockTicket, kind: str, detail: Detail = "") -> None:
    """Remove a lock holder or waiter.

    If it belongs to a request for several locks that is not fully granted yet, the whole request is removed.

    `kind` is the event to emit: `released`, `lost` (the lease ended), `abandoned`, `overdue`, `deadlock` or `broken`.
    """
    # `ticket.first`, the number of the request's first ticket, identifies the request.
    siblings = [other for other in tickets_of(store, ticket.first) if other is not ticket]
    is_complete = not siblings or is_fully_granted(store, ticket.first)
    _remove_one(store, ticket, kind, detail)
    if not is_complete:
        for other in siblings:
            # A ticket with a fencing token already holds its lock, so its event is a release.
            _remove_one(store, other, "released" if other.fence else kind, detail)
    elif siblings and siblings[-1].remaining:
        # The request held A and B, for example, and B was just removed. The ticket of A is now the last one, but still
        # lists B in `remaining`, so `is_fully_granted` would conclude that the request is waiting for B.
        with store.locks.tickets.edit(siblings[-1]):
            siblings[-1].remaining = ()


def _remove_one(store: Store, ticket: LockTicket, kind: str, detail: Detail) -> None:
    """Delete one ticket and emit its event, without regard to the other locks of its request.

    The records of the lock and of an ended session are deleted too if this ticket was all that kept them.
    """
    store.locks.tickets.drop(ticket.number)
    primitive = store.locks.primitives.records[ticket.address]
    # Watchers must learn that an operator has forced this release, and why.
    if ticket.is_revoked and kind == "released":
        kind = "broken"
        detail = "" if primitive.broken is None else primitive.broken.reason
    emit(store, kind, ticket, detail)
    if ticket.fence and ticket.delay_ms and kind == "lost":
        # A holder, unlike a waiter, may still use the lock after losing its lease, so others wait for `delay_ms`.
        with store.locks.primitives.edit(primitive):
            primitive.delayed_until = max(primitive.delayed_until, store.now.elapsed + ticket.delay_ms)
    close_if_idle(store, primitive)
    store.leases.drop_session_if_drained(ticket.lease)


def close_if_idle(store: Store, primitive: Primitive) -> None:
    """Delete a lock's record if it is unused, and recheck whether a waiter can acquire the lock.

    The record is in use while the lock has holders or waiters, is temporarily unavailable because a holder lost its
    lease (`delayed_until`), or has an audit record of a forced release (`broken`).
    """
    if not (store.locks.index.is_in_use(primitive.address) or primitive.delayed_until or primitive.broken):
        store.locks.primitives.drop(primitive.address)
    refresh(store, primitive.address)


def refresh(store: Store, address: PrimitiveKey) -> None:
    """Recheck whether a waiter can acquire the lock now. Call this after changing the lock or its wait queue."""
    store.locks.index.grantable.include(address, next_grantable(store, address))


def describe_deadlock(store: Store, party: Party, address: PrimitiveKey, taken: Sequence[PrimitiveKey] = ()) -> str:
    """Describe the deadlock that would result if the owner `party` waited for the lock at `address`.

    Return "" if there would be no deadlock. `taken` lists the locks that the request acquires before it starts to wait.

    In the description, an arrow leads from each owner to the lock that it waits for, and from there to its holder.
    The description is visible in the namespace of `address`, so it shows "..." for a wait in another namespace.
    """
    if party not in store.locks.index.parties and not taken:
        return ""  # A party that holds nothing cannot be part of a cycle.
    _, requester_namespace, _ = address

    def waits_of(other: Party) -> list[WaitEdge[Party]]:
        """List an owner's waits, which are its tickets that have no fencing token yet."""
        tickets = [store.locks.tickets.records[number] for number in store.locks.index.parties.get(other, ())]
        return [wait_at(ticket.address) for ticket in tickets if not ticket.fence]

    def wait_at(other: PrimitiveKey) -> WaitEdge[Party]:
        """Describe a wait for a lock, but hide its name if it is in another namespace."""
        wait = _wait_at(store, other)
        _, namespace, _ = other
        if namespace != requester_namespace:
            return wait._replace(resource="")
        if other in taken:  # The requester (`party`) will hold this lock by the time that it starts to wait.
            return wait._replace(holders=[*wait.holders, party])
        return wait

    found = find_deadlock(party, _wait_at(store, address), waits_of)
    waits = [f"{owner or lease} -> {resource}" if resource else "..." for (lease, owner), resource in found]
    requester_lease, requester_owner = party  # The cycle ends where it began.
    return " -> ".join([*waits, requester_owner or requester_lease]) if waits else ""


def _wait_at(store: Store, address: PrimitiveKey) -> WaitEdge[Party]:
    """Describe a wait for a lock as an edge of the wait-for graph.

    The wait for a semaphore can end when any one holder releases it. The wait for another kind of lock depends on all
    of its holders.
    """
    holders = [ticket.party for ticket in holders_of(store, address, SEARCH_LIMIT)]
    kind, _, name = address
    any_release_suffices = kind == "semaphore"
    if any_release_suffices and len(holders) == SEARCH_LIMIT:
        holders = []  # Too many holders to search. Assume that one of them will release.
    return WaitEdge(f"{kind} {quoted(name)}", holders, any_release_suffices)


def propagate_priority(store: Store, ticket: LockTicket) -> None:
    """Pass a waiter's priority on to the lock holders that block it (priority inheritance).

    If those holders are themselves waiting for other locks, they move ahead in those wait queues.
    Rings are skipped, because their `priority` is a position.
    """
    boosted = [ticket]
    visits_left = MAX_INHERITANCE_VISITS
    for waiter in boosted:  # Breadth-first search: the list grows during iteration.
        for holder in holders_of(store, waiter.address, MAX_INHERITANCE_VISITS):
            # Visit every ticket of the holder's owner. The list is copied, because `edit` changes the index.
            for number in list(store.locks.index.parties[holder.party]):
                if not visits_left:
                    return
                visits_left -= 1
                holder_ticket = store.locks.tickets.records[number]
                is_waiting = not holder_ticket.fence
                if is_waiting and holder_ticket.priority < ticket.priority and holder_ticket.kind != RING:
                    with store.locks.tickets.edit(holder_ticket):
                        holder_ticket.priority = ticket.priority
                    refresh(store, holder_ticket.address)
                    boosted.append(holder_ticket)


def inherited_priority(store: Store, party: Party) -> int:
    """Return the highest priority among the waiters for locks that `party` holds.

    The result is `MIN_PRIORITY` if there are none. Rings are skipped, because their `priority` is a position. Only
    the party's first `MAX_INHERITANCE_VISITS` tickets are examined.
    """
    highest = MIN_PRIORITY
    for number in store.locks.index.parties.get(party, ())[:MAX_INHERITANCE_VISITS]:
        ticket = store.locks.tickets.records[number]
        if ticket.fence and ticket.kind != RING and (waiters := store.locks.index.waiters.get(ticket.address)):
            highest = max(highest, _highest_priority(waiters))
    return highest


def emit(store: Store, kind: str, ticket: LockTicket, detail: Detail = "") -> None:
    """Publish an event about a holder or waiter, such as `granted` or `released`."""
    store.output.events.append(
        LockEvent(
            kind,
            *ticket.address,
            ticket.number,
            ticket.first,
            not ticket.remaining,  # Whether this is the last lock of its request.
            *ticket.party,
            ticket.fence,
            ticket.data,
            detail,
            store.now.stamp,
        )
    )
