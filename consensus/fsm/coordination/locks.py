"""Locks, semaphores and elections: places that exclude each other.

Laws: only a living session or attempt gets a place. The same request is the same place, however often it comes; another
of the same owner holds it once more. Only its owner lets go, under the fence it was given.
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
from quorate.consensus.fsm.records.locks import Address, ForcedRelease, LockTicket
from quorate.consensus.fsm.store.quotes import quoted
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Applied, Done, Refused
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
"""In one line."""
MAX_REENTRANCY = 100
BREAK_RETENTION_MS = 7 * 24 * 3600 * 1000

DONE = Done()


# --- getting ----------------------------------------------------------------------------------------------------------
def acquire(store: Store, command: Acquire) -> Applied:
    if not is_alive(store, command.lease):
        return Refused("no_session", f"there is no session {command.lease} (any more)", "session")
    known = _find_ticket(store, command, command.names[0], command.key)
    if known is not None:
        return _reacquire(store, command, known)
    command = _with_inherited_priority(store, command)
    refusal = _validate(store, command)
    if refusal is not None:
        return refusal
    now = store.now
    open_primitive(store, _address(command, command.names[0]), command.limit)
    now.tickets += 1
    place = LockTicket(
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
    enqueue(store, place)
    return result_of(store, place)


def _with_inherited_priority(store: Store, command: Acquire) -> Acquire:
    """As those are that wait for its party. It is examined with the very priority it then has in the line."""
    lent = command.priority if command.kind == RING else inherited_priority(store, (command.lease, command.owner))
    return command if lent <= command.priority else msgspec.structs.replace(command, priority=lent)


def result_of(store: Store, place: LockTicket) -> Done:
    """The request's number, and its fences in order if it has all it asked for."""
    numbers = store.lock_index.by_request.get(place.first, (place.number,))
    places = [store.tickets.records[number] for number in numbers]
    whole = all(one.fence for one in places) and not places[-1].remaining
    return Done([str(place.first), *[str(one.fence) for one in places if whole]])


def _reacquire(store: Store, command: Acquire, place: LockTicket) -> Applied:
    """A repetition, or re-entrancy."""
    if command.key in place.keys:
        if command.key == place.keys[0] and not _is_same_request(store, command, place):
            detail = "the same request was made with other contents; give this one an Idempotency-Key of its own"
            return Refused("key_reused", detail, "Idempotency-Key")
        return result_of(store, place)
    if not place.fence or place.hold_ms or place.first in store.lock_index.by_request or len(command.names) > 1:
        detail = (
            f"{command.owner or command.lease} has asked for {quoted(place.name)} already, and does one thing at a time"
        )
        return Refused("already_asked", detail, "owner")
    if command.share != place.share and place.share:
        detail = (
            f"you hold {quoted(place.name)} to read; release it before you ask for more, or two readers wait for ever"
        )
        return Refused("cannot_upgrade", detail, "shared")
    if len(place.keys) >= MAX_REENTRANCY:
        return Refused("held_too_often", f"{quoted(place.name)} is held {MAX_REENTRANCY} times by this owner already")
    store.tickets.touch(place.number)
    place.keys = [*place.keys, command.key]
    return result_of(store, place)


def waiting_request(store: Store, command: Acquire) -> int:
    """The number of this very request, if it waits; 0: it does not."""
    place = _find_ticket(store, command, command.names[0], command.key)
    if place is None or command.key != place.keys[0] or not _is_same_request(store, command, place):
        return 0
    return 0 if len(result_of(store, place).value) > 1 else place.first


def _is_same_request(store: Store, command: Acquire, place: LockTicket) -> bool:
    """Whether it is what the place was made for."""
    places = [store.tickets.records[number] for number in store.lock_index.by_request.get(place.first, (place.number,))]
    names = (*[one.name for one in places], *places[-1].remaining)
    return (command.names, command.share) == (names, place.share)


def _validate(store: Store, command: Acquire) -> Refused | None:
    """Why there is no place for it, not even to wait."""
    records = store.primitives.records
    if len(set(command.names)) < len(command.names):
        return Refused("malformed", "expected each name once", "names")
    if command.hold_ms and len(command.names) > 1:
        return Refused("malformed", "what may be held only so long is taken by itself", "names")
    if (
        "." in command.lease
        and len(store.lock_index.by_lease.get(command.lease, ())) + len(command.names) > sessions.MAX_PER_ATTEMPT
    ):
        return Refused("too_many_held", f"an attempt holds at most {sessions.MAX_PER_ATTEMPT} locks", "names")
    if len(records) + len(command.names) > MAX_PRIMITIVES or len(store.tickets.records) >= MAX_TICKETS:
        return Refused("too_many_locks", f"there are {len(records):,} locks already, at most {MAX_PRIMITIVES:,}")
    if store.live_bytes + len(command.data) * len(command.names) > store.bounds.live_bytes:
        return Refused("too_many_bytes", f"it would be over the limit of {store.bounds.live_bytes} bytes", "data")
    for name in command.names:
        refusal = _validate_name(store, command, name)
        if refusal is not None:
            return refusal
    return _check_deadlock(store, command)


def _check_deadlock(store: Store, command: Acquire) -> Refused | None:
    """It takes what is free, and waits for the first that is not."""
    addresses = [_address(command, name) for name in command.names]
    for number, address in enumerate(addresses):
        if not is_free_for(store, address, command.share, command.priority):
            way = describe_deadlock(store, (command.lease, command.owner), address, addresses[:number])
            return Refused("deadlock", f"waiting would never end: {way}", "name") if way else None
    return None


def _validate_name(store: Store, command: Acquire, name: str) -> Refused | None:
    address = _address(command, name)
    primitive, line = store.primitives.records.get(address), store.lock_index.queues.get(address)
    if len(command.names) > 1 and _find_ticket(store, command, name, command.key) is not None:
        return Refused("already_held", f"you have {quoted(name)} already; ask for the others without it", "names")
    if primitive is not None and line is not None and primitive.limit != command.limit:
        detail = (
            f"{command.kind} {quoted(name)} has a limit of {primitive.limit}, not {command.limit}, while it is in use"
        )
        return Refused("limit_differs", detail, "limit")
    if command.share > command.limit:
        return Refused("too_much", f"{command.share} of {command.limit} cannot be had", "permits")
    if not command.wait_ms and not is_free_for(store, address, command.share, command.priority):
        return Refused("held", _who_holds(store, address))
    if line is not None and line.waiting is not None and len(line.waiting) >= MAX_WAITING:
        return Refused("too_many_waiting", f"{MAX_WAITING:,} wait for {quoted(name)} already")
    return None


def _who_holds(store: Store, address: Address) -> str:
    names = [_holder_name(store, place) for place in holders_of(store, address, 3)]
    return (
        f"{address[0]} {quoted(address[2])} is held by {', '.join(names)}"
        if names
        else f"{quoted(address[2])} is not free yet"
    )


def _holder_name(store: Store, place: LockTicket) -> str:
    """As its client calls itself, if it says so."""
    session = store.client_sessions.records.get(place.lease)
    label = "" if session is None or session.label == place.owner else session.label
    return " of ".join([name for name in (place.owner, label) if name]) or place.lease


# --- letting go -------------------------------------------------------------------------------------------------------
def release(store: Store, command: Release) -> Applied:
    place = _held_ticket(store, command)
    if isinstance(place, Refused):
        return place
    if command.key and place.keys != [command.key]:
        if command.key in place.keys:
            store.tickets.touch(place.number)
            place.keys = [key for key in place.keys if key != command.key]
        return DONE
    remove_ticket(store, place, "released")
    return DONE


def withdraw(store: Store, command: Withdraw) -> Applied:
    gone = []
    for place in [one for name in command.names for one in _tickets_to_withdraw(store, command, name)]:
        if place.number not in store.tickets.records:
            continue  # it went with another of the same request
        if command.key and len(place.keys) > 1:
            store.tickets.touch(place.number)
            place.keys = [key for key in place.keys if key != command.key]
        else:
            gone.append(str(place.number))
            remove_ticket(store, place, "released" if place.fence else "given_up")
    return Done(gone)


def _tickets_to_withdraw(store: Store, command: Withdraw, name: str) -> list[LockTicket]:
    if command.key:
        place = _find_ticket(store, command, name, command.key)
        return [place] if place is not None and command.key in place.keys else []
    address, numbers = _address(command, name), store.lock_index.parties.get((command.lease, command.owner), ())
    return [place for place in map(store.tickets.records.__getitem__, numbers) if place.address == address]


def proclaim(store: Store, command: Proclaim) -> Applied:
    place = _held_ticket(store, command)
    if isinstance(place, Refused):
        return place
    if store.live_bytes + len(command.data) - len(place.data) > store.bounds.live_bytes:
        return Refused("too_many_bytes", f"it would be over the limit of {store.bounds.live_bytes} bytes", "data")
    store.tickets.touch(place.number)
    store.detach_ticket(place)
    place.data = command.data
    store.attach_ticket(place)
    emit(store, "proclaimed", place)
    return DONE


def force_release(store: Store, command: ForceRelease) -> Applied:
    """Done value: the fences that are worth nothing any more."""
    address = _address(command, command.name)
    holders = [place for place in holders_of(store, address, MAX_TICKETS) if command.fence in (0, place.fence)]
    if not holders:
        if not command.fence:
            return Refused("not_held", f"nobody holds {command.kind} {quoted(command.name)}", "name")
        return Refused("not_held", f"nobody holds {command.kind} {quoted(command.name)} with that fence", "fence")
    fences = [str(place.fence) for place in holders[:MAX_REENTRANCY]]
    for place in holders[:MAX_REENTRANCY]:
        if place.number in store.tickets.records:
            until = store.now.elapsed + BREAK_RETENTION_MS
            broken = ForcedRelease(store.now.stamp, command.principal, command.reason, place.owner, place.fence, until)
            record_break(store, store.primitives.records[address], broken)
            remove_ticket(store, place, "broken", command.reason)
    return Done(fences)


def _held_ticket(store: Store, command: Release | Proclaim) -> LockTicket | Refused:
    address, party = _address(command, command.name), (command.lease, command.owner)
    place = find_holder(store, address, command.fence, store.lock_index.parties.get(party, []))
    if place is not None and place.party == party:
        return place
    detail = f"{command.kind} {quoted(command.name)} is not held by you with fence {command.fence} (any more)"
    return Refused("not_held", detail, "fence")


def _find_ticket(store: Store, command: Acquire | Withdraw, name: str, key: str) -> LockTicket | None:
    """What this owner has there already."""
    slot = (*_address(command, name), command.lease, command.owner, key if command.kind == "semaphore" else "")
    number = store.lock_index.by_identity.get(slot)
    return None if number is None else store.tickets.records[number]


def _address(command: Acquire | Release | Withdraw | Proclaim | ForceRelease, name: str) -> Address:
    return command.kind, command.namespace, name


# --- what time brings -------------------------------------------------------------------------------------------------
def time_out_one(store: Store) -> bool:
    waiting = store.lock_index.timeouts.head
    if not waiting or waiting[0][0] > store.now.elapsed:
        return False
    place = store.tickets.records[waiting[0][1]]
    if place.fence:
        remove_ticket(store, place, "overdue", "it was held for as long as it may be")
    else:
        remove_ticket(store, place, "given_up", "its time to wait was over")
    return True


def end_one_lock_delay(store: Store) -> bool:
    """A lock that has rested long enough."""
    resting = store.lock_index.lock_delays.head
    if not resting or resting[0][0] > store.now.elapsed:
        return False
    address = resting[0][1]
    primitive = store.primitives.records[address]
    set_lock_delay(store, primitive, 0)
    close_if_idle(store, primitive)
    return True


def expire_one_break(store: Store) -> bool:
    """That a lock was broken, after long."""
    remembering = store.lock_index.break_expiry.head
    if not remembering or remembering[0][0] > store.now.elapsed:
        return False
    primitive = store.primitives.records[remembering[0][1]]
    record_break(store, primitive, None)
    close_if_idle(store, primitive)
    return True


APPLY: dict[type, Callable[[Store, Any], Applied]] = {
    OpenClientSession: sessions.begin,
    RenewClientSessions: sessions.keep_alive,
    CloseClientSession: sessions.end,
    Acquire: acquire,
    Release: release,
    Withdraw: withdraw,
    Proclaim: proclaim,
    ForceRelease: force_release,
}
