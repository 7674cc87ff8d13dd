"""Fire cron schedules: the leader computes due occurrences and proposes a `FireSchedule` command for each.

Invariants:

- Only the leader reads its wall clock and time zone database, and the command carries the result. Replicas stay equal
  even if their databases differ, and each occurrence is processed once.
- A leader fires no schedules while it is handing over leadership because its wall clock is skewed. Its pending
  proposals would be resent to the next leader, which would commit times computed from the wrong clock.
- There is at most one proposal in flight per schedule, and at most `MAX_IN_FLIGHT` in total.
- If the next occurrence cannot be computed, the schedule records the problem and stalls until a leader can compute it.
- The declarations of a release expire only after this leader has seen it without workers for `DECLARATION_GRACE_S`.
"""

from collections.abc import Callable
from functools import lru_cache, partial
from math import inf

from quorate.consensus.execution.plugins import TaskAnnotator
from quorate.consensus.fsm.records.schedules import ScheduleKey, ScheduleRecord
from quorate.consensus.leader.leader import Leader
from quorate.consensus.protocol.commands import Done, ExpireDeclarations, FireSchedule, Outcome, Refused
from quorate.consensus.replica.proposer import ignore
from quorate.consensus.replica.replica import Replica
from quorate.scheduling.cron.calendar import ScheduleRule, first_occurrences, jitter_ms, parse_rule
from quorate.scheduling.cron.calendar import next_ms as next_occurrence_ms
from quorate.scheduling.cron.schedule import decide

MAX_IN_FLIGHT = 100
PROPOSAL_TIMEOUT_S = 10.0
INITIAL_BACKOFF_S = 1.0
"""The delay before retrying a rejected occurrence, for example after a quota error. Other schedules are unaffected."""
MAX_BACKOFF_S = 60.0
"""The upper bound of the backoff, which doubles after each rejection."""
STALLED_RETRY_S = 10.0
"""The interval for retrying stalled schedules, such as those with an unknown time zone."""
DECLARATION_GRACE_S = 5.0
"""How long a release stays in effect without workers, so that those that stop or rejoin together change nothing."""
DECLARATION_POLL_S = 1.0
MAX_LISTED_MISSED = 100
POLL_S = 0.25
"""The polling interval while a schedule is backing off or the leader cannot rely on its wall clock."""

_parse_cached = lru_cache(maxsize=1_000)(parse_rule)


class CronScheduler:
    """Proposes the due occurrences of schedules while this peer is the leader."""

    def __init__(self, replica: Replica, leader: Leader, annotator: TaskAnnotator) -> None:
        self._replica = replica
        self._leader = leader
        self._annotator = annotator
        self._in_flight: set[ScheduleKey] = set()
        """The schedules that have an unanswered proposal."""
        self._backoffs: dict[ScheduleKey, tuple[float, float]] = {}
        """For each schedule whose last proposal was rejected, the time of the next retry and the current delay."""
        self._departed_since: dict[tuple[int, int], float] = {}
        """When this leader first saw each release without peers, by Raft term and number of the release."""
        self._check_releases_at = 0.0
        self._poll_at = 0.0
        self._retry_stalled_at = 0.0
        self._now = 0.0
        self.on_missed: Callable[[str, list[int], int], None] = lambda _name, _listed, _count: None
        """Called with a schedule's name, the first of the occurrences that this leader dropped, and their number."""

    def step(self, now: float) -> None:
        self._now = now
        schedules = self._replica.machine.schedules
        if not self._replica.raft.leading:
            return
        if now >= self._retry_stalled_at:
            self._retry_stalled_at = now + STALLED_RETRY_S
            self._compute_next(schedules.stalled(), now)
        self._expire_declarations(now)
        if schedules.uncomputed and now >= self._poll_at:
            self._compute_next([schedules.records[address] for address in sorted(schedules.uncomputed)], now)
        due_ms = self._replica.machine.schedules.next_ms()
        if due_ms is None or now < self._poll_at:
            return
        if due_ms > self._leader.scheduling_ms() or len(self._in_flight) >= MAX_IN_FLIGHT:
            return
        if not self._leader.is_clock_trusted():
            self._poll_at = now + POLL_S
            return
        now_ms = self._leader.scheduling_ms()  # The clock check may have changed the skew correction.
        due = []
        for schedule in schedules.due(now_ms):
            if schedule.address not in self._in_flight and self._backoffs.get(schedule.address, (0.0,))[0] <= now:
                due.append(schedule)
            if len(due) + len(self._in_flight) >= MAX_IN_FLIGHT:
                break
        if self._backoffs:
            self._poll_at = now + POLL_S
            self._backoffs = {key: backoff for key, backoff in self._backoffs.items() if key in schedules.records}
        for schedule in due:
            self._propose(schedule, now_ms, now)

    def wake_at(self) -> float:
        """Return when the next schedule is due.

        Schedules with a pending proposal need no timer, because the reply to the proposal wakes the scheduler.
        """
        due_ms = self._replica.machine.schedules.next_ms()
        if not self._replica.raft.leading:
            return inf
        if self._replica.machine.schedules.uncomputed and not self._in_flight:
            return max(self._now, self._poll_at)
        wait_ms = inf if due_ms is None else due_ms - self._leader.scheduling_ms()
        if wait_ms <= 0 and self._in_flight:
            return self._retry_stalled_at
        return min(self._retry_stalled_at, max(self._now + max(0, wait_ms) / 1000, self._poll_at))

    def _back_off(self, address: ScheduleKey) -> None:
        _, last_s = self._backoffs.get(address, (0.0, INITIAL_BACKOFF_S / 2))
        backoff_s = min(2 * last_s, MAX_BACKOFF_S)
        self._backoffs[address] = (self._now + backoff_s, backoff_s)
        self._poll_at = self._now + POLL_S

    def _propose(self, schedule: ScheduleRecord, now_ms: int, now: float) -> None:
        address = schedule.address
        name = schedule.full_name
        spec = schedule.spec
        command = self._build_command(schedule, now_ms)
        self._in_flight.add(address)

        def on_outcome(outcome: Outcome, _index: int) -> None:
            self._in_flight.discard(address)
            if command.missed and isinstance(outcome, Done) and (zone := self._replica.ports.zones(spec.zone)):
                count = min(command.missed, MAX_LISTED_MISSED)
                listed = first_occurrences(_parse_cached(spec.rule), zone, command.due_ms - 1, count)
                self.on_missed(name, listed, command.missed)
            if isinstance(outcome, Refused) and outcome.reason != "decided":
                self._back_off(address)
            else:
                self._backoffs.pop(address, None)

        self._replica.propose(command, now + PROPOSAL_TIMEOUT_S, on_outcome)

    def _compute_next(self, schedules: list[ScheduleRecord], now: float) -> None:
        """Propose the next occurrence of schedules that have none, starting from their last occurrence.

        Missed occurrences are caught up as after any outage.
        """
        for schedule in schedules:
            address = schedule.address
            if address in self._in_flight or len(self._in_flight) >= MAX_IN_FLIGHT:
                continue
            next_ms = self._next_after_last(schedule)
            if next_ms is None and address not in self._replica.machine.schedules.uncomputed:
                continue
            self._in_flight.add(address)

            def on_outcome(outcome: Outcome, _index: int, address: ScheduleKey = address) -> None:
                self._in_flight.discard(address)
                if not isinstance(outcome, Done):
                    self._poll_at = self._now + POLL_S

            spec = schedule.spec
            me = self._replica.proposer.me
            problem = "" if next_ms else f"peer {me} cannot evaluate {spec.rule!r} in the time zone {spec.zone!r}"[:500]
            task = self._replica.new_id()
            command = FireSchedule(*address, schedule.generation, 0, 0, next_ms or 0, task, problem=problem)
            self._replica.propose(command, now + PROPOSAL_TIMEOUT_S, on_outcome)

    def _next_after_last(self, schedule: ScheduleRecord) -> int | None:
        zone = self._replica.ports.zones(schedule.spec.zone)
        after_ms = min(schedule.starts_ms, self._leader.scheduling_ms())
        try:
            return None if zone is None else next_occurrence_ms(_parse_cached(schedule.spec.rule), zone, after_ms)
        except ValueError:
            return None

    def _expire_declarations(self, now: float) -> None:
        """Let older releases take over once the workers of a newer one have stayed away."""
        if now < self._check_releases_at:  # This needs no timer, because the peers' keepalives wake the leader.
            return
        self._check_releases_at = now + DECLARATION_POLL_S
        departed = [(self._replica.raft.term, each.number) for each in self._replica.machine.list_departed_releases()]
        self._departed_since = {key: self._departed_since.get(key, now) for key in departed}
        if departed and now - max(self._departed_since.values()) >= DECLARATION_GRACE_S:
            self._departed_since = {}
            self._replica.propose(ExpireDeclarations(), now + PROPOSAL_TIMEOUT_S, ignore)

    def _build_command(self, schedule: ScheduleRecord, now_ms: int) -> FireSchedule:
        spec = schedule.spec
        task = self._replica.new_id()
        fire = partial(FireSchedule, *schedule.address, schedule.generation, schedule.next_ms, task=task)
        try:
            rule: ScheduleRule = _parse_cached(spec.rule)
            zone = self._replica.ports.zones(spec.zone)
            if zone is None:
                raise ValueError(f"time zone {spec.zone!r} is unknown on peer {self._replica.proposer.me}")
            decision = decide(spec, rule, zone, schedule.next_ms, now_ms)
        except ValueError as error:
            return fire(schedule.next_ms, 0, problem=f"cannot compute the next occurrence: {error}"[:500])
        delay_ms = jitter_ms(schedule.full_name, decision.fires_ms, spec.jitter_ms)
        return fire(
            decision.fires_ms,
            decision.next_ms,
            not_before_ms=decision.fires_ms + delay_ms if delay_ms else 0,
            missed=decision.missed,
            priority_offset_ms=self._annotator.offset_for_occurrence(schedule, task, now_ms),
        )
