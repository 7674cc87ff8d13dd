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

from quorate.consensus.commands import Applied, Done, Refused
from quorate.consensus.commands.gatherings import Arrive, Depart, Expect, Settle
from quorate.consensus.events import GatheringEvent
from quorate.consensus.machine.coordination.places import bury, is_alive
from quorate.consensus.machine.coordination.records import Address
from quorate.consensus.machine.coordination.rounds import Arrival, Round, RoundState
from quorate.consensus.machine.quoting import quoted
from quorate.consensus.machine.store import Store
from quorate.scheduling.gathering import MAX_PATIENCE_MS

MAX_ROUNDS = 200_000
MAX_ARRIVALS = 1_000_000
PER_ATTEMPT = 16
KEYS_KEPT = 8
"""Arrivals of a party of which a late repetition is known as one."""


# --- coming -----------------------------------------------------------------------------------------------------------
def arrive(store: Store, command: Arrive) -> Applied:
    if command.life and not is_alive(store, command.life):
        return Refused("no_session", f"there is no session {command.life} (any more)", "session")
    address = (command.kind, command.namespace, command.name)
    known, current = _arrival_of(store, address, command.party), _current(store, address)
    if known is not None and command.key in known.keys and not _is_back(store, known):
        return _told_again(store, known, command.key)
    refusal = _refusal(store, command, current)
    if refusal is not None:
        return refusal
    if current is not None and current.state != "open":
        return told(current)
    if current is None:
        current = _open(store, command)
    _hurry(store, current, command.patience_ms)
    if known is not None and known.round == current.number:
        _take_over(store, current, known, command)
    else:
        arrival = Arrival(0, *address, command.party, [command.key], command.life, 0, 0, command.principal)
        _count_in(store, current, known, arrival)
    return told(current)


def obstacle_to(store: Store, command: Arrive) -> Refused | None:
    """Why `arrive` would refuse a party that arrives for the first time."""
    return _refusal(store, command, _current(store, (command.kind, command.namespace, command.name)))


def _is_back(store: Store, known: Arrival) -> bool:
    """Whether a party that had died arrives again while the others still wait."""
    return known.is_lost and store.rounds.records[known.round].state == "open"


def told(round_: Round) -> Done:
    return Done([str(round_.number), round_.state, round_.detail])


def _told_again(store: Store, known: Arrival, key: str) -> Applied:
    if key == known.keys[-1]:
        return told(store.rounds.records[known.round])
    detail = f"{quoted(known.party)} has arrived again since; two that arrive beside each other need names of their own"
    return Refused("arrived_since", detail, "party")


def _refusal(store: Store, command: Arrive, current: Round | None) -> Refused | None:
    if "." in command.life and len(store.lines.lives.get(command.life, ())) >= PER_ATTEMPT:
        return Refused("too_many_held", f"an attempt is at {PER_ATTEMPT} locks and barriers at most", "party")
    if len(store.arrivals.records) >= MAX_ARRIVALS:
        return Refused("too_many_arrivals", f"{MAX_ARRIVALS:,} parties are at barriers already")
    if current is None:
        return _no_room(store)
    if current.entered:
        inside = current.parties - current.lost - current.present
        return Refused("occupied", f"{inside} who entered {quoted(command.name)} have not left yet", "name")
    for field in ("parties", "on_death", "style"):
        if getattr(current, field) != getattr(command, field):
            return _differs(field, getattr(current, field), getattr(command, field), command.name)
    return None


def _differs(field: str, theirs: object, yours: object, name: str) -> Refused:
    return Refused("differs", f"whoever came to {quoted(name)} first said {field} {theirs}, not {yours}", field)


def _no_room(store: Store) -> Refused | None:
    if len(store.rounds.records) < MAX_ROUNDS:
        return None
    return Refused("too_many_barriers", f"there are {MAX_ROUNDS:,} barriers and latches already")


def _open(store: Store, command: Arrive | Expect) -> Round:
    kind, on_death, style = (
        ("latch", "shrink", "once") if isinstance(command, Expect) else (command.kind, command.on_death, command.style)
    )
    now = store.now
    now.places += 1
    until = now.elapsed + command.patience_ms
    round_ = Round(
        now.places, kind, command.namespace, command.name, command.parties, on_death, style, command.kept_ms, until,
        now.stamp,
    )  # fmt: skip
    store.rounds.put(round_.number, round_)
    store.gathered.enter(round_)
    return round_


def _hurry(store: Store, round_: Round, patience_ms: int) -> None:
    """The shortest patience counts."""
    until = store.now.elapsed + patience_ms
    store.rounds.touch(round_.number)
    if until < round_.until:
        store.gathered.leave(round_)
        round_.until = until
        store.gathered.enter(round_)


def _take_over(store: Store, round_: Round, known: Arrival, command: Arrive) -> None:
    """Somebody of the same name is there already: it is the same party, started again."""
    store.arrivals.touch(known.number)
    _unhang(store, known)
    known.life, known.keys = command.life, [*known.keys, command.key][-KEYS_KEPT:]
    _hang(store, known)
    if known.is_lost:
        known.is_lost = False
        round_.lost -= 1
        _count(store, round_)


def _count_in(store: Store, round_: Round, known: Arrival | None, arrival: Arrival) -> None:
    """`known`: the one before, which `arrival` replaces."""
    if known is not None:
        arrival.keys = [*known.keys, *arrival.keys][-KEYS_KEPT:]
        _forget_arrival(store, known)
    store.now.places += 1
    arrival.number, arrival.round, arrival.since = store.now.places, round_.number, store.now.stamp
    store.arrivals.put(arrival.number, arrival)
    store.gathered.attach(arrival)
    _hang(store, arrival)
    _count(store, round_)


def _count(store: Store, round_: Round) -> None:
    """One more is there. The caller has touched the round."""
    round_.present += 1
    if round_.is_complete:
        _end(store, round_, "passed")


def take_up(store: Store, arrival: Arrival) -> None:
    """From a snapshot, after all lives and rounds."""
    store.gathered.attach(arrival)
    _hang(store, arrival)


# --- leaving a double barrier -----------------------------------------------------------------------------------------
def depart(store: Store, command: Depart) -> Applied:
    address = ("barrier", command.namespace, command.name)
    known = _arrival_of(store, address, command.party)
    if known is not None and command.key in known.keys:
        return _told_again(store, known, command.key)
    entered = None if known is None else store.rounds.records[known.round]
    if known is not None and entered is not None and entered.state == "open" and not (entered.entered or known.is_lost):
        mourn(store, known, "has left")  # before all were there
        return told(entered)
    leaving = None if entered is None else store.rounds.records.get(entered.left_by or entered.number)
    if known is None or known.is_lost or leaving is None or not leaving.entered:
        party, name = quoted(command.party), quoted(command.name)
        detail = f"{party} has not entered {name}; a barrier with two doors has the style `double`"
        return Refused("not_inside", detail, "party")
    if leaving.state == "open" and known.round != leaving.number:
        _hurry(store, leaving, command.patience_ms)
        _count_in(store, leaving, known, msgspec.structs.replace(known, keys=[command.key]))
    return told(leaving)


def _open_way_out(store: Store, entered: Round) -> None:
    """Those who have passed together leave together."""
    now = store.now
    now.places += 1
    entered.left_by = now.places
    leaving = msgspec.structs.replace(
        entered,
        number=now.places,
        parties=entered.present,
        until=now.elapsed + MAX_PATIENCE_MS,
        since=now.stamp,
        present=0,
        lost=0,
        state="open",
        detail="",
        entered=entered.number,
        left_by=0,
    )
    store.rounds.put(leaving.number, leaving)
    store.gathered.enter(leaving)


# --- the end of a round -----------------------------------------------------------------------------------------------
def _end(store: Store, round_: Round, state: RoundState, detail: str = "") -> None:
    store.rounds.touch(round_.number)
    store.gathered.leave(round_)
    round_.state, round_.detail = state, detail
    goes_on = state == "passed" and round_.style == "double" and not round_.entered and round_.present > 0
    round_.until = 0 if goes_on else _kept_until(store, round_)
    store.gathered.enter(round_)
    store.events.append(
        GatheringEvent(
            state, round_.kind, round_.namespace, round_.name, round_.number, round_.present, round_.parties, detail,
            store.now.stamp,
        )
    )  # fmt: skip
    if goes_on:
        _open_way_out(store, round_)
    entered = store.rounds.records.get(round_.entered)
    if entered is not None:
        store.rounds.touch(entered.number)
        entered.until = _kept_until(store, entered)
        store.gathered.enter(entered)
    _drop_if_forgotten(store, round_)


def _kept_until(store: Store, round_: Round) -> int:
    return max(1, store.now.elapsed + round_.kept_ms)


def settle(store: Store, command: Settle) -> Applied:
    """Done value: the number of the round."""
    current = _current(store, (command.kind, command.namespace, command.name))
    if current is None:
        return Refused("not_found", f"nobody waits at {command.kind} {quoted(command.name)}", "name")
    by = f" by {command.principal}" if command.principal else ""
    state: RoundState = command.outcome if current.state == "open" else "cleared"
    _end(store, current, state, f"ended{by}: {command.why}" if command.why else f"ended{by or ' by a person'}")
    return Done([str(current.number)])


def mourn(store: Store, arrival: Arrival, why: str = "has died") -> None:
    """The life on which it hangs has ended, or it does not want to wait any more."""
    round_, current = store.rounds.records[arrival.round], _current(store, arrival.address)
    if round_.state == "open" and not round_.entered and round_.on_death == "shrink":
        _go_on_without(store, round_, arrival)
        return
    is_missed = round_.state == "open" and not round_.entered
    is_inside = current is not None and current.entered == round_.number
    _forget_arrival(store, arrival)
    if current is None or not (is_missed or is_inside):
        return
    if current.on_death == "break":
        _end(store, current, "broken", f"{arrival.party} {why}")
        return
    store.rounds.touch(current.number)
    current.lost += 1
    if current.is_complete:
        _end(store, current, "passed")


def _go_on_without(store: Store, round_: Round, arrival: Arrival) -> None:
    """Its record stays, so that it counts again if it comes back."""
    store.arrivals.touch(arrival.number)
    _unhang(store, arrival)
    arrival.life, arrival.is_lost = "", True
    _hang(store, arrival)
    store.rounds.touch(round_.number)
    round_.present -= 1
    round_.lost += 1


# --- forgetting -------------------------------------------------------------------------------------------------------
def pass_time_one(store: Store) -> bool:
    """As derived work: the end of somebody's patience, or one arrival of a round that has been told long enough."""
    ending = store.gathered.ending.head
    if not ending or ending[0][0] > store.now.elapsed:
        return False
    round_ = store.rounds.records[ending[0][1]]
    if round_.state == "open":
        _end(store, round_, "timed_out", f"{round_.present} of {round_.parties} were there in time")
        return True
    members = store.gathered.members.get(round_.number)
    if members is None:
        _drop(store, round_)
    else:
        _forget_arrival(store, store.arrivals.records[next(iter(members))])
    return True


def _forget_arrival(store: Store, arrival: Arrival) -> None:
    store.gathered.detach(arrival)
    store.arrivals.drop(arrival.number)
    _unhang(store, arrival)
    _drop_if_forgotten(store, store.rounds.records[arrival.round])


def _hang(store: Store, arrival: Arrival) -> None:
    store.lines.hang(arrival.life, arrival.number)
    store.gathered.hanging[arrival.life] += 1
    if arrival.life and not is_alive(store, arrival.life):  # it ended in this very entry, or before a snapshot
        store.lines.orphans.add(arrival.number)


def _unhang(store: Store, arrival: Arrival) -> None:
    store.lines.unhang(arrival.life, arrival.number)
    store.gathered.hanging[arrival.life] -= 1
    if not store.gathered.hanging[arrival.life]:
        del store.gathered.hanging[arrival.life]
    store.lines.orphans.discard(arrival.number)
    bury(store, arrival.life)


def _drop_if_forgotten(store: Store, round_: Round) -> None:
    """One that is over is kept for those who may ask again."""
    is_needed = round_.is_current or round_.number in store.gathered.members or round_.entered in store.rounds.records
    if not is_needed:
        _drop(store, round_)


def _drop(store: Store, round_: Round) -> None:
    store.gathered.leave(round_)
    store.rounds.drop(round_.number)


def _arrival_of(store: Store, address: Address, party: str) -> Arrival | None:
    number = store.gathered.parties.get((address, party))
    return None if number is None else store.arrivals.records[number]


def _current(store: Store, address: Address) -> Round | None:
    number = store.gathered.current.get(address)
    return None if number is None else store.rounds.records[number]


def expect(store: Store, command: Expect) -> Applied:
    current = _current(store, ("latch", command.namespace, command.name))
    if current is None:
        refusal = _no_room(store)
        if refusal is not None:
            return refusal
        current = _open(store, command)
    elif current.parties != command.parties:
        return _differs("parties", current.parties, command.parties, command.name)
    return told(current)


APPLY: dict[type, Callable[[Store, Any], Applied]] = {Arrive: arrive, Depart: depart, Expect: expect, Settle: settle}
