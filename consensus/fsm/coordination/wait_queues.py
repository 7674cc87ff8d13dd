"""Wait queues shared by locks, semaphores, elections and token rings. A ticket represents one holder or waiter.

Invariants:
- The first waiter is granted a lock in the log entry that frees it, or in a later log entry if the housekeeping budget
  is exhausted. Waiters are never granted out of order.
- Every grant has a new fencing token, greater than all earlier tokens of any lock or attempt.
- A request for several locks gets all or none. If one of its tickets fails, the others are removed too.
"""

from collections.abc import Sequence

import msgspec

from quorate.consensus.fsm.records.coordination import Address, ForcedRelease, LockTicket, Party, Primitive, WaitQueue
from quorate.consensus.fsm.store.quotes import quoted
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.events import LockEvent
from quorate.scheduling.model.task import State, TaskId
from quorate.scheduling.policy.deadlock import SEARCH_LIMIT, WaitEdge, find_deadlock

MAX_INHERITANCE_VISITS = 1_000
"""Maximum number of holders and waiters visited when propagating a new waiter's priority."""
MIN_PRIORITY = -100
RING = "ring"
"""The kind name of a token ring, which is a lock that its members hold in turn.

A ring uses the `priority` field for each member's position, so priority inheritance does not apply to it.
"""


def next_grantable(store: Store, address: Address) -> LockTicket | None:
    """Return the waiter that can be granted the lock now, or None."""
    queue, primitive = store.lock_index.queues.get(address), store.primitives.records.get(address)
    if queue is None or primitive is None or queue.waiting is None or primitive.delayed_until:
        return None
    position = (
        0
        if primitive.kind != RING
        else queue.waiting.bisect_left((1 - primitive.ring_position, 0)) % len(queue.waiting)
    )
    ticket = store.tickets.records[queue.waiting[position][1]]
    return ticket if _fits(primitive, queue, ticket.share) else None


def is_free_for(store: Store, address: Address, share: int, priority: int) -> bool:
    """Return whether a new request would be granted without waiting."""
    queue, primitive = store.lock_index.queues.get(address), store.primitives.records.get(address)
    if primitive is None:
        return True
    if primitive.delayed_until:
        return False
    if queue is None:
        return True
    is_first = queue.waiting is None or (primitive.kind != RING and -priority < queue.waiting.head[0][0])
    return is_first and _fits(primitive, queue, share)


def _fits(primitive: Primitive, queue: WaitQueue, share: int) -> bool:
    return queue.taken + (share or primitive.limit) <= primitive.limit


def holders_of(store: Store, address: Address, limit: int) -> list[LockTicket]:
    """Return up to `limit` holders of a lock, oldest request first."""
    queue = store.lock_index.queues.get(address)
    return [] if queue is None else [store.tickets.records[number] for number in queue.held[:limit]]


def find_holder(store: Store, address: Address, fence: int, numbers: list[int]) -> LockTicket | None:
    """Return the record of the lock holder that has the fencing token `fence`, or None.

    `numbers` lists the lock records of the expected owner. It is used to speed up the search.
    """
    queue = store.lock_index.queues.get(address)
    if queue is None:
        return None
    # A lock may have many holders and an owner many locks, but rarely both. Search the shorter list.
    for number in min(queue.held, numbers, key=len):
        ticket = store.tickets.records.get(number)
        if ticket is not None and ticket.fence == fence and fence and ticket.address == address:
            return ticket
    return None


def is_alive(store: Store, lease: str) -> bool:
    """Return whether a lease is valid. A lease is a client session ID, or `<task>.<fence>` for an attempt."""
    task_id, dot, fence = lease.partition(".")
    if dot:
        task = store.tasks.records.get(TaskId(task_id))
        return task is not None and task.state is State.RUNNING and str(task.fence) == fence
    session = store.client_sessions.records.get(lease)
    return session is not None and session.state == "live"


def is_orphaned(store: Store, lease: str) -> bool:
    """Return whether a lease has lost what it holds. A stopping attempt keeps it, but cannot acquire more."""
    task_id, _, fence = lease.partition(".")
    attempt = store.stopping.records.get(TaskId(task_id))
    return not is_alive(store, lease) and (attempt is None or str(attempt.fence) != fence)


def enqueue(store: Store, ticket: LockTicket) -> None:
    """Add a validated lock request to the wait queue, and grant the lock immediately if possible."""
    store.tickets.put(ticket.number, ticket)
    store.attach_ticket(ticket)
    if next_grantable(store, ticket.address) is ticket:
        grant(store, ticket)
    else:
        refresh(store, ticket.address)
        if ticket.kind != RING:
            propagate_priority(store, ticket)


def restore_ticket(store: Store, ticket: LockTicket) -> None:
    """Index a lock holder or waiter from a snapshot. Sessions, tasks and locks must be restored first."""
    store.attach_ticket(ticket)
    if is_orphaned(store, ticket.lease):
        store.lock_index.orphans.add(ticket.number)
    refresh(store, ticket.address)


def grant(store: Store, ticket: LockTicket) -> None:
    store.tickets.touch(ticket.number)
    store.detach_ticket(ticket)
    store.now.fence += 1
    ticket.fence = store.now.fence
    if ticket.hold_ms:
        ticket.until = store.now.elapsed + ticket.hold_ms
    store.attach_ticket(ticket)
    if ticket.kind == RING:
        store.primitives.touch(ticket.address)
        store.primitives.records[ticket.address].ring_position = ticket.priority
    refresh(store, ticket.address)
    emit(store, "granted", ticket)
    if ticket.remaining:
        _acquire_next(store, ticket)


def _acquire_next(store: Store, ticket: LockTicket) -> None:
    """Request the next lock of a multi-lock request while keeping those already granted."""
    name, remaining = ticket.remaining[0], ticket.remaining[1:]
    address = (ticket.kind, ticket.namespace, name)
    if store.lock_index.by_identity.get((*address, *ticket.party, ticket.identity[-1])):
        remove_ticket(store, ticket, "abandoned", f"the owner has another request for {quoted(name)}")
        return
    if not is_free_for(store, address, ticket.share, ticket.priority):
        cycle = describe_deadlock(store, ticket.party, address)
        if cycle:
            remove_ticket(store, ticket, "deadlock", cycle)
            return
    open_primitive(store, address, store.primitives.records[ticket.address].limit)
    store.now.tickets += 1
    new = msgspec.structs.replace(
        ticket, number=store.now.tickets, name=name, remaining=remaining, fence=0, keys=list(ticket.keys)
    )
    enqueue(store, new)


def open_primitive(store: Store, address: Address, limit: int) -> None:
    """Create the record of a lock, semaphore or election if it does not exist.

    The first request for an unused name sets the number of permits.
    """
    primitive = store.primitives.records.get(address)
    if primitive is None:
        store.primitives.put(address, Primitive(*address, limit))
    elif address not in store.lock_index.queues:
        store.primitives.touch(address)
        primitive.limit = limit


def grant_one(store: Store) -> bool:
    """Grant one available lock to its next waiter. Return False if there is none."""
    grantable = store.lock_index.grantable.head
    if not grantable:
        return False
    ticket = next_grantable(store, grantable[0])
    assert ticket is not None, "the index of grantable locks is out of date"
    grant(store, ticket)
    return True


def remove_ticket(store: Store, ticket: LockTicket, kind: str, detail: str = "") -> None:
    """Remove a lock holder or waiter.

    If it belongs to a request for several locks that is not fully granted yet, the whole request is removed.

    `kind` is the event to emit: `released`, `lost` (the lease ended), `abandoned`, `overdue`, `deadlock` or `broken`.
    """
    siblings = _incomplete_siblings(store, ticket)
    _remove_one(store, ticket, kind, detail)
    for other in siblings:
        _remove_one(store, other, "released" if other.fence else kind, detail)
    _mark_complete(store, ticket.first)


def _incomplete_siblings(store: Store, ticket: LockTicket) -> list[LockTicket]:
    numbers = store.lock_index.by_request.get(ticket.first, ())
    tickets = [store.tickets.records[number] for number in numbers]
    is_complete = all(current.fence for current in tickets) and not (tickets and tickets[-1].remaining)
    return [] if is_complete else [current for current in tickets if current is not ticket]


def _mark_complete(store: Store, first: int) -> None:
    """Record that a fully granted request for several locks has no more locks to acquire.

    Without this, releasing only its last lock would make the request look as if it were still waiting for that lock.
    """
    numbers = store.lock_index.by_request.get(first)
    last = store.tickets.records[numbers[-1]] if numbers else None
    if last is not None and last.remaining:
        store.tickets.touch(last.number)
        store.detach_ticket(last)
        last.remaining = ()
        store.attach_ticket(last)


def _remove_one(store: Store, ticket: LockTicket, kind: str, detail: str) -> None:
    store.detach_ticket(ticket)
    store.tickets.drop(ticket.number)
    store.lock_index.orphans.discard(ticket.number)
    primitive = store.primitives.records[ticket.address]
    if ticket.is_revoked and kind == "released":
        kind, detail = "broken", "" if primitive.broken is None else primitive.broken.reason
    emit(store, kind, ticket, detail)
    if ticket.fence and ticket.delay_ms and kind == "lost":
        set_lock_delay(store, primitive, store.now.elapsed + ticket.delay_ms)
    close_if_idle(store, primitive)
    drop_session_if_drained(store, ticket.lease)


def drop_session_if_drained(store: Store, lease: str) -> None:
    """Delete a closed or expired client session once it owns no locks, barrier arrivals or key-value entries."""
    session = store.client_sessions.records.get(lease)
    if session is not None and session.state != "live" and not store.lease_in_use(lease):
        store.client_sessions.drop(lease)


def set_lock_delay(store: Store, primitive: Primitive, until: int) -> None:
    """Prevent a lock from being granted until cluster monotonic time `until` (ms). 0 clears the delay."""
    store.primitives.touch(primitive.address)
    store.lock_index.remove_primitive(primitive)
    primitive.delayed_until = max(primitive.delayed_until, until) if until else 0
    store.lock_index.add_primitive(primitive)


def close_if_idle(store: Store, primitive: Primitive) -> None:
    """Delete a lock's record if it is unused, and recheck whether a waiter can acquire the lock.

    The record is in use while the lock has holders or waiters, is temporarily unavailable because a holder lost its
    lease, or has an audit record of a forced release.
    """
    if primitive.address not in store.lock_index.queues and not primitive.delayed_until and primitive.broken is None:
        store.primitives.drop(primitive.address)
    refresh(store, primitive.address)


def refresh(store: Store, address: Address) -> None:
    """Recheck whether a waiter can acquire the lock now. Call this after changing the lock or its wait queue."""
    if next_grantable(store, address) is None:
        store.lock_index.grantable.discard(address)
    else:
        store.lock_index.grantable.add(address)


def record_break(store: Store, primitive: Primitive, broken: ForcedRelease | None) -> None:
    """Record the most recent forced release of a lock. None clears the record."""
    store.primitives.touch(primitive.address)
    store.lock_index.remove_primitive(primitive)
    primitive.broken = broken
    store.lock_index.add_primitive(primitive)


def describe_deadlock(store: Store, party: Party, address: Address, taken: Sequence[Address] = ()) -> str:
    """Describe the deadlock that would result if the owner `party` waited for the lock at `address`.

    Return "" if there would be none. `taken` lists the locks that the request acquires before it starts to wait.
    The description is visible in the namespace of `address`, so it omits the waits in other namespaces.
    """
    if party not in store.lock_index.parties and not taken:
        return ""  # A party that holds nothing cannot be part of a cycle.

    def waits_of(other: Party) -> list[WaitEdge[Party]]:
        tickets = [store.tickets.records[number] for number in store.lock_index.parties.get(other, ())]
        return [wait_at(ticket.address) for ticket in tickets if not ticket.fence]

    def wait_at(other: Address) -> WaitEdge[Party]:
        wait = _wait_at(store, other)
        if other[1] != address[1]:
            return wait._replace(resource="")
        return wait._replace(holders=[*wait.holders, party]) if other in taken else wait

    found = find_deadlock(party, _wait_at(store, address), waits_of)
    waits = [f"{owner or lease} waits for {resource}" if resource else "..." for (lease, owner), resource in found]
    return ", ".join(waits)


def _wait_at(store: Store, address: Address) -> WaitEdge[Party]:
    holders = [ticket.party for ticket in holders_of(store, address, SEARCH_LIMIT)]
    any_release_suffices = address[0] == "semaphore"
    if any_release_suffices and len(holders) == SEARCH_LIMIT:
        holders = []  # Too many holders to search. Assume that one of them will release.
    return WaitEdge(f"{address[0]} {quoted(address[2])}", holders, any_release_suffices)


def propagate_priority(store: Store, ticket: LockTicket) -> None:
    """Pass a waiter's priority on to the lock holders that block it (priority inheritance).

    If those holders are themselves waiting for other locks, they move ahead in those wait queues.
    """
    boosted, left = [ticket], MAX_INHERITANCE_VISITS
    for current in boosted:  # Breadth-first search: the list grows during iteration.
        for holder in holders_of(store, current.address, MAX_INHERITANCE_VISITS):
            for number in list(store.lock_index.parties[holder.party]):
                if not left:
                    return
                left -= 1
                other = store.tickets.records[number]
                if not other.fence and other.priority < ticket.priority and other.kind != RING:
                    _raise_priority(store, other, ticket.priority)
                    boosted.append(other)


def inherited_priority(store: Store, party: Party) -> int:
    """Return the highest priority among the waiters for locks that `party` holds."""
    highest = MIN_PRIORITY
    for number in store.lock_index.parties.get(party, ())[:MAX_INHERITANCE_VISITS]:
        ticket = store.tickets.records[number]
        queue = store.lock_index.queues[ticket.address]
        if ticket.fence and queue.waiting is not None and ticket.kind != RING:
            highest = max(highest, -queue.waiting.head[0][0])
    return highest


def _raise_priority(store: Store, ticket: LockTicket, priority: int) -> None:
    store.tickets.touch(ticket.number)
    store.detach_ticket(ticket)
    ticket.priority = priority
    store.attach_ticket(ticket)
    refresh(store, ticket.address)


def emit(store: Store, kind: str, ticket: LockTicket, detail: str = "") -> None:
    store.events.append(
        LockEvent(
            kind,
            ticket.kind,
            ticket.namespace,
            ticket.name,
            ticket.number,
            ticket.first,
            not ticket.remaining,
            ticket.lease,
            ticket.owner,
            ticket.fence,
            ticket.data,
            detail,
            store.now.stamp,
        )
    )
