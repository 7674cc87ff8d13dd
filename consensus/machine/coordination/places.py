"""How places come, are granted, and go: what all primitives share.

Laws:
- The next in line is granted what it waits for in the very entry in which that becomes free, or, if much is due at
  once, as derived work of the next ones; nobody overtakes.
- Every grant has a fence of its own, greater than all before, whatever it is a grant of.
- What is taken together is held together: one that fails takes the others with it.
"""

from collections.abc import Sequence

import msgspec

from quorate.consensus.events import PlaceEvent
from quorate.consensus.machine.coordination.records import Address, Broken, Line, Party, Place, Primitive
from quorate.consensus.machine.quoting import quoted
from quorate.consensus.machine.store import Store
from quorate.scheduling.deadlock import REACH, Wait, circle
from quorate.scheduling.task import State, TaskId

LENT_MAX = 1_000
"""Places looked at to hurry those on that keep a new one waiting."""
LEAST_PRIORITY = -100
RING = "ring"
"""Where priority is not urgency but the order in which turns go round: nobody is hurried, and nobody hurries others."""


# --- looking ----------------------------------------------------------------------------------------------------------
def next_in_line(store: Store, address: Address) -> Place | None:
    """The waiting place that can be granted now."""
    line, primitive = store.lines.of.get(address), store.primitives.records.get(address)
    if line is None or primitive is None or line.waiting is None or primitive.rests_until:
        return None
    at = 0 if primitive.kind != RING else line.waiting.bisect_left((1 - primitive.turn, 0)) % len(line.waiting)
    place = store.places.records[line.waiting[at][1]]
    return place if _fits(primitive, line, place.share) else None


def is_free_for(store: Store, address: Address, share: int, priority: int) -> bool:
    """Whether a newcomer would get it at once."""
    line, primitive = store.lines.of.get(address), store.primitives.records.get(address)
    if primitive is None:
        return True
    if primitive.rests_until:
        return False
    if line is None:
        return True
    overtakes_nobody = line.waiting is None or (primitive.kind != RING and -priority < line.waiting.head[0][0])
    return overtakes_nobody and _fits(primitive, line, share)


def _fits(primitive: Primitive, line: Line, share: int) -> bool:
    return line.taken + (share or primitive.limit) <= primitive.limit


def holders_of(store: Store, address: Address, limit: int) -> list[Place]:
    """The first `limit` that hold it, the oldest place first."""
    line = store.lines.of.get(address)
    return [] if line is None else [store.places.records[number] for number in line.held[:limit]]


def held_by(store: Store, address: Address, fence: int, numbers: list[int]) -> Place | None:
    """What is held there under `fence`, if it is among these."""
    line = store.lines.of.get(address)
    if line is None:
        return None
    # Very many may hold one thing, and one may hold very many: seldom both.
    for number in min(line.held, numbers, key=len):
        place = store.places.records.get(number)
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
def enter(store: Store, place: Place) -> None:
    """A new place, granted at once if it is free. The caller has made sure that it may wait."""
    store.places.put(place.number, place)
    store.attach_place(place)
    if next_in_line(store, place.address) is place:
        grant(store, place)
    else:
        refresh(store, place.address)
        if place.kind != RING:
            lend(store, place)


def take_up(store: Store, place: Place) -> None:
    """From a snapshot, after all lives and primitives."""
    store.attach_place(place)
    if not is_alive(store, place.life):
        store.lines.orphans.add(place.number)
    refresh(store, place.address)


def grant(store: Store, place: Place) -> None:
    store.places.touch(place.number)
    store.detach_place(place)
    store.now.fence += 1
    place.fence = store.now.fence
    if place.hold_ms:
        place.until = store.now.elapsed + place.hold_ms
    store.attach_place(place)
    if place.kind == RING:
        store.primitives.touch(place.address)
        store.primitives.records[place.address].turn = place.priority
    refresh(store, place.address)
    tell(store, "granted", place)
    if place.rest:
        _take_next(store, place)


def _take_next(store: Store, place: Place) -> None:
    """Of several locks the one after `place`; the places before it are held meanwhile."""
    name, rest = place.rest[0], place.rest[1:]
    address = (place.kind, place.namespace, name)
    if store.lines.by_slot.get((*address, *place.party, place.slot[-1])):
        vacate(store, place, "given_up", f"its owner has {quoted(name)} by another request meanwhile")
        return
    if not is_free_for(store, address, place.share, place.priority):
        way = circle_of(store, place.party, address)
        if way:
            vacate(store, place, "deadlock", way)
            return
    open_primitive(store, address, store.primitives.records[place.address].limit)
    store.now.places += 1
    new = msgspec.structs.replace(place, number=store.now.places, name=name, rest=rest, fence=0, keys=list(place.keys))
    enter(store, new)


def open_primitive(store: Store, address: Address, limit: int) -> None:
    """There is one from now on. Whoever comes first says its limit."""
    primitive = store.primitives.records.get(address)
    if primitive is None:
        store.primitives.put(address, Primitive(*address, limit))
    elif address not in store.lines.of:
        store.primitives.touch(address)
        primitive.limit = limit


def grant_one(store: Store) -> bool:
    """As derived work: the next in the first line that moves."""
    ripe = store.lines.ripe.head
    if not ripe:
        return False
    place = next_in_line(store, ripe[0])
    assert place is not None, "a line is ripe only while its next place can be granted"
    grant(store, place)
    return True


# --- going ------------------------------------------------------------------------------------------------------------
def vacate(store: Store, place: Place, kind: str, detail: str = "") -> None:
    """`kind`: `released`, `lost` (its life has ended), `given_up`, `overdue`, `deadlock`, `broken`."""
    together = _unfinished(store, place)
    _vacate_one(store, place, kind, detail)
    for other in together:
        _vacate_one(store, other, "released" if other.fence else kind, detail)
    _close_ranks(store, place.first)


def _unfinished(store: Store, place: Place) -> list[Place]:
    """The others of a request that has not got all yet."""
    numbers = store.lines.together.get(place.first, ())
    places = [store.places.records[number] for number in numbers]
    is_whole = all(one.fence for one in places) and not (places and places[-1].rest)
    return [] if is_whole else [one for one in places if one is not place]


def _close_ranks(store: Store, first: int) -> None:
    """Of a request that had all it asked for one was let go: what is left asks for no more."""
    numbers = store.lines.together.get(first)
    last = store.places.records[numbers[-1]] if numbers else None
    if last is not None and last.rest:
        store.places.touch(last.number)
        store.detach_place(last)
        last.rest = ()
        store.attach_place(last)


def _vacate_one(store: Store, place: Place, kind: str, detail: str) -> None:
    store.detach_place(place)
    store.places.drop(place.number)
    store.lines.orphans.discard(place.number)
    tell(store, kind, place, detail)
    primitive = store.primitives.records[place.address]
    if place.fence and place.delay_ms and kind == "lost":
        rest(store, primitive, store.now.elapsed + place.delay_ms)
    close_if_idle(store, primitive)
    bury(store, place.life)


def bury(store: Store, life: str) -> None:
    """A session that has ended goes with the last that hung on it."""
    session = store.client_sessions.records.get(life)
    if session is not None and session.state != "live" and not store.anything_hangs_on(life):
        store.client_sessions.drop(life)


def rest(store: Store, primitive: Primitive, until: int) -> None:
    """Nobody gets it before `until` (elapsed ms); 0: it rests no longer."""
    store.primitives.touch(primitive.address)
    store.lines.leave_primitive(primitive)
    primitive.rests_until = max(primitive.rests_until, until) if until else 0
    store.lines.enter_primitive(primitive)


def close_if_idle(store: Store, primitive: Primitive) -> None:
    """Without a place, and with nothing to remember, there is no primitive. Otherwise the next one may be granted."""
    if primitive.address not in store.lines.of and not primitive.rests_until and primitive.broken is None:
        store.primitives.drop(primitive.address)
    refresh(store, primitive.address)


def refresh(store: Store, address: Address) -> None:
    """After any change of a line or its primitive."""
    if next_in_line(store, address) is None:
        store.lines.ripe.discard(address)
    else:
        store.lines.ripe.add(address)


def remember_break(store: Store, primitive: Primitive, broken: Broken | None) -> None:
    """The last time somebody took it from its holder; None: long ago."""
    store.primitives.touch(primitive.address)
    store.lines.leave_primitive(primitive)
    primitive.broken = broken
    store.lines.enter_primitive(primitive)


# --- those who wait for each other ------------------------------------------------------------------------------------
def circle_of(store: Store, party: Party, address: Address, taken: Sequence[Address] = ()) -> str:
    """The circle, in words, that `party` would close by waiting there; "": none. `taken`: what it would hold by then,
    beside what it holds."""
    if party not in store.lines.parties and not taken:
        return ""  # it holds nothing, so nobody waits for it

    def waits_of(other: Party) -> list[Wait[Party]]:
        places = [store.places.records[number] for number in store.lines.parties.get(other, ())]
        return [wait_at(place.address) for place in places if not place.fence]

    def wait_at(address: Address) -> Wait[Party]:
        wait = _wait_at(store, address)
        return wait._replace(holders=[*wait.holders, party]) if address in taken else wait

    found = circle(party, _wait_at(store, address), waits_of)
    return ", ".join([f"{owner or life} waits for {what}" for (life, owner), what in found])


def _wait_at(store: Store, address: Address) -> Wait[Party]:
    holders = [place.party for place in holders_of(store, address, REACH)]
    any_frees = address[0] == "semaphore"
    if any_frees and len(holders) == REACH:
        holders = []  # among so many somebody lets go
    return Wait(f"{address[0]} {quoted(address[2])}", holders, any_frees)


def lend(store: Store, place: Place) -> None:
    """Whoever keeps `place` waiting is as urgent as it, wherever that one waits itself (priority inheritance)."""
    hurried, left = [place], LENT_MAX
    for one in hurried:  # grows while it is gone through
        for holder in holders_of(store, one.address, LENT_MAX):
            for number in list(store.lines.parties[holder.party]):
                if not left:
                    return
                left -= 1
                other = store.places.records[number]
                if not other.fence and other.priority < place.priority and other.kind != RING:
                    _hurry(store, other, place.priority)
                    hurried.append(other)


def lent_to(store: Store, party: Party) -> int:
    """The priority of the most urgent place that waits for `party`."""
    highest = LEAST_PRIORITY
    for number in store.lines.parties.get(party, ())[:LENT_MAX]:
        place = store.places.records[number]
        line = store.lines.of[place.address]
        if place.fence and line.waiting is not None and place.kind != RING:
            highest = max(highest, -line.waiting.head[0][0])
    return highest


def _hurry(store: Store, place: Place, priority: int) -> None:
    store.places.touch(place.number)
    store.detach_place(place)
    place.priority = priority
    store.attach_place(place)
    refresh(store, place.address)


def tell(store: Store, kind: str, place: Place, detail: str = "") -> None:
    store.events.append(
        PlaceEvent(
            kind,
            place.kind,
            place.namespace,
            place.name,
            place.number,
            place.first,
            not place.rest,
            place.life,
            place.owner,
            place.fence,
            place.data,
            detail,
            store.now.stamp,
        )
    )
