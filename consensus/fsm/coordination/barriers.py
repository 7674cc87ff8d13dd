"""Barriers, which release their parties once all of them have arrived.

A party is one participant, and a generation is one round of a reusable barrier.

Invariants:
- All parties of a generation pass, or none does. The log entry that ends a generation does no per-party work, so its
  cost does not depend on the number of parties.
- A repeated arrival returns the outcome of its original generation and never counts towards the next one.
- No party waits forever. The shortest timeout of any party applies to all, and a party whose lease has ended is not
  awaited.
"""

from collections.abc import Callable
from typing import Any

import msgspec

from quorate.consensus.fsm.coordination.wait_queues import drop_session_if_drained, is_alive, is_orphaned
from quorate.consensus.fsm.records.coordination import (
    MAX_PER_ATTEMPT,
    Address,
    BarrierArrival,
    BarrierGeneration,
    GenerationState,
)
from quorate.consensus.fsm.store.ownership import check_owned
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Applied, Done, Refused, reject
from quorate.consensus.protocol.commands.coordination import Arrive, Depart, ResolveBarrier
from quorate.consensus.protocol.events import BarrierEvent
from quorate.scheduling.model.limits import MAX_BARRIER_TIMEOUT_MS

MAX_GENERATIONS = 200_000
MAX_ARRIVALS = 1_000_000
MAX_RECENT_KEYS = 8
"""Number of idempotency keys remembered for each barrier participant, to recognize delayed retries."""


def arrive(store: Store, command: Arrive) -> Applied:
    """Record a participant's arrival at a barrier, starting a new generation (round) if necessary."""
    if command.lease and not is_alive(store, command.lease):
        return reject("no_session.client", field="session", session=command.lease)
    address = ("barrier", command.namespace, command.name)
    known, current = _arrival_of(store, address, command.party), _current(store, address)
    if known is not None and command.key in known.keys and not _is_rejoining(store, known):
        return _replay_result(store, known, command.key)
    rejection = _validate(store, command, current)
    if rejection is not None:
        return rejection
    if current is not None and current.state != "open":
        return result_of(current)
    if current is None:
        current = _open(store, command)
    _shorten_timeout(store, current, command.timeout_ms)
    if known is not None and known.generation == current.number:
        _rejoin(store, current, known, command)
    else:
        arrival = BarrierArrival(
            0, command.namespace, command.name, command.party, [command.key], command.lease, 0, 0, command.principal
        )
        _add_arrival(store, current, known, arrival)
    return result_of(current)


def validate_arrival(store: Store, command: Arrive) -> Refused | None:
    """Return the reason why `arrive` would reject this arrival, or None. The state is not changed."""
    return _validate(store, command, _current(store, ("barrier", command.namespace, command.name)))


def _is_rejoining(store: Store, known: BarrierArrival) -> bool:
    """Return whether a party whose lease ended is arriving again while the barrier is still waiting."""
    return known.is_lost and store.generations.records[known.generation].state == "open"


def result_of(generation: BarrierGeneration) -> Done:
    return Done([str(generation.number), generation.state, generation.detail])


def _replay_result(store: Store, known: BarrierArrival, key: str) -> Applied:
    if key == known.keys[-1]:
        return result_of(store.generations.records[known.generation])
    return reject("arrival_superseded", field="party", party=known.party)


def _validate(store: Store, command: Arrive, current: BarrierGeneration | None) -> Refused | None:
    if (rejection := check_owned(store, (command.namespace,))) is not None:
        return rejection
    if "." in command.lease and len(store.lock_index.by_lease.get(command.lease, ())) >= MAX_PER_ATTEMPT:
        return reject("too_many_held", field="party", limit=MAX_PER_ATTEMPT)
    if len(store.arrivals.records) >= MAX_ARRIVALS:
        return reject("too_many_arrivals", limit=MAX_ARRIVALS)
    if current is None:
        is_full = len(store.generations.records) >= MAX_GENERATIONS
        return reject("too_many_barriers", limit=MAX_GENERATIONS) if is_full else None
    if current.entry_generation:
        inside = current.parties - current.lost - current.present
        return reject("occupied", field="name", name=command.name, count=inside)
    for field in ("parties", "on_death", "style"):
        expected, actual = getattr(current, field), getattr(command, field)
        if expected != actual:
            return reject(
                "settings_mismatch", field=field, name=command.name, setting=field, expected=expected, actual=actual
            )
    return None


def _open(store: Store, command: Arrive) -> BarrierGeneration:
    now = store.now
    now.tickets += 1
    until = now.elapsed + command.timeout_ms
    generation = BarrierGeneration(
        now.tickets,
        command.namespace,
        command.name,
        command.parties,
        command.on_death,
        command.style,
        command.retention_ms,
        until,
        now.stamp,
    )
    store.generations.put(generation.number, generation)
    store.barrier_index.add(generation)
    return generation


def _shorten_timeout(store: Store, generation: BarrierGeneration, timeout_ms: int) -> None:
    until = store.now.elapsed + timeout_ms
    store.generations.touch(generation.number)
    if until < generation.until:
        store.barrier_index.remove(generation)
        generation.until = until
        store.barrier_index.add(generation)


def _rejoin(store: Store, generation: BarrierGeneration, known: BarrierArrival, command: Arrive) -> None:
    """Let a restarted barrier participant take over the arrival that it registered earlier under its name."""
    store.arrivals.touch(known.number)
    _detach_from_lease(store, known)
    known.lease, known.keys = command.lease, [*known.keys, command.key][-MAX_RECENT_KEYS:]
    _attach_to_lease(store, known)
    if known.is_lost:
        known.is_lost = False
        generation.lost -= 1
        _count(store, generation)


def _add_arrival(
    store: Store, generation: BarrierGeneration, known: BarrierArrival | None, arrival: BarrierArrival
) -> None:
    """Add a participant to a barrier's generation (round), replacing its arrival from an earlier round."""
    if known is not None:
        arrival.keys = [*known.keys, *arrival.keys][-MAX_RECENT_KEYS:]
        _drop_arrival(store, known)
    store.now.tickets += 1
    arrival.number, arrival.generation, arrival.since = store.now.tickets, generation.number, store.now.stamp
    store.arrivals.put(arrival.number, arrival)
    store.barrier_index.attach(arrival)
    _attach_to_lease(store, arrival)
    _count(store, generation)


def _count(store: Store, generation: BarrierGeneration) -> None:
    """Count one more participant as arrived, and release all participants if it was the last.

    The caller must first call `store.generations.touch`, which marks the record as changed.
    """
    generation.present += 1
    if generation.is_complete:
        _end(store, generation, "passed")


def restore_arrival(store: Store, arrival: BarrierArrival) -> None:
    """Index a barrier arrival from a snapshot. Sessions, tasks and barriers must be restored first."""
    store.barrier_index.attach(arrival)
    _attach_to_lease(store, arrival)


def depart(store: Store, command: Depart) -> Applied:
    """Leave a double barrier, or withdraw from a barrier that is still waiting for parties."""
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
        remove_party(store, known, "withdrew")  # The party withdraws before the barrier is complete.
        return result_of(entered)
    leaving = None if entered is None else store.generations.records.get(entered.exit_generation or entered.number)
    if known is None or known.is_lost or leaving is None or not leaving.entry_generation:
        return reject("not_inside", field="party", party=command.party, name=command.name)
    if leaving.state == "open" and known.generation != leaving.number:
        _shorten_timeout(store, leaving, command.timeout_ms)
        _add_arrival(store, leaving, known, msgspec.structs.replace(known, keys=[command.key]))
    return result_of(leaving)


def _open_exit(store: Store, entered: BarrierGeneration) -> None:
    """Start the exit phase of a double barrier, in which the parties wait for each other before they leave."""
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


def _end(store: Store, generation: BarrierGeneration, state: GenerationState, detail: str = "") -> None:
    store.generations.touch(generation.number)
    store.barrier_index.remove(generation)
    generation.state, generation.detail = state, detail
    opens_exit = (
        state == "passed"
        and generation.style == "double"
        and not generation.entry_generation
        and generation.present > 0
    )
    generation.until = 0 if opens_exit else _retained_until(store, generation)
    store.barrier_index.add(generation)
    store.events.append(
        BarrierEvent(
            state,
            "barrier",
            generation.namespace,
            generation.name,
            generation.number,
            generation.present,
            generation.parties,
            detail,
            store.now.stamp,
        )
    )
    if opens_exit:
        _open_exit(store, generation)
    entered = store.generations.records.get(generation.entry_generation)
    if entered is not None:
        store.generations.touch(entered.number)
        entered.until = _retained_until(store, entered)
        store.barrier_index.add(entered)
    _drop_if_unused(store, generation)


def _retained_until(store: Store, generation: BarrierGeneration) -> int:
    return max(1, store.now.elapsed + generation.retention_ms)


def force_end(store: Store, command: ResolveBarrier) -> Applied:
    """End a barrier's current generation (round) at an operator's request, and return the generation number."""
    current = _current(store, ("barrier", command.namespace, command.name))
    if current is None:
        return reject("not_found.barrier", field="name", name=command.name)
    by = f" by {command.principal}" if command.principal else ""
    state: GenerationState = command.outcome if current.state == "open" else "cleared"
    _end(store, current, state, f"ended{by}: {command.reason}" if command.reason else f"ended{by or ' by an operator'}")
    return Done([str(current.number)])


def remove_party(store: Store, arrival: BarrierArrival, reason: str = "lost its session") -> None:
    """Remove a party whose lease has ended or that has stopped waiting."""
    generation, current = store.generations.records[arrival.generation], _current(store, arrival.address)
    if generation.state == "open" and not generation.entry_generation and generation.on_death == "shrink":
        _shrink(store, generation, arrival)
        return
    was_waiting = generation.state == "open" and not generation.entry_generation
    is_inside = current is not None and current.entry_generation == generation.number
    _drop_arrival(store, arrival)
    if current is None or not (was_waiting or is_inside):
        return
    if current.on_death == "break":
        _end(store, current, "broken", f"{arrival.party} {reason}")
        return
    store.generations.touch(current.number)
    current.lost += 1
    if current.is_complete:
        _end(store, current, "passed")


def _shrink(store: Store, generation: BarrierGeneration, arrival: BarrierArrival) -> None:
    """Let a barrier continue without a participant. Its arrival record is kept so that it can rejoin."""
    store.arrivals.touch(arrival.number)
    _detach_from_lease(store, arrival)
    arrival.lease, arrival.is_lost = "", True
    _attach_to_lease(store, arrival)
    store.generations.touch(generation.number)
    generation.present -= 1
    generation.lost += 1


def expire_one_barrier(store: Store) -> bool:
    """Time out one waiting barrier, or delete one barrier record past its retention.

    Return False if nothing is due.
    """
    timers = store.barrier_index.timers.head
    if not timers or timers[0][0] > store.now.elapsed:
        return False
    generation = store.generations.records[timers[0][1]]
    if generation.state == "open":
        _end(
            store,
            generation,
            "timed_out",
            f"{generation.present} of {generation.parties} parties arrived before the timeout",
        )
        return True
    members = store.barrier_index.members.get(generation.number)
    if members is None:
        _drop(store, generation)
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
    # The lease may have ended earlier in this log entry, or before the snapshot that is being restored.
    if arrival.lease and is_orphaned(store, arrival.lease):
        store.lock_index.orphans.add(arrival.number)


def _detach_from_lease(store: Store, arrival: BarrierArrival) -> None:
    store.lock_index.detach_from_lease(arrival.lease, arrival.number)
    store.barrier_index.count_by_lease[arrival.lease] -= 1
    if not store.barrier_index.count_by_lease[arrival.lease]:
        del store.barrier_index.count_by_lease[arrival.lease]
    store.lock_index.orphans.discard(arrival.number)
    drop_session_if_drained(store, arrival.lease)


def _drop_if_unused(store: Store, generation: BarrierGeneration) -> None:
    """Delete the record of a finished barrier generation (round) once no party can still ask for its outcome."""
    is_needed = (
        generation.is_current
        or generation.number in store.barrier_index.members
        or generation.entry_generation in store.generations.records
    )
    if not is_needed:
        _drop(store, generation)


def _drop(store: Store, generation: BarrierGeneration) -> None:
    store.barrier_index.remove(generation)
    store.generations.drop(generation.number)


def _arrival_of(store: Store, address: Address, party: str) -> BarrierArrival | None:
    number = store.barrier_index.parties.get((address, party))
    return None if number is None else store.arrivals.records[number]


def _current(store: Store, address: Address) -> BarrierGeneration | None:
    number = store.barrier_index.current.get(address)
    return None if number is None else store.generations.records[number]


APPLY: dict[type, Callable[[Store, Any], Applied]] = {
    Arrive: arrive,
    Depart: depart,
    ResolveBarrier: force_end,
}
