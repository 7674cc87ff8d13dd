"""How places come, are granted, and go: what all primitives share.

Laws:
- The next in line is granted what it waits for in the very entry in which that becomes free, or, if much is due at
  once, as derived work of the next ones; nobody overtakes.
- Every grant has a fence of its own, greater than all before, whatever it is a grant of.
- What is taken together is held together: one that fails takes the others with it.
"""

from collections.abc import Sequence

import msgspec

from quorate.consensus.fsm.records.locks import Address, ForcedRelease, LockTicket, Party, Primitive, WaitQueue
from quorate.consensus.fsm.store.quotes import quoted
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.events import LockEvent
from quorate.scheduling.model.task import State, TaskId
from quorate.scheduling.policy.deadlock import SEARCH_LIMIT, WaitEdge, find_deadlock

MAX_INHERITANCE_VISITS = 1_000
"""Places looked at to hurry those on that keep a new one waiting."""
MIN_PRIORITY = -100
RING = "ring"
"""Where priority is not urgency but the order in which turns go round: nobody is hurried, and nobody hurries others."""


# --- looking ----------------------------------------------------------------------------------------------------------
def next_grantable(store: Store, address: Address) -> LockTicket | None:
    """The waiting place that can be granted now."""
    line, primitive = store.lock_index.queues.get(address), store.primitives.records.get(address)
    if line is None or primitive is None or line.waiting is None or primitive.delayed_until:
        return None
    at = 0 if primitive.kind != RING else line.waiting.bisect_left((1 - primitive.ring_position, 0)) % len(line.waiting)
    place = store.tickets.records[line.waiting[at][1]]
    return place if _fits(primitive, line, place.share) else None


def is_free_for(store: Store, address: Address, share: int, priority: int) -> bool:
    """Whether a newcomer would get it at once."""
    line, primitive = store.lock_index.queues.get(address), store.primitives.records.get(address)
    if primitive is None:
        return True
    if primitive.delayed_until:
        return False
    if line is None:
        return True
    overtakes_nobody = line.waiting is None or (primitive.kind != RING and -priority < line.waiting.head[0][0])
    return overtakes_nobody and _fits(primitive, line, share)


def _fits(primitive: Primitive, line: WaitQueue, share: int) -> bool:
    return line.taken + (share or primitive.limit) <= primitive.limit


def holders_of(store: Store, address: Address, limit: int) -> list[LockTicket]:
    """The first `limit` that hold it, the oldest place first."""
    line = store.lock_index.queues.get(address)
    return [] if line is None else [store.tickets.records[number] for number in line.held[:limit]]


def find_holder(store: Store, address: Address, fence: int, numbers: list[int]) -> LockTicket | None:
    """What is held there under `fence`, if it is among these."""
    line = store.lock_index.queues.get(address)
    if line is None:
        return None
    # Very many may hold one thing, and one may hold very many: seldom both.
    for number in min(line.held, numbers, key=len):
        place = store.tickets.records.get(number)
        if place is not None and place.fence == fence and fence and place.address == address:
            return place
    return None


def is_alive(store: Store, life: str) -> bool:
    """A session's id, or `<task>.<fence>` of a running attempt."""
    task_id, dot, fence = life.partition(".")
    if dot:
        task = store.tasks.records.get(TaskId(task_id))
        return task is not None and task.state is State.RUNNING and str(task.fence) == fence
    session = store.client_sessions.records.get(life)
    return session is not None and session.state == "live"


# --- coming -----------------------------------------------------------------------------------------------------------
def enqueue(store: Store, place: LockTicket) -> None:
    """A new place, granted at once if it is free. The caller has made sure that it may wait."""
    store.tickets.put(place.number, place)
    store.attach_ticket(place)
    if next_grantable(store, place.address) is place:
        grant(store, place)
    else:
        refresh(store, place.address)
        if place.kind != RING:
            propagate_priority(store, place)


def restore_ticket(store: Store, place: LockTicket) -> None:
    """From a snapshot, after all lives and primitives."""
    store.attach_ticket(place)
    if not is_alive(store, place.lease):
        store.lock_index.orphans.add(place.number)
    refresh(store, place.address)


def grant(store: Store, place: LockTicket) -> None:
    store.tickets.touch(place.number)
    store.detach_ticket(place)
    store.now.fence += 1
    place.fence = store.now.fence
    if place.hold_ms:
        place.until = store.now.elapsed + place.hold_ms
    store.attach_ticket(place)
    if place.kind == RING:
        store.primitives.touch(place.address)
        store.primitives.records[place.address].ring_position = place.priority
    refresh(store, place.address)
    emit(store, "granted", place)
    if place.remaining:
        _acquire_next(store, place)


def _acquire_next(store: Store, place: LockTicket) -> None:
    """Of several locks the one after `place`; the places before it are held meanwhile."""
    name, rest = place.remaining[0], place.remaining[1:]
    address = (place.kind, place.namespace, name)
    if store.lock_index.by_identity.get((*address, *place.party, place.identity[-1])):
        remove_ticket(store, place, "given_up", f"its owner has {quoted(name)} by another request meanwhile")
        return
    if not is_free_for(store, address, place.share, place.priority):
        way = describe_deadlock(store, place.party, address)
        if way:
            remove_ticket(store, place, "deadlock", way)
            return
    open_primitive(store, address, store.primitives.records[place.address].limit)
    store.now.tickets += 1
    new = msgspec.structs.replace(
        place, number=store.now.tickets, name=name, remaining=rest, fence=0, keys=list(place.keys)
    )
    enqueue(store, new)


def open_primitive(store: Store, address: Address, limit: int) -> None:
    """There is one from now on. Whoever comes first says its limit."""
    primitive = store.primitives.records.get(address)
    if primitive is None:
        store.primitives.put(address, Primitive(*address, limit))
    elif address not in store.lock_index.queues:
        store.primitives.touch(address)
        primitive.limit = limit


def grant_one(store: Store) -> bool:
    """As derived work: the next in the first line that moves."""
    ripe = store.lock_index.grantable.head
    if not ripe:
        return False
    place = next_grantable(store, ripe[0])
    assert place is not None, "a line is ripe only while its next place can be granted"
    grant(store, place)
    return True


# --- going ------------------------------------------------------------------------------------------------------------
def remove_ticket(store: Store, place: LockTicket, kind: str, detail: str = "") -> None:
    """`kind`: `released`, `lost` (its life has ended), `given_up`, `overdue`, `deadlock`, `broken`."""
    together = _incomplete_siblings(store, place)
    _remove_one(store, place, kind, detail)
    for other in together:
        _remove_one(store, other, "released" if other.fence else kind, detail)
    _mark_complete(store, place.first)


def _incomplete_siblings(store: Store, place: LockTicket) -> list[LockTicket]:
    """The others of a request that has not got all yet."""
    numbers = store.lock_index.by_request.get(place.first, ())
    places = [store.tickets.records[number] for number in numbers]
    is_whole = all(one.fence for one in places) and not (places and places[-1].remaining)
    return [] if is_whole else [one for one in places if one is not place]


def _mark_complete(store: Store, first: int) -> None:
    """Of a request that had all it asked for one was let go: what is left asks for no more."""
    numbers = store.lock_index.by_request.get(first)
    last = store.tickets.records[numbers[-1]] if numbers else None
    if last is not None and last.remaining:
        store.tickets.touch(last.number)
        store.detach_ticket(last)
        last.remaining = ()
        store.attach_ticket(last)


def _remove_one(store: Store, place: LockTicket, kind: str, detail: str) -> None:
    store.detach_ticket(place)
    store.tickets.drop(place.number)
    store.lock_index.orphans.discard(place.number)
    emit(store, kind, place, detail)
    primitive = store.primitives.records[place.address]
    if place.fence and place.delay_ms and kind == "lost":
        set_lock_delay(store, primitive, store.now.elapsed + place.delay_ms)
    close_if_idle(store, primitive)
    drop_session_if_drained(store, place.lease)


def drop_session_if_drained(store: Store, life: str) -> None:
    """A session that has ended goes with the last that hung on it."""
    session = store.client_sessions.records.get(life)
    if session is not None and session.state != "live" and not store.lease_in_use(life):
        store.client_sessions.drop(life)


def set_lock_delay(store: Store, primitive: Primitive, until: int) -> None:
    """Nobody gets it before `until` (elapsed ms); 0: it rests no longer."""
    store.primitives.touch(primitive.address)
    store.lock_index.remove_primitive(primitive)
    primitive.delayed_until = max(primitive.delayed_until, until) if until else 0
    store.lock_index.add_primitive(primitive)


def close_if_idle(store: Store, primitive: Primitive) -> None:
    """Without a place, and with nothing to remember, there is no primitive. Otherwise the next one may be granted."""
    if primitive.address not in store.lock_index.queues and not primitive.delayed_until and primitive.broken is None:
        store.primitives.drop(primitive.address)
    refresh(store, primitive.address)


def refresh(store: Store, address: Address) -> None:
    """After any change of a line or its primitive."""
    if next_grantable(store, address) is None:
        store.lock_index.grantable.discard(address)
    else:
        store.lock_index.grantable.add(address)


def record_break(store: Store, primitive: Primitive, broken: ForcedRelease | None) -> None:
    """The last time somebody took it from its holder; None: long ago."""
    store.primitives.touch(primitive.address)
    store.lock_index.remove_primitive(primitive)
    primitive.broken = broken
    store.lock_index.add_primitive(primitive)


# --- those who wait for each other ------------------------------------------------------------------------------------
def describe_deadlock(store: Store, party: Party, address: Address, taken: Sequence[Address] = ()) -> str:
    """The circle, in words, that `party` would close by waiting there; "": none. `taken`: what it would hold by then,
    beside what it holds."""
    if party not in store.lock_index.parties and not taken:
        return ""  # it holds nothing, so nobody waits for it

    def waits_of(other: Party) -> list[WaitEdge[Party]]:
        places = [store.tickets.records[number] for number in store.lock_index.parties.get(other, ())]
        return [wait_at(place.address) for place in places if not place.fence]

    def wait_at(address: Address) -> WaitEdge[Party]:
        wait = _wait_at(store, address)
        return wait._replace(holders=[*wait.holders, party]) if address in taken else wait

    found = find_deadlock(party, _wait_at(store, address), waits_of)
    return ", ".join([f"{owner or life} waits for {what}" for (life, owner), what in found])


def _wait_at(store: Store, address: Address) -> WaitEdge[Party]:
    holders = [place.party for place in holders_of(store, address, SEARCH_LIMIT)]
    any_frees = address[0] == "semaphore"
    if any_frees and len(holders) == SEARCH_LIMIT:
        holders = []  # among so many somebody lets go
    return WaitEdge(f"{address[0]} {quoted(address[2])}", holders, any_frees)


def propagate_priority(store: Store, place: LockTicket) -> None:
    """Whoever keeps `place` waiting is as urgent as it, wherever that one waits itself (priority inheritance)."""
    hurried, left = [place], MAX_INHERITANCE_VISITS
    for one in hurried:  # grows while it is gone through
        for holder in holders_of(store, one.address, MAX_INHERITANCE_VISITS):
            for number in list(store.lock_index.parties[holder.party]):
                if not left:
                    return
                left -= 1
                other = store.tickets.records[number]
                if not other.fence and other.priority < place.priority and other.kind != RING:
                    _raise_priority(store, other, place.priority)
                    hurried.append(other)


def inherited_priority(store: Store, party: Party) -> int:
    """The priority of the most urgent place that waits for `party`."""
    highest = MIN_PRIORITY
    for number in store.lock_index.parties.get(party, ())[:MAX_INHERITANCE_VISITS]:
        place = store.tickets.records[number]
        line = store.lock_index.queues[place.address]
        if place.fence and line.waiting is not None and place.kind != RING:
            highest = max(highest, -line.waiting.head[0][0])
    return highest


def _raise_priority(store: Store, place: LockTicket, priority: int) -> None:
    store.tickets.touch(place.number)
    store.detach_ticket(place)
    place.priority = priority
    store.attach_ticket(place)
    refresh(store, place.address)


def emit(store: Store, kind: str, place: LockTicket, detail: str = "") -> None:
    store.events.append(
        LockEvent(
            kind,
            place.kind,
            place.namespace,
            place.name,
            place.number,
            place.first,
            not place.remaining,
            place.lease,
            place.owner,
            place.fence,
            place.data,
            detail,
            store.now.stamp,
        )
    )
