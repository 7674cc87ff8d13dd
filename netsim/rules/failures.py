"""The rules for the cluster's reactions to failures: circuit breakers, rollouts and the reports on lost peers.

The rules for breakers and rollouts keep no model. They compare the records before and after a command.
"""

from collections import Counter
from copy import deepcopy

from quorate.consensus.fsm.records.resources import Breaker, RolloutRecord, VariantStats
from quorate.consensus.fsm.resources import breakers, rollouts
from quorate.consensus.protocol import commands as c
from quorate.consensus.protocol.commands.entry import Expiry
from quorate.consensus.protocol.events import Event, PeerFailureEvent, TaskEvent
from quorate.consensus.protocol.members import is_temporary
from quorate.netsim.rules.model import HELD, READY, SCHEDULED, Model, TaskModel
from quorate.netsim.rules.rule import Contract, Rule, contract
from quorate.scheduling.model.breaker import BreakerRule, WindowBucket, WindowTotals, should_trip, window_totals
from quorate.scheduling.model.journal import AcceptCancel
from quorate.scheduling.model.rollout import FIRST_VERSION, in_scope, select_variant
from quorate.scheduling.model.runtime import EMPTY_RUNTIME, Variants
from quorate.scheduling.model.task import TERMINAL_STATES
from quorate.scheduling.model.types import TaskId

UNCOUNTED = WindowTotals(0, 0)


def _count_outcome(task: TaskModel, command: c.Finish, done: c.Done) -> WindowTotals:
    """Return how an attempt counts. `AttemptOutcomes` has already predicted its event."""
    op = next(op for op in command.ops if isinstance(op, c.OutcomeOp))
    if isinstance(op, c.SetResult) and not done.value:
        return WindowTotals(1, 0)
    is_exempt = isinstance(op, c.SetError) and op.plan is not None and not op.plan.counts
    is_cancelled = isinstance(op, AcceptCancel) and not task.is_failing
    return WindowTotals(0, "failures" in task.expected[-1].fields and not (is_exempt or is_cancelled))


def _add(model: Model, slots: list[WindowBucket], rule: BreakerRule, outcome: WindowTotals = UNCOUNTED) -> WindowTotals:
    totals = window_totals(slots, rule, model.elapsed)
    return WindowTotals(totals.succeeded + outcome.succeeded, totals.failed + outcome.failed)


class Breakers(Rule):
    """A breaker opens at its thresholds, and then admits nothing but its probes, which alone decide its next state."""

    guarantee = "F15"

    def _find_rule(self, kind: str, name: str) -> BreakerRule | None:
        limits, declared = self.model.store.bounds, self.model.store.declaration_of(name)
        return limits.peer_breaker if kind == "peer" else (declared and declared.breaker) or limits.handler_breaker

    @contract(c.Claim)
    def admit(self, command: c.Claim) -> Contract:
        model = self.model
        if not model.store.breaker_index.tripped:
            return
        tripped = deepcopy({key: each for key, each in model.machine.breakers.items() if each.state != "closed"})
        done = yield {}
        yield None  # A claim can move a task to its failure handler before it starts the task.
        for task, fence in [(task, fence) for (task, _), fence in zip(command.tasks, done.value, strict=True) if fence]:
            for key in tripped.keys() & {("handler", model.live[task].current_handler), ("peer", command.peer)}:
                old = tripped[key]
                old.probe_fences.append(int(fence))
                has_room = old.state == "half_open" and len(old.probe_fences) + old.probes_passed <= old.rule.probes
                self.require(has_room, "task {} has started although the breaker {} is {}", task, key, old.state)
        self.require(all(model.machine.breakers[key] == old for key, old in tripped.items()), "a probe is not counted")

    @contract(c.Finish)
    def count(self, command: c.Finish) -> Contract:
        records, task = self.model.machine.breakers, self.model.find_attempt(command.task, command.fence)
        keys = [("handler", task.current_handler), ("peer", task.peer)] if task else []
        rules = {key: rule for key in keys if (rule := self._find_rule(*key))}
        if task is None or not rules:
            return
        before = {key: deepcopy(records[key]) for key in (*rules, breakers.ALL_PEERS) if key in records}
        outcome = _count_outcome(task, command, (yield {}))
        for key, rule in rules.items() if outcome != UNCOUNTED else ():
            # Counting begins with a failure. For a peer, that may be one on any peer.
            is_counted = outcome.failed or key in before or (key[0] == "peer" and breakers.ALL_PEERS in before)
            fresh = Breaker(key[0], key[1], rule)  # type: ignore[arg-type]
            old = before[key] if key in before and before[key].rule == rule else fresh
            self._check_change(old, records.get(key, fresh), command.fence, outcome if is_counted else UNCOUNTED)

    def _check_change(self, old: Breaker, new: Breaker, fence: int, outcome: WindowTotals) -> None:
        model, rule, state = self.model, old.rule, old.state
        totals = _add(model, old.slots, rule, outcome)
        if fence in old.probe_fences:
            state = "open" if outcome.failed else "closed" if old.probes_passed + 1 >= rule.probes else "half_open"
        elif state == "closed" and outcome.failed and should_trip(rule, totals) and self._is_to_blame(old):
            state = "open"
        elif state == "closed":
            is_kept = not outcome.failed or new.due == model.elapsed + rule.window_ms
            self.require(
                _add(model, new.slots, rule) == totals and is_kept, "breaker {} must count {}", old.key, totals
            )
        self.require(new.state == state, "the breaker {} is {} instead of {}", old.key, new.state, state)
        due = old.due if old.state == "open" else model.elapsed + rule.open_ms
        self.require(state != "open" or new.due == due, "the breaker {} is open for the wrong time", old.key)

    def _is_to_blame(self, breaker: Breaker) -> bool:
        """A peer is to blame for its failures only while the other peers succeed."""
        model, rule, totals = self.model, breaker.rule, UNCOUNTED
        for peer in model.sessions.keys() - {breaker.name}:
            if other := model.machine.breakers.get(("peer", peer)):
                totals = _add(model, other.slots, other.rule, totals)
        is_rate_low = totals.failed * 100 * breakers.HEALTHY_RATE_DIVISOR < rule.percent * sum(totals)
        return breaker.kind == "handler" or (totals.succeeded >= rule.failures and is_rate_low)

    @contract(c.ResetBreaker)
    def reset(self, command: c.ResetBreaker) -> Contract:
        key, records = (command.kind, command.name), self.model.machine.breakers
        yield {"not_found.breaker": key not in records and self._find_rule(*key) is None}
        self.require(key not in records, "the breaker {} was not reset", key)

    def when_settled(self) -> None:
        model = self.model
        for key, breaker in model.machine.breakers.items():
            self.require(breaker.state == "half_open" or breaker.due > model.elapsed, "the breaker {} is overdue", key)
            for fence in breaker.probe_fences:
                is_running = any(attempt.fence == fence for attempt in model.running.values())
                self.require(is_running, "the breaker {} waits for a probe that has ended", key)


class Rollouts(Rule):
    """An attempt runs the variant that its rollout selects, a workflow keeps its own, and a bad one is withdrawn."""

    guarantee = "F13"

    @contract(c.SetRollout)
    def set(self, command: c.SetRollout) -> Contract:
        records = self.model.machine.rollouts
        old = deepcopy(records.get(command.name))
        has_rival = any(each.kind == command.kind and each.name != command.name for each in records.values())
        yield {
            "malformed.same_variants": command.old == command.new,
            "malformed.rollout_peers": bool(command.peers) and command.kind in ("strategy", "policy"),
            "rollout_exists.name": old is not None and old.kind != command.kind,
            "rollout_exists.kind": has_rival and command.kind in ("strategy", "policy"),
            "too_many_rollouts": old is None and len(records) >= rollouts.MAX_ROLLOUTS,  # type: ignore[attr-defined]
        }
        new = records[command.name]
        is_continued = old is not None and (old.old, old.new) == (command.old, command.new)
        stats = [old.old_stats, old.new_stats] if old and is_continued else [VariantStats(), VariantStats()]
        for each in stats:
            each.slots = each.slots if old and old.rule == command.rule else []
        expected = "in_progress", command.share, stats, (old.steps if old else 0) + 1
        actual = new.state, new.share, [new.old_stats, new.new_stats], new.steps
        self.require(actual == expected, "rollout {} is {} instead of {}", command.name, actual, expected)

    @contract(c.FinishRollout, c.DeleteRollout)
    def end(self, command: c.FinishRollout | c.DeleteRollout) -> Contract:
        records = self.model.machine.rollouts
        old = deepcopy(records.get(command.name))
        yield {"not_found.rollout": old is None}
        new = records.get(command.name)
        is_finished = isinstance(command, c.FinishRollout) and old
        expected = is_finished and old and (command.state, old.steps + (old.state != command.state))  # type: ignore[union-attr]
        self.require((new and (new.state, new.steps)) == (expected or None), "rollout {} has not ended", command.name)

    def _read(self, task: TaskId) -> tuple[str, Variants]:
        """Return the version to which a started workflow is pinned, or "", and the variants of the latest attempt."""
        journal, record = self.model.machine.workflows.get(task), self.model.machine.tasks[task]
        return journal.version if journal and not journal.is_closed else "", (record.runtime or EMPTY_RUNTIME).variants

    def _covers(self, rollout: RolloutRecord, task: TaskModel) -> bool:
        is_other_handler = rollout.kind == "handler" and rollout.name != task.current_handler
        return not (is_other_handler or (rollout.kind == "strategy" and task.options.strategy))

    @contract(c.Claim)
    def select(self, command: c.Claim) -> Contract:
        model, peer = self.model, command.peer
        if not (model.machine.rollouts or model.has_versions or command.versions):
            return
        before = {task: self._read(task) for task, _ in command.tasks if task in model.live}
        done = yield {}
        yield {}  # The claim itself can pass a task whose dependency has just failed to its failure handler.
        for task in [model.live[task] for (task, _), fence in zip(command.tasks, done.value, strict=True) if fence]:
            (pinned, old), (_, new) = before[task.id], self._read(task.id)
            covering = [each for each in model.machine.rollouts.values() if self._covers(each, task)]
            variants = {each.name: select_variant(each, task.request, peer) for each in covering}
            own = next((each for each in covering if each.kind == "handler"), None)
            if chosen := command.versions.get(task.id):
                allowed = own and (own.old, own.new if own.share and in_scope(own, task.request, peer) else "")
                is_open = own and own.state == "in_progress" and not pinned
                self.require(is_open and chosen in (allowed or ()), "task {} may not run version {}", task.id, chosen)
                variants[task.current_handler] = chosen
            version = pinned or (variants[own.name] if own else "")
            names = (
                old.rollouts if pinned else sorted(each.name for each in covering if variants[each.name] == each.new)
            )
            offered = model.sessions[peer].info.versions.get(task.current_handler, (FIRST_VERSION,))
            is_right = new.rollouts == tuple(names) and version in ("", new.version) and new.version in ("", *offered)
            self.require(is_right, "task {} runs {} instead of version {!r} with {}", task.id, new, version, names)

    @contract(c.Finish)
    def count(self, command: c.Finish) -> Contract:
        model, task = self.model, self.model.find_attempt(command.task, command.fence)
        if task is None or not model.machine.rollouts:
            return
        before, (pinned, variants) = deepcopy(list(model.machine.rollouts.values())), self._read(task.id)
        outcome = _count_outcome(task, command, (yield {}))
        for old in before:
            is_counted = (
                old.state == "in_progress" and self._covers(old, task) and in_scope(old, task.request, task.peer)
            )
            variant = old.new if old.name in variants.rollouts else old.old
            variant = pinned if pinned and old.kind == "handler" else variant
            added = {name: outcome if is_counted and name == variant else UNCOUNTED for name in (old.old, old.new)}
            self._check_counts(old, added[old.old], added[old.new])

    def _check_counts(self, old: RolloutRecord, for_old: WindowTotals, for_new: WindowTotals) -> None:
        new, state = self.model.machine.rollouts[old.name], old.state
        for before, after, added in ((old.old_stats, new.old_stats, for_old), (old.new_stats, new.new_stats, for_new)):
            is_right = (after.succeeded - before.succeeded, after.failed - before.failed) == added
            if old.rule and new.state == "in_progress":
                is_right &= _add(self.model, after.slots, old.rule) == _add(self.model, before.slots, old.rule, added)
            self.require(is_right, "rollout {} has miscounted an attempt", old.name)
        if old.rule and for_new.failed:
            control = _add(self.model, old.old_stats.slots, old.rule)
            canary = _add(self.model, old.new_stats.slots, old.rule, for_new)
            is_worse = not control.failed or canary.failed * sum(control) > control.failed * sum(canary)
            state = "rolled_back" if is_worse and should_trip(old.rule, canary) else state
        self.require(new.state == state, "rollout {} is {} instead of {}", old.name, new.state, state)


class FailureReports(Rule):
    """Each lost session has a report, which follows the interrupted tasks until the last one has started or ended."""

    guarantee = "E8"

    def __init__(self, model: Model) -> None:
        super().__init__(model)
        self._open: dict[TaskId, int] = {}
        self._open_counts = Counter[int]()
        self._absent: dict[str, int] = {}
        self._expected: list[tuple[str, int]] = []
        self._actual: list[tuple[str, int]] = []

    @contract(c.OpenSession, Expiry)
    def report(self, command: c.OpenSession | Expiry) -> Contract:
        model, reports, number = self.model, self.model.machine.failures, self.model.store.now.failures + 1
        peer = command.peer if isinstance(command, c.OpenSession) else command.peer.id if command.peer else ""
        old = model.sessions.get(peer)
        lost = [attempt.task for attempt in model.running.values() if attempt.peer == peer] if old else []
        yield {}
        new = model.sessions.get(peer)
        is_lost = old is not None and (new is None or new.incarnation != old.incarnation) and not is_temporary(peer)
        if is_lost:
            self._expected.append(("assessed", number))
            self._absent[peer] = number
        if new is not None and self._absent.pop(peer, None) in reports:
            self._expected.append(("returned", max(each.number for each in reports.values() if each.peer == peer)))
        yield None
        if is_lost:
            self._check_report(number, lost)

    def _check_report(self, number: int, lost: list[TaskModel]) -> None:
        report = self.model.machine.failures[number]
        waiting = [task for task in lost if task.state in (READY, SCHEDULED)]
        served = {handler for session in self.model.sessions.values() for handler in session.info.handlers}
        is_served = all(task.current_handler in served for task in waiting)
        plan = "none" if not waiting else "elsewhere" if is_served else "await"
        expected = len(lost), sum(task.state is HELD for task in lost), sorted(task.id for task in waiting), plan
        actual = report.lost, report.quarantined, report.open, report.plan
        has_times = (bool(report.recovered_elapsed), bool(report.expected_ms)) == (not waiting, plan == "elsewhere")
        self.require(actual == expected, "report {} has {} instead of {}", number, actual, expected)
        self.require(has_times, "report {} has the wrong recovery times", number)
        self._open |= {task.id: number for task in waiting}
        self._open_counts[number] = len(waiting)

    def on_event(self, event: Event) -> None:
        if isinstance(event, PeerFailureEvent):
            self._actual.append((event.kind, event.number))
        elif isinstance(event, TaskEvent) and (event.kind == "running" or event.state in TERMINAL_STATES):
            number = self._open.pop(event.task, 0)
            self._open_counts[number] -= 1
            if not self._open_counts[number] and number in self.model.machine.failures:
                self._expected.append(("recovered", number))

    def after_step(self) -> None:
        if self._actual or self._expected:
            is_right = sorted(self._actual) == sorted(self._expected)
            self.require(is_right, "the reports have the events {} instead of {}", self._actual, self._expected)
            self._actual, self._expected = [], []
