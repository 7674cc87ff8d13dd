"""Barriers and latches: parties that go on when all of them are there.

Laws:
- All pass or none does, and which it is stands from the entry that ends the round, in which nothing else is done for
  each party: a hundred thousand of them hold nobody up.
- The same arrival is the same arrival for ever: it is told how its round ended, and never counts for the next.
- Nobody waits for ever. The patience of one is the patience of all, and the dead are not waited for.
"""

from collections.abc import Callable
from typing import Any

import msgspec

from quorate.consensus.fsm.coordination.wait_queues import drop_session_if_drained, is_alive
from quorate.consensus.fsm.records.barriers import BarrierArrival, BarrierGeneration, GenerationState
from quorate.consensus.fsm.records.locks import Address
from quorate.consensus.fsm.store.quotes import quoted
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Applied, Done, Refused
from quorate.consensus.protocol.commands.barriers import Arrive, CreateLatch, Depart, ResolveBarrier
from quorate.consensus.protocol.events import BarrierEvent
from quorate.scheduling.model.barrier import MAX_BARRIER_TIMEOUT_MS

MAX_GENERATIONS = 200_000
MAX_ARRIVALS = 1_000_000
MAX_PER_ATTEMPT = 16
KEYS_KEPT = 8
"""Arrivals of a party of which a late repetition is known as one."""


# --- coming -----------------------------------------------------------------------------------------------------------
def arrive(store: Store, command: Arrive) -> Applied:
    if command.lease and not is_alive(store, command.lease):
        return Refused("no_session", f"there is no session {command.lease} (any more)", "session")
    address = (command.kind, command.namespace, command.name)
    known, current = _arrival_of(store, address, command.party), _current(store, address)
    if known is not None and command.key in known.keys and not _is_rejoining(store, known):
        return _replay_result(store, known, command.key)
    refusal = _validate(store, command, current)
    if refusal is not None:
        return refusal
    if current is not None and current.state != "open":
        return result_of(current)
    if current is None:
        current = _open(store, command)
    _shorten_timeout(store, current, command.timeout_ms)
    if known is not None and known.generation == current.number:
        _rejoin(store, current, known, command)
    else:
        arrival = BarrierArrival(0, *address, command.party, [command.key], command.lease, 0, 0, command.principal)
        _add_arrival(store, current, known, arrival)
    return result_of(current)


def validate_arrival(store: Store, command: Arrive) -> Refused | None:
    """Why `arrive` would refuse a party that arrives for the first time."""
    return _validate(store, command, _current(store, (command.kind, command.namespace, command.name)))


def _is_rejoining(store: Store, known: BarrierArrival) -> bool:
    """Whether a party that had died arrives again while the others still wait."""
    return known.is_lost and store.generations.records[known.generation].state == "open"


def result_of(round_: BarrierGeneration) -> Done:
    return Done([str(round_.number), round_.state, round_.detail])


def _replay_result(store: Store, known: BarrierArrival, key: str) -> Applied:
    if key == known.keys[-1]:
        return result_of(store.generations.records[known.generation])
    detail = f"{quoted(known.party)} has arrived again since; two that arrive beside each other need names of their own"
    return Refused("arrived_since", detail, "party")


def _validate(store: Store, command: Arrive, current: BarrierGeneration | None) -> Refused | None:
    if "." in command.lease and len(store.lock_index.by_lease.get(command.lease, ())) >= MAX_PER_ATTEMPT:
        return Refused("too_many_held", f"an attempt is at {MAX_PER_ATTEMPT} locks and barriers at most", "party")
    if len(store.arrivals.records) >= MAX_ARRIVALS:
        return Refused("too_many_arrivals", f"{MAX_ARRIVALS:,} parties are at barriers already")
    if current is None:
        return _check_capacity(store)
    if current.entry_generation:
        inside = current.parties - current.lost - current.present
        return Refused("occupied", f"{inside} who entered {quoted(command.name)} have not left yet", "name")
    for field in ("parties", "on_death", "style"):
        if getattr(current, field) != getattr(command, field):
            return _reject_mismatch(field, getattr(current, field), getattr(command, field), command.name)
    return None


def _reject_mismatch(field: str, theirs: object, yours: object, name: str) -> Refused:
    return Refused("differs", f"whoever came to {quoted(name)} first said {field} {theirs}, not {yours}", field)


def _check_capacity(store: Store) -> Refused | None:
    if len(store.generations.records) < MAX_GENERATIONS:
        return None
    return Refused("too_many_barriers", f"there are {MAX_GENERATIONS:,} barriers and latches already")


def _open(store: Store, command: Arrive | CreateLatch) -> BarrierGeneration:
    kind, on_death, style = (
        ("latch", "shrink", "once")
        if isinstance(command, CreateLatch)
        else (command.kind, command.on_death, command.style)
    )
    now = store.now
    now.tickets += 1
    until = now.elapsed + command.timeout_ms
    round_ = BarrierGeneration(
        now.tickets, kind, command.namespace, command.name, command.parties, on_death, style, command.retention_ms, until,
        now.stamp,
    )  # fmt: skip
    store.generations.put(round_.number, round_)
    store.barrier_index.add(round_)
    return round_


def _shorten_timeout(store: Store, round_: BarrierGeneration, patience_ms: int) -> None:
    """The shortest patience counts."""
    until = store.now.elapsed + patience_ms
    store.generations.touch(round_.number)
    if until < round_.until:
        store.barrier_index.remove(round_)
        round_.until = until
        store.barrier_index.add(round_)


def _rejoin(store: Store, round_: BarrierGeneration, known: BarrierArrival, command: Arrive) -> None:
    """Somebody of the same name is there already: it is the same party, started again."""
    store.arrivals.touch(known.number)
    _detach_from_lease(store, known)
    known.lease, known.keys = command.lease, [*known.keys, command.key][-KEYS_KEPT:]
    _attach_to_lease(store, known)
    if known.is_lost:
        known.is_lost = False
        round_.lost -= 1
        _count(store, round_)


def _add_arrival(
    store: Store, round_: BarrierGeneration, known: BarrierArrival | None, arrival: BarrierArrival
) -> None:
    """`known`: the one before, which `arrival` replaces."""
    if known is not None:
        arrival.keys = [*known.keys, *arrival.keys][-KEYS_KEPT:]
        _drop_arrival(store, known)
    store.now.tickets += 1
    arrival.number, arrival.generation, arrival.since = store.now.tickets, round_.number, store.now.stamp
    store.arrivals.put(arrival.number, arrival)
    store.barrier_index.attach(arrival)
    _attach_to_lease(store, arrival)
    _count(store, round_)


def _count(store: Store, round_: BarrierGeneration) -> None:
    """One more is there. The caller has touched the round."""
    round_.present += 1
    if round_.is_complete:
        _end(store, round_, "passed")


def restore_arrival(store: Store, arrival: BarrierArrival) -> None:
    """From a snapshot, after all lives and rounds."""
    store.barrier_index.attach(arrival)
    _attach_to_lease(store, arrival)


# --- leaving a double barrier -----------------------------------------------------------------------------------------
def depart(store: Store, command: Depart) -> Applied:
    address = ("barrier", command.namespace, command.name)
    known = _arrival_of(store, address, command.party)
    if known is not None and command.key in known.keys:
        return _replay_result(store, known, command.key)
    entered = None if known is None else store.generations.records[known.generation]
    if (
        known is not None
        and entered is not None
        and entered.state == "open"
        and not (entered.entry_generation or known.is_lost)
    ):
        remove_party(store, known, "has left")  # before all were there
        return result_of(entered)
    leaving = None if entered is None else store.generations.records.get(entered.exit_generation or entered.number)
    if known is None or known.is_lost or leaving is None or not leaving.entry_generation:
        party, name = quoted(command.party), quoted(command.name)
        detail = f"{party} has not entered {name}; a barrier with two doors has the style `double`"
        return Refused("not_inside", detail, "party")
    if leaving.state == "open" and known.generation != leaving.number:
        _shorten_timeout(store, leaving, command.timeout_ms)
        _add_arrival(store, leaving, known, msgspec.structs.replace(known, keys=[command.key]))
    return result_of(leaving)


def _open_exit(store: Store, entered: BarrierGeneration) -> None:
    """Those who have passed together leave together."""
    now = store.now
    now.tickets += 1
    entered.exit_generation = now.tickets
    leaving = msgspec.structs.replace(
        entered,
        number=now.tickets,
        parties=entered.present,
        until=now.elapsed + MAX_BARRIER_TIMEOUT_MS,
        since=now.stamp,
        present=0,
        lost=0,
        state="open",
        detail="",
        entry_generation=entered.number,
        exit_generation=0,
    )
    store.generations.put(leaving.number, leaving)
    store.barrier_index.add(leaving)


# --- the end of a round -----------------------------------------------------------------------------------------------
def _end(store: Store, round_: BarrierGeneration, state: GenerationState, detail: str = "") -> None:
    store.generations.touch(round_.number)
    store.barrier_index.remove(round_)
    round_.state, round_.detail = state, detail
    goes_on = state == "passed" and round_.style == "double" and not round_.entry_generation and round_.present > 0
    round_.until = 0 if goes_on else _retained_until(store, round_)
    store.barrier_index.add(round_)
    store.events.append(
        BarrierEvent(
            state, round_.kind, round_.namespace, round_.name, round_.number, round_.present, round_.parties, detail,
            store.now.stamp,
        )
    )  # fmt: skip
    if goes_on:
        _open_exit(store, round_)
    entered = store.generations.records.get(round_.entry_generation)
    if entered is not None:
        store.generations.touch(entered.number)
        entered.until = _retained_until(store, entered)
        store.barrier_index.add(entered)
    _drop_if_unused(store, round_)


def _retained_until(store: Store, round_: BarrierGeneration) -> int:
    return max(1, store.now.elapsed + round_.retention_ms)


def force_end(store: Store, command: ResolveBarrier) -> Applied:
    """Done value: the number of the round."""
    current = _current(store, (command.kind, command.namespace, command.name))
    if current is None:
        return Refused("not_found", f"nobody waits at {command.kind} {quoted(command.name)}", "name")
    by = f" by {command.principal}" if command.principal else ""
    state: GenerationState = command.outcome if current.state == "open" else "cleared"
    _end(store, current, state, f"ended{by}: {command.reason}" if command.reason else f"ended{by or ' by a person'}")
    return Done([str(current.number)])


def remove_party(store: Store, arrival: BarrierArrival, why: str = "has died") -> None:
    """The life on which it hangs has ended, or it does not want to wait any more."""
    round_, current = store.generations.records[arrival.generation], _current(store, arrival.address)
    if round_.state == "open" and not round_.entry_generation and round_.on_death == "shrink":
        _shrink(store, round_, arrival)
        return
    is_missed = round_.state == "open" and not round_.entry_generation
    is_inside = current is not None and current.entry_generation == round_.number
    _drop_arrival(store, arrival)
    if current is None or not (is_missed or is_inside):
        return
    if current.on_death == "break":
        _end(store, current, "broken", f"{arrival.party} {why}")
        return
    store.generations.touch(current.number)
    current.lost += 1
    if current.is_complete:
        _end(store, current, "passed")


def _shrink(store: Store, round_: BarrierGeneration, arrival: BarrierArrival) -> None:
    """Its record stays, so that it counts again if it comes back."""
    store.arrivals.touch(arrival.number)
    _detach_from_lease(store, arrival)
    arrival.lease, arrival.is_lost = "", True
    _attach_to_lease(store, arrival)
    store.generations.touch(round_.number)
    round_.present -= 1
    round_.lost += 1


# --- forgetting -------------------------------------------------------------------------------------------------------
def expire_one_barrier(store: Store) -> bool:
    """As derived work: the end of somebody's patience, or one arrival of a round that has been told long enough."""
    ending = store.barrier_index.timers.head
    if not ending or ending[0][0] > store.now.elapsed:
        return False
    round_ = store.generations.records[ending[0][1]]
    if round_.state == "open":
        _end(store, round_, "timed_out", f"{round_.present} of {round_.parties} were there in time")
        return True
    members = store.barrier_index.members.get(round_.number)
    if members is None:
        _drop(store, round_)
    else:
        _drop_arrival(store, store.arrivals.records[next(iter(members))])
    return True


def _drop_arrival(store: Store, arrival: BarrierArrival) -> None:
    store.barrier_index.detach(arrival)
    store.arrivals.drop(arrival.number)
    _detach_from_lease(store, arrival)
    _drop_if_unused(store, store.generations.records[arrival.generation])


def _attach_to_lease(store: Store, arrival: BarrierArrival) -> None:
    store.lock_index.attach_to_lease(arrival.lease, arrival.number)
    store.barrier_index.count_by_lease[arrival.lease] += 1
    if arrival.lease and not is_alive(store, arrival.lease):  # it ended in this very entry, or before a snapshot
        store.lock_index.orphans.add(arrival.number)


def _detach_from_lease(store: Store, arrival: BarrierArrival) -> None:
    store.lock_index.detach_from_lease(arrival.lease, arrival.number)
    store.barrier_index.count_by_lease[arrival.lease] -= 1
    if not store.barrier_index.count_by_lease[arrival.lease]:
        del store.barrier_index.count_by_lease[arrival.lease]
    store.lock_index.orphans.discard(arrival.number)
    drop_session_if_drained(store, arrival.lease)


def _drop_if_unused(store: Store, round_: BarrierGeneration) -> None:
    """One that is over is kept for those who may ask again."""
    is_needed = (
        round_.is_current
        or round_.number in store.barrier_index.members
        or round_.entry_generation in store.generations.records
    )
    if not is_needed:
        _drop(store, round_)


def _drop(store: Store, round_: BarrierGeneration) -> None:
    store.barrier_index.remove(round_)
    store.generations.drop(round_.number)


def _arrival_of(store: Store, address: Address, party: str) -> BarrierArrival | None:
    number = store.barrier_index.parties.get((address, party))
    return None if number is None else store.arrivals.records[number]


def _current(store: Store, address: Address) -> BarrierGeneration | None:
    number = store.barrier_index.current.get(address)
    return None if number is None else store.generations.records[number]


def expect(store: Store, command: CreateLatch) -> Applied:
    current = _current(store, ("latch", command.namespace, command.name))
    if current is None:
        refusal = _check_capacity(store)
        if refusal is not None:
            return refusal
        current = _open(store, command)
    elif current.parties != command.parties:
        return _reject_mismatch("parties", current.parties, command.parties, command.name)
    return result_of(current)


APPLY: dict[type, Callable[[Store, Any], Applied]] = {
    Arrive: arrive,
    Depart: depart,
    CreateLatch: expect,
    ResolveBarrier: force_end,
}
