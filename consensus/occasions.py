"""The occasions of recurring tasks: reckoned by the leader, decided by the state.

Laws:
- Only a leader looks at its wall clock and its table of zones, and what it finds goes as data into a `Fire`. So peers
  with different tables have equal states, and an occasion is decided once whatever leaders do.
- Nothing is reckoned by a clock that may not stamp: a proposal outlives the leadership in which it was made.
- One proposal for a schedule at a time, and at most `AT_ONCE` in all: what is due meanwhile waits its turn.
- What cannot be reckoned (a zone this peer does not know) is said in the schedule, which then stands still until some
  leader can.
"""

from functools import lru_cache
from typing import Protocol

from quorate.consensus.commands import Fire, Outcome, Refused
from quorate.consensus.head_starts import HeadStarts
from quorate.consensus.leading import Leading
from quorate.consensus.machine import Machine
from quorate.consensus.machine.schedule_records import Address, Schedule
from quorate.consensus.ports import Ports
from quorate.consensus.proposer import Proposer
from quorate.consensus.raft import Raft
from quorate.scheduling.calendar import Rule, jitter_ms, parse_rule
from quorate.scheduling.calendar import next_ms as following_ms
from quorate.scheduling.recurrence import decide
from quorate.scheduling.task import TaskId

AT_ONCE = 100
ANSWER_S = 10.0
REST_S = 1.0
"""Before an occasion that was refused (its namespace is closed, a limit is reached) is proposed again. Those of other
schedules do not wait for it ..."""
LONGEST_REST_S = 60.0
"""... because it rests twice as long each time, up to this."""
REVIVE_S = 10.0
"""Between two looks at what stands still because no leader so far could reckon on (it did not know the zone, say)."""
LOOK_S = 0.25
"""Between two looks at what is due while some of it rests, or the leader cannot tell the time."""

_parsed = lru_cache(maxsize=1_000)(parse_rule)


class UnknownZone(ValueError):
    """This peer's table has no such zone."""


class Surroundings(Protocol):
    """What occasions need of their peer."""

    machine: Machine
    ports: Ports
    proposer: Proposer
    raft: Raft
    leading: Leading
    head_starts: HeadStarts

    def new_id(self) -> TaskId: ...


class Occasions:
    def __init__(self, peer: Surroundings) -> None:
        self._peer = peer
        self._asked: set[Address] = set()
        """Proposed and not yet answered."""
        self._resting: dict[Address, tuple[float, float]] = {}
        """Refused when last proposed: until when it is left alone, and for how long that is."""
        self._look_at = 0.0
        self._revive_at = 0.0
        self._now = 0.0

    def step(self, now: float) -> None:
        self._now = now
        if now >= self._revive_at and self._peer.raft.leading:
            self._revive_at = now + REVIVE_S
            self._revive(now)
        due_ms = self._peer.machine.recurring.next_ms()
        if due_ms is None or not self._peer.raft.leading or now < self._look_at:
            return
        if due_ms > self._peer.leading.wall_ms() or len(self._asked) >= AT_ONCE:
            return
        if not self._peer.leading.vouches_for_clock():
            self._look_at = now + LOOK_S
            return
        wall_ms = self._peer.leading.wall_ms()  # as just compared with the others
        due = []
        for schedule in self._peer.machine.recurring.due(wall_ms):
            if schedule.address not in self._asked and self._rests_until(schedule.address) <= now:
                due.append(schedule)
            if len(due) + len(self._asked) >= AT_ONCE:
                break
        if self._resting:
            self._look_at = now + LOOK_S
            records = self._peer.machine.recurring.records
            self._resting = {address: rest for address, rest in self._resting.items() if address in records}
        for schedule in due:
            self._propose(schedule, wall_ms, now)

    def wake_at(self) -> float:
        """When the next occasion comes. What is proposed already steps us when it is answered."""
        due_ms = self._peer.machine.recurring.next_ms()
        if not self._peer.raft.leading:
            return float("inf")
        return min(self._revive_at, self._next_at(due_ms))

    def _next_at(self, due_ms: int | None) -> float:
        if due_ms is None:
            return float("inf")
        wait_ms = due_ms - self._peer.leading.wall_ms()
        if wait_ms <= 0 and self._asked:
            return float("inf")
        return max(self._now + max(0, wait_ms) / 1000, self._look_at)

    def _rests_until(self, address: Address) -> float:
        rest = self._resting.get(address)
        return 0.0 if rest is None else rest[0]

    def _rest(self, address: Address) -> None:
        _, last_s = self._resting.get(address, (0.0, REST_S / 2))
        rest_s = min(2 * last_s, LONGEST_REST_S)
        self._resting[address] = (self._now + rest_s, rest_s)
        self._look_at = self._now + LOOK_S

    def _propose(self, schedule: Schedule, wall_ms: int, now: float) -> None:
        address = schedule.address
        self._asked.add(address)

        def answered(outcome: Outcome, _index: int) -> None:
            self._asked.discard(address)
            if isinstance(outcome, Refused) and outcome.reason != "decided":
                self._rest(address)
            else:
                self._resting.pop(address, None)

        self._peer.proposer.offer(self._reckon(schedule, wall_ms), now + ANSWER_S, answered)

    def _revive(self, now: float) -> None:
        """What nobody could reckon on goes on from its last occasion, if this peer can; what was missed meanwhile is
        caught up like after any other outage."""
        for schedule in self._peer.machine.recurring.stuck():
            next_ms = self._next_after_last(schedule)
            if next_ms is None or schedule.address in self._asked or len(self._asked) >= AT_ONCE:
                continue
            address = schedule.address
            self._asked.add(address)

            def answered(_outcome: Outcome, _index: int, address: Address = address) -> None:
                self._asked.discard(address)

            revival = Fire(*address, schedule.generation, 0, 0, next_ms, self._peer.new_id())
            self._peer.proposer.offer(revival, now + ANSWER_S, answered)

    def _next_after_last(self, schedule: Schedule) -> int | None:
        zone = self._peer.ports.zones(schedule.asked.zone)
        try:
            return None if zone is None else following_ms(_parsed(schedule.asked.rule), zone, schedule.last_ms)
        except ValueError:
            return None

    def _reckon(self, schedule: Schedule, wall_ms: int) -> Fire:
        asked, (namespace, name) = schedule.asked, schedule.address
        try:
            rule: Rule = _parsed(asked.rule)
            zone = self._peer.ports.zones(asked.zone)
            if zone is None:
                raise UnknownZone(f"peer {self._peer.proposer.me} knows no time zone {asked.zone!r}")
            decision = decide(asked, rule, zone, schedule.next_ms, wall_ms)
        except ValueError as error:
            due_ms, problem = schedule.next_ms, f"what follows cannot be reckoned: {error}"[:500]
            return Fire(namespace, name, schedule.generation, due_ms, due_ms, 0, self._peer.new_id(), problem=problem)
        late_ms = jitter_ms(schedule.full_name, decision.fires_ms, asked.jitter_ms)
        task = self._peer.new_id()
        return Fire(
            namespace,
            name,
            schedule.generation,
            schedule.next_ms,
            decision.fires_ms,
            decision.next_ms,
            task,
            not_before_ms=decision.fires_ms + late_ms if late_ms else 0,
            missed=decision.missed,
            head_start_ms=self._peer.head_starts.of_occasion(schedule, task, self._peer.machine, wall_ms),
        )
