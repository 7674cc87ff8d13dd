"""Barriers, which release their parties once all of them have arrived.

A party is one participant, and a generation is one round of a reusable barrier. A party is *lost* if its lease has
ended or it has withdrawn, so that the others no longer wait for it.

A *double barrier* uses two generations for each round. In the *entry phase*, the parties wait until all have arrived.
They are then *inside*. In the *exit phase*, they wait until all have departed. The exit phase is the generation whose
`entry_generation` is set, and a departure is stored as an arrival in it.

Invariants:
- All parties of a generation pass, or none does. The log entry that ends a generation does no per-party work, so its
  cost does not depend on the number of parties.
- A repeated arrival returns the outcome of its original generation and never counts towards the next one.
- No party waits forever. The shortest timeout of any party applies to all, and a party whose lease has ended is not
  awaited.
"""

from msgspec.structs import replace

from quorate.consensus.fsm.records.coordination import (
    MAX_PER_ATTEMPT,
    BarrierArrival,
    BarrierGeneration,
    GenerationState,
    VoteRecord,
)
from quorate.consensus.fsm.store.ownership import check_owned
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import record_from
from quorate.consensus.protocol.commands import Done, Rejection
from quorate.consensus.protocol.commands.coordination import Arrive, Depart, ResolveBarrier
from quorate.consensus.protocol.events import BarrierEvent
from quorate.scheduling.messages import Detail, coded
from quorate.scheduling.model.limits import MAX_BARRIER_TIMEOUT_MS

MAX_GENERATIONS = 200_000
MAX_ARRIVALS = 1_000_000
MAX_RECENT_KEYS = 8
"""Number of idempotency keys remembered for each barrier participant, to recognize delayed retries."""


def arrive(store: Store, command: Arrive) -> Done:
    """Record a participant's arrival at a barrier, starting a new generation (round) if necessary.

    If the party has already arrived in that generation, for example before it restarted, the existing arrival moves to
    the command's lease and is not counted again. The result has the generation's number and state.
    """
    if command.lease:
        store.leases.check_alive(command.lease, store.now.recovered_index)
    known = _find_arrival(store, command)
    # A repeated arrival gets its earlier answer, unless its party was lost and can still rejoin.
    if known is not None and command.key in known.keys:
        is_rejoining = known.is_lost and store.barriers.generations.records[known.generation].state == "open"
        if not is_rejoining:
            return _replay_result(store, known, command.key)
    validate_arrival(store, command)
    current = current_generation(store, command.namespace, command.name) or _open(store, command)
    if current.state != "open":
        # A barrier for one use stays passed, so that late parties go through.
        return result_of(current)
    _shorten_timeout(store, current, command.timeout_ms)
    if known is not None and known.generation == current.number:  # A restarted party must not count twice.
        _rejoin(store, current, known, command)
    else:
        _add_arrival(store, current, known, command.key, party=command)
    return result_of(current)


def result_of(record: BarrierGeneration | VoteRecord) -> Done:
    """Build the reply to an arrival or a ballot: the number and the state of its generation or vote."""
    return Done([str(record.number), record.state], record.detail)


def _replay_result(store: Store, known: BarrierArrival, key: str) -> Done:
    """Answer a repeated request, whose idempotency key is `key`, with the current state of its generation.

    Only a party's latest arrival is stored, so the repetition of an earlier request is rejected.
    """
    if key == known.keys[-1]:
        return result_of(store.barriers.generations.records[known.generation])
    raise Rejection("arrival_superseded", field="party", party=known.party)


def validate_arrival(store: Store, command: Arrive, preceding: int = 0) -> None:
    """Reject an arrival that `arrive` would reject after `preceding` arrivals at other barriers. Change nothing.

    `preceding` is above 0 when an attempt has staged several arrivals. All are validated before any is applied, so the
    earlier ones must count towards the limits already.
    """
    check_owned(store, (command.namespace,))
    # Only attempts have this limit. Their leases are named "<task>.<fence>", and a client session ID has no dot.
    # `preceding` is not added, because staged arrivals have no lease.
    if "." in command.lease and len(store.leases.requests.get(command.lease, ())) >= MAX_PER_ATTEMPT:
        raise Rejection("too_many_held", field="party", limit=MAX_PER_ATTEMPT)
    if len(store.barriers.arrivals.records) + preceding >= MAX_ARRIVALS:
        raise Rejection("too_many_arrivals", limit=MAX_ARRIVALS)
    current = current_generation(store, command.namespace, command.name)
    if current is None:
        # An arrival that passes a double barrier also opens its exit phase, so each earlier one may need two records.
        if len(store.barriers.generations.records) + 2 * preceding >= MAX_GENERATIONS:
            raise Rejection("too_many_barriers", limit=MAX_GENERATIONS)
        return
    if current.entry_generation:
        # The parties of a double barrier have entered it, and have not all left yet.
        inside = current.parties - current.lost - current.present
        raise Rejection("occupied", field="name", name=command.name, count=inside)
    for field in ("parties", "on_death", "style"):
        expected = getattr(current, field)
        actual = getattr(command, field)
        if expected != actual:
            raise Rejection(
                "settings_mismatch", field=field, name=command.name, setting=field, expected=expected, actual=actual
            )


def _open(store: Store, command: Arrive) -> BarrierGeneration:
    """Start a generation with the settings of its first arrival."""
    number = store.next_ticket()
    until = store.now.elapsed + command.timeout_ms
    generation = record_from(command, BarrierGeneration, number=number, until=until, since=store.now.stamp)
    store.barriers.generations.put(generation)
    return generation


def _shorten_timeout(store: Store, generation: BarrierGeneration, timeout_ms: int) -> None:
    """Make a generation time out no later than `timeout_ms` from now."""
    with store.barriers.generations.edit(generation):
        generation.until = min(generation.until, store.now.elapsed + timeout_ms)


def _rejoin(store: Store, generation: BarrierGeneration, known: BarrierArrival, command: Arrive) -> None:
    """Let a restarted barrier participant take over the arrival that it registered earlier under its name.

    The arrival moves to the new lease and gains the new idempotency key. If the party was counted as lost, it counts as
    present again.
    """
    # This also marks the arrival as changed, so the assignments below need no `touch`.
    _move_to_lease(store, known, command.lease)
    known.keys = [*known.keys, command.key][-MAX_RECENT_KEYS:]
    if known.is_lost:
        known.is_lost = False
        _adjust_parties(store, generation, present=1, lost=-1)


def _move_to_lease(store: Store, arrival: BarrierArrival, lease: str) -> None:
    """Give an arrival to `lease`, or to no lease if that is "".

    A session that has ended is kept only while it owns something, so this may delete the previous owner's session.
    """
    previous = arrival.lease
    with store.barriers.arrivals.edit(arrival):
        arrival.lease = lease
    store.leases.drop_session_if_drained(previous)


def _add_arrival(
    store: Store, generation: BarrierGeneration, known: BarrierArrival | None, key: str, party: Arrive | BarrierArrival
) -> None:
    """Add a party to a generation, which passes if it awaits no other party.

    `known` is the party's arrival in an earlier generation, if any. It is deleted, and the new arrival takes over its
    idempotency keys, followed by `key`. `party` supplies the name and lease. It is the `Arrive` command or, for a
    departure from a double barrier, the party's arrival in the entry phase.
    """
    keys = [key]
    if known is not None:
        keys = [*known.keys, key][-MAX_RECENT_KEYS:]
        store.barriers.arrivals.drop(known.number)
    number = store.next_ticket()
    now = store.now.stamp
    store.barriers.arrivals.put(
        record_from(party, BarrierArrival, number=number, keys=keys, generation=generation.number, since=now)
    )
    if known is not None:  # An ended session must remain if the new arrival belongs to it, or its ID could be reused.
        _drop_unused_owners(store, known)
    _adjust_parties(store, generation, present=1)


def _adjust_parties(store: Store, generation: BarrierGeneration, present: int, lost: int = 0) -> None:
    """Add `present` and `lost` to the generation's counts of parties, and let it pass if it awaits no others."""
    store.barriers.generations.touch(generation.number)
    generation.present += present
    generation.lost += lost
    if generation.present + generation.lost >= generation.parties:
        _end(store, generation, "passed")


def depart(store: Store, command: Depart) -> Done:
    """Leave a double barrier, or withdraw from a barrier that is still waiting for parties."""
    known = _find_arrival(store, command)
    # A repeated request gets its earlier answer.
    if known is not None and command.key in known.keys:
        return _replay_result(store, known, command.key)
    if known is None or known.is_lost:
        raise Rejection("not_inside", field="party", party=command.party, name=command.name)
    generations = store.barriers.generations.records
    joined = generations[known.generation]
    if joined.state == "open" and not joined.entry_generation:
        remove_party(store, known, has_withdrawn=True)  # The party is still waiting for the others to arrive.
        return result_of(joined)

    # The party's arrival is in the entry phase of a double barrier or, after an earlier departure, in its exit phase.
    exit_phase = generations.get(joined.exit_generation) if joined.exit_generation else joined
    # There is no exit phase if its record has expired, or if the party has not passed the entry of a double barrier.
    if exit_phase is None or not exit_phase.entry_generation:
        raise Rejection("not_inside", field="party", party=command.party, name=command.name)
    has_departed = known.generation == exit_phase.number
    if exit_phase.state == "open" and not has_departed:
        _shorten_timeout(store, exit_phase, command.timeout_ms)
        _add_arrival(store, exit_phase, known, command.key, party=known)
    return result_of(exit_phase)


def _open_exit(store: Store, entered: BarrierGeneration) -> None:
    """Start the exit phase of a double barrier, in which the parties wait for each other before they leave.

    The new generation awaits only the parties that were present at the entry. It starts with the longest allowed
    timeout, which each `Depart` command can shorten.
    """
    number = store.next_ticket()
    until = store.now.elapsed + MAX_BARRIER_TIMEOUT_MS
    leaving = replace(entered, number=number, entry_generation=entered.number, until=until, since=store.now.stamp)
    leaving.parties = entered.present
    leaving.present = 0
    leaving.lost = 0
    leaving.state = "open"
    leaving.detail = ""
    entered.exit_generation = number  # The caller, `_end`, has already marked `entered` as changed.
    store.barriers.generations.put(leaving)


def _end(store: Store, generation: BarrierGeneration, state: GenerationState, detail: Detail = "") -> None:
    """End a generation for all its parties.

    If the entry phase of a double barrier passes, the exit phase starts for the parties that are not lost, if any.
    """
    is_entry = generation.style == "double" and not generation.entry_generation
    opens_exit = state == "passed" and is_entry and generation.present > 0
    # The minimum is 1, because an `until` of 0 means that there is no timer.
    retained_until = max(1, store.now.elapsed + generation.retention_ms)
    with store.barriers.generations.edit(generation):
        generation.state = state
        generation.detail = detail
        # The record of an entry phase has no timer until the exit phase ends.
        generation.until = 0 if opens_exit else retained_until
    emit_outcome(store, generation, generation.present, generation.parties)
    if opens_exit:
        _open_exit(store, generation)
    if (entered := store.barriers.generations.records.get(generation.entry_generation)) is not None:
        # This was an exit phase, so the retention of its entry phase begins too.
        with store.barriers.generations.edit(entered):
            entered.until = retained_until
    _drop_if_unused(store, generation)


def emit_outcome(store: Store, record: BarrierGeneration | VoteRecord, present: int, parties: int) -> None:
    event = BarrierEvent(record.state, *record.address, record.number, present, parties, record.detail, store.now.stamp)
    store.output.events.append(event)


def force_end(store: Store, command: ResolveBarrier) -> Done:
    """End a barrier's current generation (round) at an operator's request, and return the generation number."""
    current = current_generation(store, command.namespace, command.name)
    if current is None:
        raise Rejection("not_found.barrier", field="name", name=command.name)
    ended = coded("barrier.ended_by", principal=command.principal) if command.principal else coded("barrier.ended")
    # A one-shot barrier stays current after it has passed. Clearing it lets its name be used again.
    state: GenerationState = command.outcome if current.state == "open" else "cleared"
    _end(store, current, state, ended.because(command.reason))
    return Done([str(current.number)])


def remove_party(store: Store, arrival: BarrierArrival, *, has_withdrawn: bool = False) -> None:
    """Remove a party whose lease has ended or, with `has_withdrawn`, that has stopped waiting.

    The others depend on the party if it was waiting with them, or if it is inside a double barrier and has not
    departed. The barrier's `on_death` then decides what happens: `shrink` lets them continue without it, and `break`
    ends the generation as broken. In all other cases, only the party's arrival is deleted.
    """
    joined = store.barriers.generations.records[arrival.generation]
    current = current_generation(store, arrival.namespace, arrival.name)
    is_exit_phase = bool(joined.entry_generation)
    was_waiting = joined.state == "open" and not is_exit_phase
    if was_waiting and joined.on_death == "shrink":
        _move_to_lease(store, arrival, "")  # The record is kept, so that the party can rejoin.
        arrival.is_lost = True
        _adjust_parties(store, joined, present=-1, lost=1)
        return
    _drop_arrival(store, arrival)
    if current is None:  # No generation is in progress, so nobody waits for the party.
        return
    was_inside = current.entry_generation == joined.number  # It has entered a double barrier, and has not left.
    if not (was_waiting or was_inside):
        return
    if current.on_death != "break":
        # A waiting party was handled above, so this party was inside. The exit phase has not counted it as present.
        _adjust_parties(store, current, present=0, lost=1)
    elif has_withdrawn:
        _end(store, current, "broken", coded("barrier.party_withdrew", party=arrival.party))
    else:
        _end(store, current, "broken", coded("barrier.party_lost", party=arrival.party))


def on_timer(store: Store, generation: BarrierGeneration) -> None:
    """Time out a waiting barrier, or delete one of the records of a barrier that is past its retention.

    The arrivals go first, one per call, so that the work of each step is bounded.
    """
    if generation.state == "open":
        detail = coded("barrier.timed_out", present=generation.present, parties=generation.parties)
        _end(store, generation, "timed_out", detail)
    elif members := store.barriers.index.members.get(generation.number):
        _drop_arrival(store, store.barriers.arrivals.records[members[0]])
    else:
        store.barriers.generations.drop(generation.number)


def _drop_arrival(store: Store, arrival: BarrierArrival) -> None:
    """Delete an arrival, and also its ended session and its generation if nothing else needs them."""
    store.barriers.arrivals.drop(arrival.number)
    _drop_unused_owners(store, arrival)


def _drop_unused_owners(store: Store, arrival: BarrierArrival) -> None:
    store.leases.drop_session_if_drained(arrival.lease)
    _drop_if_unused(store, store.barriers.generations.records[arrival.generation])


def _drop_if_unused(store: Store, generation: BarrierGeneration) -> None:
    """Delete the record of a finished barrier generation (round) once no party can still ask for its outcome.

    The exit phase of a double barrier is kept while its entry phase exists, because departing parties look it up.
    """
    has_arrivals = generation.number in store.barriers.index.members
    has_entry_phase = generation.entry_generation in store.barriers.generations.records
    if not (generation.is_current or has_arrivals or has_entry_phase):
        store.barriers.generations.drop(generation.number)


def _find_arrival(store: Store, command: Arrive | Depart) -> BarrierArrival | None:
    """Return the latest arrival of the party that a command names, if it has one."""
    address = ("barrier", command.namespace, command.name)
    return store.barriers.arrivals.records.get(store.barriers.index.parties.get((address, command.party), 0))


def current_generation(store: Store, namespace: str, name: str) -> BarrierGeneration | None:
    """Return the generation (round) that new arrivals join. That of a one-shot barrier may already have passed."""
    return store.barriers.generations.records.get(store.barriers.index.current.get(("barrier", namespace, name), 0))
