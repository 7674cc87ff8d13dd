"""The rules for starting a task: what may keep it waiting, and in which order the ready tasks go."""

from collections import Counter, defaultdict
from collections.abc import Callable
from itertools import islice, pairwise
from math import inf

from msgspec.structs import replace

from quorate.consensus.fsm.queries.explain import BUSY
from quorate.consensus.fsm.queries.reservations import STARVATION_MS
from quorate.consensus.fsm.records.sort_keys import (
    effective_priority,
    is_workflow_work,
    priority_offset_of,
    sort_priority,
)
from quorate.consensus.fsm.store import throttles
from quorate.consensus.protocol import commands as c
from quorate.consensus.protocol.events import Event, TaskEvent
from quorate.netsim.rules.model import BLOCKED, READY, RUNNING, Model, TaskModel
from quorate.netsim.rules.outcomes import change
from quorate.netsim.rules.rule import Contract, Rule, contract
from quorate.scheduling.model.options import Throttle
from quorate.scheduling.model.runtime import EMPTY_RUNTIME
from quorate.scheduling.model.task import Task
from quorate.scheduling.model.types import TaskId
from quorate.scheduling.placement.constraints import satisfies
from quorate.scheduling.policy.priority import (
    FAILURE_PENALTY_MS,
    MAX_PENALIZED_FAILURES,
    PROMOTED,
    PROMOTION_AGE_MS,
    is_promotion_turn,
)

MAX_COMPARED = 50
"""The order of a longer queue is not checked, which would take too long."""


def _note_admission(model: Model, task: TaskModel) -> None:
    """Note that a queued task holds its throttle, if it was admitted to end a deadlock that a deploy has caused."""
    record = model.store.tasks.records.get(task.id)
    if (
        model.throttle_changes
        and task.state is READY
        and task.held_throttle is None
        and record
        and record.state is READY
    ):
        task.held_throttle = (record.runtime or EMPTY_RUNTIME).held_throttle
        model.throttle_holders[task.id] = None


def _has_deadline(record: Task) -> bool:
    return bool(record.deadline_ms or (record.runtime or EMPTY_RUNTIME).inherited.latest_ms)


def _may_be_moved(record: Task) -> bool:
    """Return whether a plugin, a deadline or a dependent may move a task within its priority."""
    runtime = record.runtime or EMPTY_RUNTIME
    has_plugin = record.options is not None and record.options.priority_offset_ms is not None
    return bool(has_plugin or record.deadline_ms or runtime.inherited != EMPTY_RUNTIME.inherited or runtime.plans)


def is_deadlocked(model: Model, victim: TaskModel) -> bool:
    """Return whether a task waits for a throttle, and nothing that it waits for, directly or not, can proceed."""
    for task in model.live.values():
        _note_admission(model, task)
    reached, pending = {victim.id}, [victim.id]
    while pending:
        awaited = _list_awaited(model, model.tasks[pending.pop()])
        if not awaited:
            return False
        pending += [each for each in awaited if each not in reached]
        reached.update(awaited)
    root = victim
    while caller := model.find_caller(root):
        root = caller
    is_older = root.seq <= model.throttle_changes.get(victim.current_handler, 0)
    return not (is_older and victim.state is READY and victim.held_throttle is None)  # A deploy fails nothing.


def _list_awaited(model: Model, task: TaskModel) -> list[TaskId]:
    has_deadline = task.request.deadline_ms and task.options.at_deadline == "cancel" and task.cancellation is None
    if task.id in model.stopping or task.has_ended:
        return [] if task.id in model.stopping else task.abandoned
    if task.total_at or task.expiry or has_deadline:
        return []
    if task.state is READY and (throttle := task.queued_throttle):
        return sorted(model.list_throttle_holders(task.request.namespace, throttle.key))
    if task.state is BLOCKED and task.awaits_dependencies:
        return [each.id for each in model.iter_dependencies(task) if not each.has_ended]
    return task.awaited_children if task.state is BLOCKED else []


class Claims(Rule):
    """A claim succeeds exactly if its task is ready and no limit keeps it from starting on that peer."""

    guarantee = "guarantees 2 and 3, B4, C12 and E11"

    def __init__(self, model: Model) -> None:
        super().__init__(model)
        self._pauses: set[tuple[str, str]] = set()
        self._claimed: list[TaskModel] = []
        """The ready tasks of the current claim that have yet to adopt a declared throttle, in order."""
        self._unready: list[TaskModel] = []
        """The other tasks of the current claim, which it can make ready without starting them."""
        self._limits: dict[tuple[str, str], Throttle] = {}
        """The limits of each throttle, which the most recently accepted task has set."""
        self._starts: defaultdict[tuple[str, str], list[int]] = defaultdict(list)
        """The starts since those limits were set."""
        self._unknown_starts: dict[tuple[str, str], int] = {}
        """The time of the last change of the limits. Earlier starts may still count."""
        self._prioritized: set[TaskId] = set()
        """The tasks whose priority was changed, which replaces the offset from a plugin."""

    @contract(c.Pause, c.Resume)
    def pause(self, command: c.Pause | c.Resume) -> Contract:
        scope = command.kind, command.name
        if isinstance(command, c.Resume):
            yield {"not_paused": scope not in self._pauses}
            self._pauses.remove(scope)
            return
        yield {
            "malformed.pause_name": bool(command.name) == (command.kind == "cluster"),
            "malformed.drain": command.drain_ms is not None and command.kind != "peer",
            "too_many_pauses": scope not in self._pauses and None,
        }
        self._pauses.add(scope)

    @contract(c.Claim)
    def claim(self, command: c.Claim) -> Contract:
        model = self.model
        session = model.sessions.get(command.peer)
        current = [
            model.live[task]
            for task, count in command.tasks
            if task in model.live and model.live[task].attempts == count
        ]
        ready = [task for task in current if task.state is READY]
        for task in ready:
            _note_admission(model, task)
        was_promoted = any(sort_priority(model.store.tasks.records[task.id]) == PROMOTED for task in ready)
        done = yield {"no_session.peer": session is None or session.incarnation != command.incarnation}
        for (task_id, _), fence in zip(command.tasks, done.value, strict=True):
            if fence:
                self.require(model.live.get(task_id) in current, "the outdated claim of task {} has succeeded", task_id)
                task = model.live[task_id]
                self.require(not model.is_due(task.expiry), "task {} has started after its expiry", task_id)
                timeout_ms = task.request.timeout_ms
                timeout_at = timeout_ms and model.elapsed + timeout_ms + model.store.bounds.attempt_grace_ms
                fields = {"attempts": task.attempts + 1, "fence": int(fence), "peer": command.peer, "expiry": None}
                model.expect(task, change("running", RUNNING, timeout_at=timeout_at, **fields))
        self._claimed = [task for task in current if task in ready or task.expected]
        started = [task for task in current if task.expected]
        if len(started) == 1 and not was_promoted and is_promotion_turn(model.store.now.fence):
            self._check_promotion(started[0])
        refused = [task for task in ready if not task.expected]
        self._unready = [task for task in current if task not in self._claimed]
        yield None
        self._unready = []
        while self._claimed:
            self._adopt_throttle(self._claimed.pop(0))
        for task in [task for task in current if task not in ready]:
            self._adopt_if_claimed(task)
        for task in refused:
            is_plain = not (task.queued_throttle or command.versions or self._has_other_obstacles())
            is_blocked = (
                self._find_obstacle(task, command.peer) or self._is_busy(command.peer) or model.is_due(task.expiry)
            )
            self.require(is_blocked or not is_plain, "the claim of task {} was refused without a reason", task.id)

    def _check_promotion(self, started: TaskModel) -> None:
        """Check that a start which overtakes a starving task has moved one to the front of the queue."""
        model, records = self.model, self.model.store.tasks.records
        queue = [
            records[task.id]
            for task in islice(model.live.values(), MAX_COMPARED)
            if task.state is READY and task is not started and not (task.throttle or task.request.options)
            if (task.request.namespace, task.request.queue) == (started.request.namespace, started.request.queue)
            if task.ready_at < model.elapsed - PROMOTION_AGE_MS and not (task.failures or task.awaits_turn)
            if task.id not in model.stopping and task.current_handler == started.current_handler
        ]
        if any(sort_priority(record) < sort_priority(records[started.id]) for record in queue):
            has_promoted = any(sort_priority(records[task]) == PROMOTED for task in model.live)
            self.require(has_promoted, "task {} has overtaken a starving task without promoting one", started.id)

    def _adopt_if_claimed(self, task: TaskModel) -> None:
        """Adopt the throttle unless the task has become ready only after its turn in the claim."""
        if task.state is READY and self.model.store.tasks.records[task.id].throttle != task.throttle:
            self._adopt_throttle(task)

    def _adopt_throttle(self, task: TaskModel) -> None:
        """Give a task the throttle that its handler has declared since, or that of its failure handler."""
        declared = self.model.store.declaration_of(task.current_handler)
        throttle = declared and declared.options and declared.options.throttle
        if throttle and task.throttle != throttle and (task.throttle is None or task.is_failing):
            task.throttle, task.has_declared_throttle = throttle, True
            self.model.changed[task.id] = None
            task.request = replace(task.request, options=task.options)
            self._set_limits(task)
            if attempt := self.model.running.get(task.id):
                self.model.running[task.id] = attempt._replace(throttle=throttle)
            if task.has_run and not task.is_failing:
                self.model.hold_throttle(task)

    def _has_other_obstacles(self) -> bool:
        """Return whether circuit breakers, versions or shards can keep a task from starting. Checkers cover those."""
        store = self.model.store
        return bool(
            store.breaker_index.tripped or store.shard.records or store.rollouts.records or self.model.has_versions
        )

    def _is_busy(self, peer: str) -> bool:
        return sum(each.peer == peer for each in self.model.running.values()) >= self.model.sessions[peer].slots

    def _find_obstacle(self, task: TaskModel, peer: str) -> str:
        """Return why a task must not start on a peer, apart from its throttle and the peer's slots."""
        model, request = self.model, task.request
        namespace = request.namespace
        scopes = ("cluster", ""), ("namespace", namespace), ("queue", f"{namespace}/{request.queue}")
        if not self._pauses.isdisjoint([*scopes, ("handler", task.current_handler), ("peer", peer)]):
            return "it is paused"
        keys = [each.task.unique_key for each in model.stopping.values()]
        if task.awaits_turn or task.id in model.stopping or (task.unique_key and task.unique_key in keys):
            return "an earlier run has not stopped"
        if (settings := model.store.namespaces.records.get(namespace)) and settings.running:
            others = [each.task.request.namespace for each in model.list_attempts() if each.task is not task]
            if settings.running <= others.count(namespace):
                return "the quota of its namespace is used up"
        return "the peer does not suit it" if request.options and self._count_unmet(task, peer) else ""

    def _count_unmet(self, task: TaskModel, peer: str) -> int:
        """Count the constraints of a task that a peer does not satisfy, and the resources that it lacks now."""
        info, options = self.model.sessions[peer].info, task.options
        free = Counter(info.resources)
        own = self.model.running.get(task.id)
        for attempt in [each for each in self.model.list_attempts() if each.peer == peer and each is not own]:
            free.subtract(attempt.options.requires)
        lacking = sum(free[name] < amount for name, amount in options.requires.items())
        return lacking + sum(not satisfies(peer, info, each) for each in options.where)

    def _is_throttled(self, task: TaskModel, throttle: Throttle) -> bool:
        key = task.request.namespace, throttle.key
        limits = self._limits[key]
        holders = self.model.list_throttle_holders(*key)
        others = len(holders - {task.id}) if task.state is RUNNING else len(holders)
        recent = [start for start in self._starts[key] if start > self.model.elapsed - limits.per_ms]
        self._starts[key] = recent
        return 0 < limits.running <= others or 0 < min(limits.starts, throttles.MAX_STARTS) <= len(recent)

    def _set_limits(self, task: TaskModel) -> None:
        if task.throttle is not None:
            self._put_limits((task.request.namespace, task.throttle.key), task.throttle)

    def _adopt_limits(self) -> None:
        """Copy the throttles after offline results or staged tasks, which can change their limits several times.

        The events do not show each change, and one without a rate limit discards the recent starts.
        """
        self._starts.clear()
        for key, record in self.model.store.throttles.records.items():
            self._put_limits(key, Throttle(record.key, record.running, record.starts, record.per_ms))
            self._starts[key] = list(record.recent)

    def _put_limits(self, key: tuple[str, str], limits: Throttle) -> None:
        if self._limits.setdefault(key, limits) != limits:
            self._limits[key] = limits
            self._starts[key] = []
            self._unknown_starts[key] = self.model.elapsed

    def on_event(self, event: Event) -> None:
        """Check the start of an attempt. This rule runs before `Workflows`, which lets a workflow hold its throttle."""
        if not isinstance(event, TaskEvent):
            return
        model, task = self.model, self.model.tasks[event.task]
        while event.kind == "running" and task in self._claimed:
            self._adopt_throttle(self._claimed.pop(0))
        if task in self._unready:
            self._adopt_if_claimed(task)
        key = task.request.namespace, task.throttle.key if task.throttle else ""
        if event.kind == "reconciled" or (event.kind == "debounced" and task.is_adopted):
            self._adopt_limits()
        elif event.kind in ("submitted", "retried", "debounced"):
            self._set_limits(task)
        if (
            event.kind == "withdrawn"
            and task.queued_throttle
            and self._limits[key].per_ms >= throttles.REFUNDED_WINDOW_MS
        ):
            self._starts[key] = self._starts[key][1:]
        if event.kind == "prioritized":
            self._prioritized.add(task.id)
        if event.kind in ("running", "reconciled"):
            self.require(event.fence > model.last_fence, "the fencing token {} is not the highest", event.fence)
            model.last_fence = event.fence
        if event.kind != "running" or task.is_adopted:
            return
        obstacle = self._find_obstacle(task, event.peer)
        self.require(not obstacle, "task {} has started although {}", task.id, obstacle)
        rivals = [each for each in model.list_key_holders(task.unique_key, task.id) if each.state is RUNNING]
        is_alone = task.is_failing or task.was_adopted or all(each.is_failing or each.was_adopted for each in rivals)
        self.require(is_alone, "task {} runs beside another task with its unique key", task.id)
        running = sum(each.peer == event.peer for each in model.running.values())
        self.require(
            running <= model.sessions[event.peer].slots, "peer {} has no slot for task {}", event.peer, task.id
        )
        if throttle := task.queued_throttle:
            self.require(not self._is_throttled(task, throttle), "task {} exceeds its throttle", task.id)
            self._starts[key].append(model.elapsed)

    def when_settled(self) -> None:
        model = self.model
        ready = [task for task in model.live.values() if task.state is READY]
        for task in ready:
            _note_admission(model, task)
        self._check_priorities()
        for task in [task for task in ready[:MAX_COMPARED] if task.parent and task.queued_throttle]:
            self.require(not self._is_in_knot(task), "task {} waits for its throttle forever", task.id)
        if not ready or len(ready) > MAX_COMPARED or self._has_other_obstacles():
            return
        self._check_admitted(ready)
        self._check_explanation(ready[model.store.now.index % len(ready)], ready)
        for peer, session in model.sessions.items():
            offered = model.machine.ready_for(model.machine.sessions[peer], len(ready))
            served = [task for task in ready if task.current_handler in session.info.handlers]
            startable = {task.id for task in served if not self._find_obstacle(task, peer)}
            expected = {task for task in startable if not model.live[task].queued_throttle}
            is_right = expected <= {record.id for record in offered} <= startable
            self.require(is_right, "peer {} is not offered exactly the tasks {}", peer, sorted(startable))
            self._check_order(offered)
            claimable = {task.id for task in ready if self._is_claimable(task, peer)}
            is_right = claimable == {record.id for record in offered}
            self.require(is_right, "peer {} plans for {}, which are not the tasks that it may claim", peer, claimable)
            self._check_candidates(peer, offered)

    def _check_candidates(self, peer: str, offered: list[Task]) -> None:
        """Check that a peer chooses in the order of the queue, and keeps resources free only for starved tasks."""
        machine, session = self.model.machine, self.model.machine.sessions[peer]
        candidates = machine.assignment_candidates(session, session.info.handlers, MAX_COMPARED)
        starved = [self.model.live[each.id] for each in candidates if each not in offered]
        # A starved task takes one of the turns of its queue and its kind, which can change the order of the others.
        self.require(starved or candidates == offered, "peer {} chooses its tasks in the wrong order", peer)
        self.require(len(candidates) == len(starved) + len(offered), "peer {} overlooks a task", peer)
        for task in starved:
            is_right = self._count_unmet(task, peer) and task.ready_at + STARVATION_MS <= self.model.elapsed
            self.require(is_right, "peer {} keeps resources free for task {}, which is not starved", peer, task.id)

    def _check_explanation(self, task: TaskModel, ready: list[TaskModel]) -> None:
        """Check that a user learns which peers can start a task, and what the others lack."""
        model, machine = self.model, self.model.machine
        record = machine.tasks[task.id]
        explanation, is_throttled = machine.explain(record), model.store.throttle_index.is_waiting(record)
        serving = [
            each for each in explanation.peers if task.current_handler in model.sessions[each.peer].info.handlers
        ]
        suited = [each.peer for each in serving if not (is_throttled or self._find_obstacle(task, each.peer))]
        # The free resources of a paused peer hide the reason, although the task must wait for those of another peer.
        may_hide = task.options.requires and any(("peer", each.peer) in self._pauses for each in serving)
        is_right = not suited if machine.blocking_reason(record) else bool(suited or may_hide)
        self.require(is_right, "task {} has the wrong reason", task.id)
        for each in serving:
            is_busy = each.peer in suited and self._is_busy(each.peer)
            shown = each.blocking_reason in ("", BUSY), each.blocking_reason == BUSY, len(each.missing)
            expected = each.peer in suited, is_busy, 1 if is_busy else self._count_unmet(task, each.peer)
            self.require(shown == expected, "task {} has the wrong explanation {}", task.id, each)
        queue = [machine.tasks[each.id] for each in ready]
        queue = [each for each in queue if (each.namespace, each.queue) == (record.namespace, record.queue)]
        if not (model.stopping or any(each.options or each.runtime for each in queue)):
            ahead = sum(self._sort_key(each) < self._sort_key(record) for each in queue)
            self.require(explanation.ahead == ahead, "task {} must have {} tasks ahead of it", task.id, ahead)
        if peer := machine.reserving_peer(record):
            is_right = self._count_unmet(task, peer) > 0 and all(map(self._is_busy, suited))
            self.require(is_right, "peer {} keeps resources free for task {} without need", peer, task.id)

    def _is_claimable(self, task: TaskModel, peer: str) -> bool:
        pools = self.model.machine.claimable.pools_of(self.model.store.tasks.records[task.id])
        return any(pool.peer == peer for pool in pools)

    def _is_in_knot(self, task: TaskModel) -> bool:
        """Return whether a call waits for a full throttle that only its own waiting workflow holds."""
        model, throttle = self.model, task.queued_throttle
        caller = model.find_caller(task)
        return (
            caller is not None
            and throttle is not None
            and self._limits[task.request.namespace, throttle.key].running == 1
            and _list_awaited(model, task) == [caller.id]
            and _list_awaited(model, caller) == [task.id]
            and not (caller.abandoned or task.abandoned)
        )

    def _check_admitted(self, ready: list[TaskModel]) -> None:
        """Check that a throttle with room admits one of its tasks, and that it admits them in their order."""
        model = self.model
        stopping = [each.task.unique_key or each.task.id for each in model.stopping.values()]
        queues = defaultdict[tuple[str, str], list[TaskModel]](list)
        for task in ready:
            if (
                (throttle := task.queued_throttle)
                and not task.awaits_turn
                and (task.unique_key or task.id) not in stopping
            ):
                queues[task.request.namespace, throttle.key].append(task)
        for key, tasks in queues.items():
            limits = self._limits[key]
            is_uncertain = (
                limits.starts and self._unknown_starts.get(key, -limits.per_ms) > model.elapsed - limits.per_ms
            )
            records = sorted([model.store.tasks.records[task.id] for task in tasks], key=self._sort_key)
            is_waiting = model.store.throttle_index.is_waiting
            is_right = is_uncertain or not all(map(is_waiting, records)) or self._is_throttled(tasks[0], limits)
            self.require(is_right, "the throttle {} has room, but admits no task", key)
            waits = [is_waiting(record) for record in records if not (_may_be_moved(record) or record.failures)]
            self.require(waits == sorted(waits), "the throttle {} admits a task before its turn", key)

    def _check_priorities(self) -> None:
        """Check that a task inherits no priority or deadline that its unfinished dependents do not have."""
        records = self.model.store.tasks.records
        for task in self.model.live:
            record, dependents = records[task], self.model.dependents.get(task, ())
            if effective_priority(record) > record.priority and len(dependents) <= MAX_COMPARED:
                highest = max([effective_priority(records[each]) for each in dependents], default=record.priority)
                self.require(effective_priority(record) <= highest, "task {} has an outdated inherited priority", task)
            if _has_deadline(record) and not record.deadline_ms and len(dependents) <= MAX_COMPARED:
                has_source = any(_has_deadline(records[each]) for each in dependents)
                self.require(has_source, "task {} has inherited a deadline that no dependent has", task)

    def _check_order(self, offered: list[Task]) -> None:
        """Check that each queue is sorted by priority, and then by the start of workflows or by the time of waiting."""
        queues = defaultdict[tuple[str, str], list[Task]](list)
        for record in offered:
            queues[record.namespace, record.queue].append(record)
        for records in queues.values():
            for first, second in pairwise(records):
                is_sorted = sort_priority(first) >= sort_priority(second)
                self.require(is_sorted, "task {} goes before the higher priority of task {}", first.id, second.id)
            awake = [record for record in records if not record.is_woken_by_timer]
            self._check_turns(records, lambda record: record.is_woken_by_timer)
            self._check_turns(awake, is_workflow_work)
            plain = [self._sort_key(each) for each in awake if not (is_workflow_work(each) or _may_be_moved(each))]
            self.require(plain == sorted(plain), "the tasks of a queue are not in the order of their waiting time")
            for group in (awake, [record for record in records if record.is_woken_by_timer]):
                ranks = [
                    (-sort_priority(record), self.model.live[record.id].start_rank or inf)
                    for record in group
                    if is_workflow_work(record) and not (record.deadline_ms or self.model.live[record.id].was_adopted)
                ]
                self.require(ranks == sorted(ranks), "the work of a later workflow goes before that of an earlier one")
        for record in offered:
            has_waited = self.model.live[record.id].ready_at < self.model.elapsed - PROMOTION_AGE_MS
            is_early = sort_priority(record) == PROMOTED and not has_waited and not priority_offset_of(record)
            self.require(not is_early or self._may_have_had_boost(record), "task {} was promoted too early", record.id)

    def _check_turns(self, records: list[Task], must_yield: Callable[[Task], bool]) -> None:
        """Check that one kind of task leaves every second start to the others of its priority."""
        for position, (first, second) in enumerate(pairwise(records)):
            if must_yield(first) and must_yield(second):
                later = [each for each in records[position:] if sort_priority(each) == sort_priority(first)]
                self.require(all(map(must_yield, later)), "task {} takes the turn of another kind of task", second.id)

    def _may_have_had_boost(self, record: Task) -> bool:
        """Return whether a plugin, a deadline or a dependent can have added to the time that a task has waited."""
        if record.id in self._prioritized:
            return True
        if record.options is not None and record.options.debounce_ms:
            return True  # The task keeps its place in the queue if a submission replaces the one that had a deadline.
        return bool(record.deadline_ms) or any(record.id in each.request.after for each in self.model.tasks.values())

    def _sort_key(self, record: Task) -> tuple[int, int, int]:
        task = self.model.live[record.id]
        penalty_ms = min(task.failures, MAX_PENALIZED_FAILURES) * FAILURE_PENALTY_MS
        return -sort_priority(record), task.ready_at + penalty_ms, task.seq
