"""The rules for barriers and votes."""

from collections import Counter

from msgspec import Struct
from msgspec.structs import asdict, replace

from quorate.consensus.fsm.coordination import barriers, votes
from quorate.consensus.fsm.records import coordination
from quorate.consensus.protocol import commands as c
from quorate.consensus.protocol.events import BarrierEvent, Event
from quorate.netsim.rules.leases import can_acquire, has_ended
from quorate.netsim.rules.model import Model
from quorate.netsim.rules.rule import Contract, Effects, Rejections, Rule, add_rejections, contract
from quorate.scheduling.model.effects import StagedArrival
from quorate.scheduling.model.limits import MAX_BARRIER_TIMEOUT_MS
from quorate.scheduling.policy.votes import Tally, decide_vote, default_quorum

Address = tuple[str, str]


class Generation(Struct, eq=False):
    """One round of a barrier. A double barrier has a second one, in which its parties leave."""

    address: Address
    parties: int
    on_death: str
    style: str
    retention_ms: int
    until: int
    """The time of its timeout or, once it has ended, of its deletion. It is 0 while the parties are inside."""
    present: int = 0
    lost: int = 0
    state: str = "open"
    number: int = 0
    """0 until a reply has shown it."""
    entry: "Generation | None" = None
    exit: "Generation | None" = None


class Arrival(Struct):
    generation: Generation
    keys: list[str]
    lease: str
    is_lost: bool = False


class Barriers(Rule):
    """A barrier passes exactly when no party is missing, and a repeated request never counts twice."""

    guarantee = "E6"

    def __init__(self, model: Model) -> None:
        super().__init__(model)
        self._current: dict[Address, Generation] = {}
        self._arrivals: dict[tuple[Address, str], Arrival] = {}
        """The latest arrival of each party, oldest first."""
        self._expected: list[tuple[str, Address, int, int]] = []
        self._actual: list[tuple[str, Address, int, int]] = []
        self._sizes = 0, 0, 0
        self._has_offline_arrivals = False

    def _set(self, address: Address, party: str, arrival: Arrival | None) -> None:
        old = self._arrivals.get((address, party))
        if old is not None:
            self.model.lease_requests[old.lease] -= 1
            if arrival is None or arrival.generation is not old.generation:
                del self._arrivals[address, party]
        if arrival is not None:
            self.model.lease_requests[arrival.lease] += 1
            self._arrivals[address, party] = arrival

    def _count(self, generation: Generation, present: int, lost: int) -> None:
        generation.present += present
        generation.lost += lost
        if generation.present + generation.lost >= generation.parties:
            self._end(generation, "passed")

    def _end(self, generation: Generation, state: str) -> None:
        address, now = generation.address, self.model.elapsed
        self._expected.append((state, address, generation.present, generation.parties))
        if state == "passed" and generation.style == "double" and generation.present and not generation.entry:
            leaving = replace(generation, parties=generation.present, present=0, lost=0, number=0, entry=generation)
            leaving.until, generation.until = now + MAX_BARRIER_TIMEOUT_MS, 0
            self._current[address] = generation.exit = leaving
        else:
            generation.until = (generation.entry or generation).until = max(1, now + generation.retention_ms)
            if state != "passed" or generation.style != "once":
                del self._current[address]
        generation.state = state

    def _check_reply(self, done: c.Done, generation: Generation) -> None:
        generation.number = generation.number or int(done.value[0])
        expected = [str(generation.number), generation.state]
        self.require(done.value == expected, "barrier {} must reply with {}", generation.address, expected)

    def _reject(self, command: c.Arrive, preceding: int = 0) -> Rejections:
        tables, current = self.model.store.barriers, self._current.get((command.namespace, command.name))
        held = self.model.lease_requests[command.lease] if "." in command.lease else -1
        settings = command.parties, command.on_death, command.style
        return {
            "too_many_held": held >= coordination.MAX_PER_ATTEMPT,
            "too_many_arrivals": len(self._arrivals) + preceding >= barriers.MAX_ARRIVALS,
            "too_many_barriers": not current
            and len(tables.generations.records) + 2 * preceding >= barriers.MAX_GENERATIONS,
            "occupied": bool(current and current.entry),
            "settings_mismatch": bool(current and (current.parties, current.on_death, current.style) != settings),
        }

    @contract(c.Arrive)
    def arrive(self, command: c.Arrive) -> Contract:
        known = self._arrivals.get(((command.namespace, command.name), command.party))
        rejections: Rejections = {
            "no_session.client": bool(command.lease) and not can_acquire(self.model, command.lease)
        }
        if known and command.key in known.keys and not (known.is_lost and known.generation.state == "open"):
            done = yield rejections | {"arrival_superseded": command.key != known.keys[-1]}
            self._check_reply(done, known.generation)
        else:
            done = yield rejections | self._reject(command)
            self._check_reply(done, self._arrive(command))

    def _arrive(self, command: c.Arrive) -> Generation:
        address, until = (command.namespace, command.name), self.model.elapsed + command.timeout_ms
        new = Generation(address, command.parties, command.on_death, command.style, command.retention_ms, until)
        current = self._current.setdefault(address, new)
        if current.state == "open":
            self._join(current, command, command.lease)
        return current

    def _join(self, generation: Generation, command: c.Arrive | c.Depart, lease: str) -> None:
        known = self._arrivals.get((generation.address, command.party))
        keys = [*(known.keys if known else ()), command.key][-barriers.MAX_RECENT_KEYS :]
        generation.until = min(generation.until, self.model.elapsed + command.timeout_ms)
        self._set(generation.address, command.party, Arrival(generation, keys, lease))
        if known is None or known.generation is not generation:
            self._count(generation, 1, 0)
        elif known.is_lost:
            self._count(generation, 1, -1)

    @contract(Effects)
    def arrive_with_result(self, effects: Effects) -> Contract:
        number = "" if effects.append_number is None else f"/{effects.append_number}"
        key = f"{effects.task.id}.{effects.task.fence}{number}"
        arrivals = [c.Arrive(**asdict(op), key=key, lease="") for op in effects.ops if isinstance(op, StagedArrival)]
        rejections: Rejections = {"arrived_twice": len({(op.namespace, op.name) for op in arrivals}) < len(arrivals)}
        for preceding, arrival in enumerate(arrivals):
            add_rejections(rejections, self._reject(arrival, preceding))
        yield rejections
        for arrival in arrivals:
            self._arrive(arrival)

    @contract(c.Depart)
    def depart(self, command: c.Depart) -> Contract:
        address = command.namespace, command.name
        known = self._arrivals.get((address, command.party))
        if known and command.key in known.keys:
            self._check_reply((yield {"arrival_superseded": command.key != known.keys[-1]}), known.generation)
            return
        generation = known and not known.is_lost and (known.generation.exit or known.generation)
        done = yield {"not_inside": not generation or not (generation.entry or generation.state == "open")}
        assert known is not None
        assert generation
        if generation.entry is None:
            self._remove(address, command.party)
        elif generation.state == "open" and known.generation is not generation:
            self._join(generation, command, known.lease)
        self._check_reply(done, generation)

    def _remove(self, address: Address, party: str) -> None:
        """Remove a party that has withdrawn or whose lease has ended. The others may be waiting for it."""
        arrival, current = self._arrivals[address, party], self._current.get(address)
        is_waiting = arrival.generation.state == "open" and not arrival.generation.entry
        can_rejoin = is_waiting and arrival.generation.on_death == "shrink"
        self._set(address, party, replace(arrival, lease="", is_lost=True) if can_rejoin else None)
        if current and (is_waiting or current.entry is arrival.generation):
            if current.on_death == "break":
                self._end(current, "broken")
            else:
                self._count(current, -is_waiting, 1)

    @contract(c.ResolveBarrier)
    def resolve(self, command: c.ResolveBarrier) -> Contract:
        current = self._current.get((command.namespace, command.name))
        yield {"not_found.barrier": current is None}
        assert current is not None
        self._end(current, command.outcome if current.state == "open" else "cleared")

    @contract(c.Reconcile)
    def note_offline_arrivals(self, command: c.Reconcile) -> Contract:
        yield {}
        self._has_offline_arrivals |= any(isinstance(op, StagedArrival) for each in command.results for op in each.ops)

    def on_event(self, event: Event) -> None:
        if isinstance(event, BarrierEvent) and event.primitive == "barrier":
            self._actual.append((event.kind, (event.namespace, event.name), event.present, event.parties))

    def after_step(self) -> None:
        tables = self.model.store.barriers
        sizes = len(tables.arrivals.records), len(tables.generations.records), tables.index.count_by_lease.get("", 0)
        if self._has_offline_arrivals and self.model.is_reconciling:
            self._adopt()
        elif sizes != self._sizes or self._actual or self._expected:
            self._follow_housekeeping()
            is_right = sorted(self._actual) == sorted(self._expected)
            self.require(is_right, "the barriers have ended as {} instead of {}", self._actual, self._expected)
        self._sizes, self._actual, self._expected = sizes, [], []

    def _find_record(self, address: Address, party: str) -> coordination.BarrierArrival | None:
        tables = self.model.store.barriers
        return tables.arrivals.records.get(tables.index.parties.get((("barrier", *address), party), 0))

    def _is_due(self, generation: Generation) -> bool:
        return 0 < generation.until <= self.model.elapsed

    def _follow_housekeeping(self) -> None:
        """Repeat those due steps that the state machine has taken. Most of them have no event."""
        for key, arrival in list(self._arrivals.items()):
            record = self._find_record(*key)
            if arrival.lease and has_ended(self.model, arrival.lease) and not (record and record.lease):
                self._remove(*key)
        for address, current in list(self._current.items()):
            record_now = self.model.machine.coordination.current_generation(*address)
            if self._is_due(current) and record_now is None and current.state == "open":
                self._end(current, "timed_out")
            elif self._is_due(current) and record_now is None:
                del self._current[address]
        for key, arrival in list(self._arrivals.items()):
            if self._find_record(*key) is None:
                is_old = arrival.generation.state != "open" and self._is_due(arrival.generation)
                self.require(is_old, "the arrival {} was deleted early", key)
                self._set(*key, None)

    def _adopt(self) -> None:
        tables = self.model.store.barriers
        names = "parties", "on_death", "style", "retention_ms", "until", "present", "lost", "state", "number"
        copies = {
            number: Generation((record.namespace, record.name), *[getattr(record, name) for name in names])
            for number, record in tables.generations.records.items()
        }
        self._current = {}
        for number, record in tables.generations.records.items():
            copy = copies[number]
            copy.entry = copies.get(record.entry_generation, replace(copy)) if record.entry_generation else None
            copy.exit = copies.get(record.exit_generation)
            self._current |= {copy.address: copy} if record.is_current else {}
        for key in list(self._arrivals):
            self._set(*key, None)
        for _, each in sorted(tables.arrivals.records.items()):
            arrival = Arrival(copies[each.generation], each.keys, each.lease, each.is_lost)
            self._set((each.namespace, each.name), each.party, arrival)

    def when_settled(self) -> None:
        model = self.model
        if not self.is_turn(len(self._arrivals)):
            return
        for key, arrival in self._arrivals.items():
            record = self._find_record(*key)
            is_same = record and Arrival(arrival.generation, record.keys, record.lease, record.is_lost) == arrival
            is_due = self._is_due(arrival.generation) or (arrival.lease and has_ended(model, arrival.lease))
            self.require(is_same and not is_due, "the arrival {} is out of date", key)
        self.require(len(model.store.barriers.arrivals.records) == len(self._arrivals), "an old arrival remains")
        for address, current in self._current.items():
            shown = model.machine.coordination.current_generation(*address)
            expected = current.state, current.present, current.lost, current.until
            is_right = shown and (shown.state, shown.present, shown.lost, shown.until) == expected
            self.require(
                is_right and not self._is_due(current), "barrier {} must be {}, and not overdue", address, expected
            )


class Vote(Struct):
    settings: c.OpenVote
    until: int
    cast: dict[str, str] = {}
    state: str = "open"


class Votes(Rule):
    """Each voter counts once, and a vote is decided once, as soon as its result is certain."""

    guarantee = "E6"

    def __init__(self, model: Model) -> None:
        super().__init__(model)
        self._votes: dict[Address, Vote] = {}
        self._expected: list[tuple[str, Address, int]] = []

    def _find(self, address: Address) -> Vote | None:
        """Return a vote, unless housekeeping has deleted it after its retention."""
        vote = self._votes.get(address)
        is_old = vote and vote.state != "open" and vote.until <= self.model.elapsed
        if is_old and self.model.machine.coordination.vote(*address) is None:
            del self._votes[address]
        return self._votes.get(address)

    def _tally(self, vote: Vote) -> Tally:
        weights = Counter[str]()
        for voter in vote.settings.voters:
            weights[vote.cast.get(voter.name, "")] += voter.weight if vote.settings.rule == "weighted" else 1
        may_veto = any(voter.may_veto and voter.name not in vote.cast for voter in vote.settings.voters)
        return Tally(weights["yes"], weights["no"], weights["abstain"], weights.total(), may_veto)

    def _decide(self, vote: Vote, *, is_over: bool) -> None:
        settings = vote.settings
        is_vetoed = any(voter.may_veto and vote.cast.get(voter.name) == "no" for voter in settings.voters)
        state = (
            "rejected" if is_vetoed else decide_vote(settings.rule, settings.quorum, self._tally(vote), is_over=is_over)
        )
        if state and vote.state == "open":
            vote.state, vote.until = state, self.model.elapsed + settings.retention_ms
            self._expected.append((state, (settings.namespace, settings.name), len(vote.cast)))

    @contract(c.OpenVote)
    def open(self, command: c.OpenVote) -> Contract:
        store, known = self.model.store, self._find((command.namespace, command.name))
        vote = Vote(command, self.model.elapsed + command.timeout_ms)
        total, names = self._tally(vote).total, [voter.name for voter in command.voters]
        vote.settings = replace(command, quorum=command.quorum or default_quorum(command.rule, total))
        if known is not None:
            fields = "value", "voters", "rule", "quorum"
            done = yield {
                "exists": any(getattr(known.settings, name) != getattr(vote.settings, name) for name in fields)
            }
        else:
            done = yield {
                "malformed.duplicate_voters": len(set(names)) < len(names),
                "malformed.quorum": command.quorum > total,
                "too_many_votes": len(store.barriers.votes.records) >= votes.MAX_VOTES,
                "too_many_bytes": store.live_bytes + len(command.value) + len("".join(names)) > store.bounds.live_bytes,
            }
        vote = self._votes.setdefault((command.namespace, command.name), vote)
        self.require(done.value[1] == vote.state, "vote {} must be {}", command.name, vote.state)

    @contract(c.CastVote, c.CloseVote)
    def cast_or_close(self, command: c.CastVote | c.CloseVote) -> Contract:
        vote = self._find((command.namespace, command.name))
        if vote is None or isinstance(command, c.CloseVote):
            done = yield {"not_found.vote": vote is None}
        else:
            done = yield {
                "unknown_voter": all(voter.name != command.voter for voter in vote.settings.voters),
                "already_voted": vote.cast.get(command.voter, command.choice) != command.choice,
                "decided.vote": vote.state != "open" and command.voter not in vote.cast,
            }
            vote.cast[command.voter] = command.choice
        assert vote is not None
        self._decide(vote, is_over=isinstance(command, c.CloseVote))
        self.require(done.value[1] == vote.state, "vote {} must be {}", command.name, vote.state)

    def on_event(self, event: Event) -> None:
        if isinstance(event, BarrierEvent) and event.primitive == "vote":
            vote = self._votes[event.namespace, event.name]
            if not self._expected and vote.until <= self.model.elapsed:
                self._decide(vote, is_over=True)
            actual = event.kind, (event.namespace, event.name), event.present
            self.require(self._expected == [actual], "vote {} was {} without a cause", event.name, event.kind)
            self._expected = []

    def after_step(self) -> None:
        self.require(not self._expected, "the decision {} of a vote is missing", self._expected)

    def when_settled(self) -> None:
        for address in list(self._votes) if self.is_turn(len(self._votes)) else ():
            vote = self._find(address)
            self.require(vote is None or vote.until > self.model.elapsed, "vote {} is overdue", address)
