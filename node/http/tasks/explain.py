"""Explains why a task is in its current state, for `GET /v1/tasks/{id}/why`.

The explanation of a ready task gives its queue position and what blocks it on each peer.

Invariant: explanations come from the same eligibility checks that the scheduler uses, and times are given only when
they can be computed. The wording may change, but the fields and reason codes are stable.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Final

from quorate.api.explain import (
    BlockerInfo,
    DependencyInfo,
    ExplanationInfo,
    PeerEligibilityInfo,
    QueuePositionInfo,
    RetryProgressInfo,
    RunningAttemptInfo,
)
from quorate.api.pauses import PauseInfo
from quorate.consensus.fsm import StateMachine, TaskExplanation
from quorate.consensus.fsm.records.workflows import WorkflowRecord
from quorate.consensus.fsm.store.versions import versions_of
from quorate.consensus.replica.cluster_time import ClusterNow
from quorate.node.http.retry_advice import RetryAdvice
from quorate.node.http.serialization import copy_fields, format_hlc, format_optional_time, format_time
from quorate.node.http.task_info import current_reason, has_ended, read_timeline, render_pause, render_recovery
from quorate.node.security.authorization import Caller
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.journal import CHANGED_CALL
from quorate.scheduling.model.lifecycle import RETRIED_HOLDS, VALUE_LOST, describe_hold
from quorate.scheduling.model.retries import RetryEffect
from quorate.scheduling.model.runtime import TaskRuntime
from quorate.scheduling.model.task import State, Task, TaskError, TaskId, decode_timeline

MAX_LISTED_DEPENDENCIES: Final = 20
MAX_NAMED_DESCENDANTS: Final = 3
MAX_NAMED_HOLDERS: Final = 3
MAX_NAMED_PEERS: Final = 5
"""Maximum number of peers named in the text. The structured fields list all of them."""
_AT_DEADLINE: Final = {
    "nothing": "",
    "cancel": ", when it will be cancelled",
    "escalate": ", when it will be escalated to the highest priority",
}


def explain_task(
    task: Task, machine: StateMachine, now: ClusterNow, caller: Caller, advice: RetryAdvice
) -> ExplanationInfo:
    info = ExplanationInfo(task.id, task.state, current_reason(task, machine), "")
    info.plan = next(reversed(render_recovery(task)), None)
    sentences = _Explainer(task, task.runtime or TaskRuntime(), machine, now, caller, advice, info).explain()
    info.explanation = " ".join(f"{sentence[0].upper()}{sentence[1:]}." for sentence in sentences)
    return info


@dataclass
class _Explainer:
    """Its generators yield the sentences of the explanation, and fill in the matching fields of `info`."""

    task: Task
    runtime: TaskRuntime
    machine: StateMachine
    now: ClusterNow
    caller: Caller
    advice: RetryAdvice
    info: ExplanationInfo

    def explain(self) -> Iterator[str]:
        task = self.task
        workflow = self.machine.workflows.get(self.task.id)
        if has_ended(task):
            yield from self._ended()
            yield from self._held_descendants()
            return
        if task.failures or self.runtime.snoozes:
            error = task.error or TaskError("", "")
            retries = task.retry.max if task.retry else 0
            self.info.retry = RetryProgressInfo(
                task.failures, task.failures, retries, error.type, error.text, self.runtime.snoozes
            )
        if task.state is State.READY:
            yield from self._ready()
        elif task.reason in RETRIED_HOLDS:
            yield from self._stalled(workflow)
        elif workflow is not None and workflow.waiting_for is not None:
            yield from self._suspended(workflow, workflow.waiting_for.rstrip("."))
        else:
            explainers = {State.HELD: self._held, State.SCHEDULED: self._scheduled, State.BLOCKED: self._blocked}
            yield from explainers.get(task.state, self._running)()
        if workflow is not None:
            yield from self._held_descendants()
            yield from self._workflow(workflow)
        yield from self._time_limits()

    def _stalled(self, workflow: WorkflowRecord | None) -> Iterator[str]:
        task = self.task
        ready = f"quorate task ready {self.task.id}"
        if workflow is None:
            events = decode_timeline(task.timeline, task.event_count)
            cause = next((event.detail for event in reversed(events) if event.kind == "suspended"), "")
        else:
            cause = (workflow.waiting_for or "").rstrip(".")
        subject = "the task" if workflow is None else "the workflow"
        if task.reason == VALUE_LOST:
            yield f"{subject} cannot continue without a large value: {cause}"
            yield "start a peer that has a copy, or undo its work by hand and cancel it with `--force`"
        elif workflow is None:
            yield f"the handler has changed since a workflow called it: {cause}"
            yield "roll the code back or make the change compatible, or cancel the task"
        elif workflow.hold == CHANGED_CALL:
            yield f"the workflow is held, because {cause}"
            yield "check in the external service whether the kept call has had an effect that is still right"
            yield f"to keep the ID and any result of the changed call NAME, run `{ready} --accept NAME`"
            yield f"to make it again with a new ID, or to go on without an omitted call, run `{ready} --skip`"
            return
        else:
            yield f"the workflow has diverged from its journal, so it starts and compensates nothing: {cause}"
            yield "if the code has not changed, its body reads a changing value, such as the time or a random number"
            yield "take such a value from `quorate.current()`, or read it in a step"
            yield "after a deploy, roll the code back, or correct it and check it with `quorate task replay`"
            yield "a changed call needs `quorate.patched`, and a changed type must still accept the recorded values"
            yield f"to allow other arguments for the step or task NAME instead, run `{ready} --accept NAME`"
        if task.state is State.SCHEDULED:
            self._set_start_time()
            yield f"{subject} is tried again at {self.info.until}"
        else:
            yield f"after the fix, run `{ready}`"

    def _suspended(self, workflow: WorkflowRecord, cause: str) -> Iterator[str]:
        task = self.task
        live = self.machine.tasks
        ready = f"`quorate task ready {self.task.id}`"
        if task.state is State.SCHEDULED:
            self._set_start_time()
        children = [live[child] for child in workflow.children[:MAX_LISTED_DEPENDENCIES] if child in live]
        self.info.waits_for = [self._dependency(child) for child in children if child.namespace == task.namespace]
        if workflow.hold == "deadlocked":
            yield f"the workflow is held, because {cause}"
            yield "create locks, events and queues inside the workflow, and limit several workflows with a `throttle`"
            yield f"after the fix, run {ready}"
        elif workflow.hold == "journal_full":
            yield f"the workflow is held, because its journal is full at {workflow.length:,} entries"
            yield f"raise `limits.journal_entries` or `limits.journal_bytes`, and run {ready}"
            yield "a long-lived workflow should call `quorate.restart` before its journal is full"
        elif workflow.hold:
            yield f"the workflow is held, because {cause}"
            yield f"run {ready} to repeat it, or add `--skip` to omit it"
        else:
            self.info.expected_start = None  # The timer is only the latest time at which the workflow continues.
            yield f"the workflow holds no worker and is waiting for {cause}"
            if ended := next((child for child in workflow.children if child not in live), None):
                yield f"task {ended} has ended, but its handler or its children have not stopped yet"
            if workflow.unread_signals:
                yield f"it has not read {workflow.unread_signals} of its signals; see `quorate task show {task.id}`"

    def _held_descendants(self) -> Iterator[str]:
        found = self.machine.holds.descendants(self.task, partial(self.caller.allows, "read"))
        held = list(islice(found, MAX_LISTED_DEPENDENCIES))
        self.info.held_descendants = [self._dependency(task) for task in held]
        for task in held[:MAX_NAMED_DESCENDANTS]:
            yield f"its descendant {task.id} ({task.current_handler}) {describe_hold(task)}"
        if len(held) > MAX_NAMED_DESCENDANTS:
            yield "further descendants need an operator too"
        if held:
            yield f"run `quorate task why {held[0].id}` for the cause"

    def _workflow(self, workflow: WorkflowRecord) -> Iterator[str]:
        if workflow.cancellation is not None:
            yield "it was asked to cancel and ends after its cleanup, which `quorate task cancel --force` skips"
        handler = self.task.handler
        peers = [session.info for session in self.machine.sessions.values() if handler in session.info.handlers]
        if not peers:
            if self.task.state is not State.READY:  # For a ready task, `_ready` has said so.
                yield f"no worker has the handler {handler!r} now, so the workflow will need one to continue"
        elif workflow.version and not any(workflow.version in versions_of(peer, handler) for peer in peers):
            yield f"it must continue on version {workflow.version} of {handler}, which no live peer has"
            yield "deploy that version again, or cancel the workflow with `--force`"

    def _held(self) -> Iterator[str]:
        task = self.task
        advice = f"make it ready with `quorate task ready {task.id}`"
        if task.reason == "quarantined":
            yield f"the task is quarantined because {task.peer_failures} peers failed while running it"
            yield f"investigate, then {advice} or cancel it"
        elif task.reason == "needs_intervention":
            decided = f" (decided by {self.info.plan.strategy})" if self.info.plan else ""
            yield f"the task needs operator intervention{decided}{_error_suffix(task.error)}"
            yield f"{advice} or cancel it"
        else:
            yield f"the task was submitted{_optional(' by ', task.principal)} as held"
            yield advice

    def _set_start_time(self) -> float:
        """Fill in when a scheduled task starts. Return the seconds until then, if it waits for a duration."""
        task = self.task
        adjustments = self.machine.adjustments
        left_ms = max(0, task.due_ms - adjustments.downtime_ms - self.now.elapsed)
        start_ms = self.now.wall_ms - adjustments.setback_ms + left_ms if task.due_by_age else task.due_ms
        self.info.until = self.info.expected_start = format_time(start_ms)
        return left_ms / 1000

    def _scheduled(self) -> Iterator[str]:
        task = self.task
        retry = self.info.retry
        left_s = self._set_start_time()
        if not task.due_by_age or self.runtime.delay.until_age == task.due_ms:
            yield f"the task is scheduled to start no earlier than {self.info.until}"
        elif (last := read_timeline(task)[-1].kind) == "requeued":
            yield f"attempt {task.attempt} was lost with its peer; the next attempt starts in {left_s:.1f} s"
        elif retry is None or last == "snoozed":
            yield f"the handler snoozed the task; it runs again in {left_s:.1f} s"
        else:
            yield f"attempt {task.attempt} failed{_error_suffix(task.error)}"
            yield f"retry {retry.number} of {retry.max} starts in {left_s:.1f} s"

    def _blocked(self) -> Iterator[str]:
        after = self.task.after
        live = self.machine.tasks
        unfinished = [live[dependency] for dependency in after if dependency in live]
        visible = [dependency for dependency in unfinished if self.caller.allows("read", dependency.namespace)]
        self.info.waits_for = [self._dependency(dependency) for dependency in visible[:MAX_LISTED_DEPENDENCIES]]
        states = Counter[str](dependency.state for dependency in visible)
        states["in other namespaces"] = len(unfinished) - len(visible)
        breakdown = ", ".join(f"{count} {state}" for state, count in states.items() if count) or "just ended"
        yield f"the task is waiting for {len(unfinished)} of its {len(after)} dependencies ({breakdown})"
        for first in visible[:1]:
            yield f"the first is {first.id} ({first.handler}); run `quorate task why {first.id}` for details"

    def _dependency(self, task: Task) -> DependencyInfo:
        info = DependencyInfo(
            task.id, task.state, current_reason(task, self.machine), task.current_handler, task.attempt
        )
        info.is_workflow = self.machine.workflows.is_workflow(task)
        info.is_waiting = self.machine.workflows.is_waiting(task)
        if task.state is State.RUNNING and (expected_ms := self.machine.expected_ms(task.current_handler)):
            info.expected_s = max(0, expected_ms - (self.now.wall_ms - wall_ms_of(task.started_stamp))) / 1000
        return info

    def _running(self) -> Iterator[str]:
        task = self.task
        machine = self.machine
        left_ms = max(0, task.due_ms - machine.limits.attempt_grace_ms - self.now.elapsed)
        checkpoints = machine.kv.checkpoints(task.id)
        run = self.info.run = RunningAttemptInfo(
            peer=task.peer,
            attempt=task.attempt,
            since=format_hlc(task.started_stamp),
            elapsed_s=max(0, self.now.wall_ms - wall_ms_of(task.started_stamp)) / 1000,
            expected_s=(machine.expected_ms(task.current_handler) or 0) / 1000 or None,
            timeout_left_s=left_ms / 1000 if task.due_ms else None,
            checkpoint=checkpoints.last or None if checkpoints else None,
            phase="failure" if self.runtime.failure_handler.is_active else "main",
        )
        yield f"{self._attempt_name} has been running on peer {run.peer} since {run.since} ({run.elapsed_s:.1f} s)"
        if self.runtime.failure_handler.is_active:
            yield f"it is running the failure handler {task.current_handler}"
        if run.expected_s:
            yield f"this handler usually takes about {run.expected_s:.1f} s"
        if run.timeout_left_s is not None:
            yield f"the attempt times out in {run.timeout_left_s:.1f} s"
        if run.checkpoint:
            yield f"a new attempt would resume from checkpoint {run.checkpoint}"
        if task.peer not in machine.sessions:
            yield f"the session of peer {task.peer} has ended, so the attempt will be stopped"

    @property
    def _attempt_name(self) -> str:
        """A workflow begins an attempt after each wait, so the number would suggest failures that never occurred."""
        return "the workflow" if self.runtime.has_journal else f"attempt {self.task.attempt}"

    def _ended(self) -> Iterator[str]:
        task = self.task
        runtime = self.runtime
        at = format_hlc(self.task.ended_stamp)
        if task.state is State.SUCCEEDED:
            yield f"{self._attempt_name} succeeded{_optional(' on peer ', task.peer)} at {at}"
            return
        if task.state is State.CANCELLED:
            yield f"the task was cancelled at {at}{_optional(': ', task.reason)}"
            return
        yield f"the task failed permanently at {at}{_error_suffix(task.error)}"
        if plan := self.info.plan:
            yield f"recovery strategy {plan.strategy} chose the action {plan.action} after attempt {plan.attempt}"
        if runtime.failure_handler.is_active and task.options is not None and task.options.on_failure is not None:
            handler = f"its failure handler {task.current_handler}"
            if runtime.failure_handler.error is not None:
                yield f"{handler} failed as well{_error_suffix(runtime.failure_handler.error)}"
            elif runtime.failure_handler.result is not None:
                yield f"{handler} succeeded"
        if self.advice.is_superseded:
            yield "it cannot be retried, because it is debounced and a newer task has had its unique key"
        elif self.advice.failed_workflow:
            yield f"retry its workflow with `quorate task retry {self.advice.failed_workflow}`"
        elif runtime.failed_while_awaited:
            yield "its workflow has received the error, so it cannot be retried alone"
        elif (effect := self.advice.effect) is None or not runtime.has_journal:
            yield f"retry it with `quorate task retry {task.id}`"
        else:
            yield from self._retry_effect(effect)

    def _retry_effect(self, effect: RetryEffect) -> Iterator[str]:
        retry = f"quorate task retry {self.task.id}"
        if effect.from_start is None:
            yield f"a retry would {effect.description}"
            yield f"retry it with `{retry}{'' if effect.needs is None else f' --from {effect.needs}'}`"
        else:
            yield "a retry needs your choice"
            yield f"`{retry} --from failure` would {effect.description}"
            yield f"`{retry} --from start` would {effect.from_start}"

    def _time_limits(self) -> Iterator[str]:
        task = self.task
        runtime = self.runtime
        if task.deadline_ms:
            action = task.options.at_deadline if task.options is not None else "nothing"
            yield f"its deadline is {format_time(task.deadline_ms)}{_AT_DEADLINE[action]}"
        if runtime.limits.expires_at_ms:
            yield f"it expires unless it starts before {format_time(runtime.limits.expires_at_ms)}"
        if runtime.limits.total_due:
            yield f"its total timeout expires in {max(0, runtime.limits.total_due - self.now.elapsed) / 1000:.1f} s"

    def _ready(self) -> Iterator[str]:
        task = self.task
        info = self.info
        found = self.machine.explain(self.task)
        inherited = self.runtime.inherited.priority
        info.position = copy_fields(
            QueuePositionInfo,
            task,
            ahead=found.ahead,
            inherited_priority=inherited,
            priority_offset_s=found.priority_offset_ms / 1000,
            waiting_s=max(0, self.now.wall_ms - wall_ms_of(task.ready_stamp)) / 1000,
            deadline=format_optional_time(task.deadline_ms),
        )
        info.peers = [
            PeerEligibilityInfo(peer.peer, peer.blocking_reason or None, peer.missing) for peer in found.peers
        ]
        if info.reason is not None:
            info.blocked_by = BlockerInfo(info.reason)
            yield from self._blocker(info.blocked_by, found)
        elif free := [peer.peer for peer in found.peers if not peer.blocking_reason]:
            yield f"the task can start now on {_join_peers(free)}"
        elif busy := [peer.peer for peer in found.peers if peer.blocking_reason == "busy"]:
            yield f"all eligible peers are busy ({_join_peers(busy)}); the task starts when a slot is free"
        else:
            yield f"no peer can run the task now: {_describe_blocked_peers(found)}"
        ahead = _describe_position(found.ahead, "task")
        raised = "" if inherited is None else f" ({inherited} inherited from its dependents)"
        yield (
            f"{ahead} in queue {task.queue} of namespace {task.namespace}; its priority is {task.priority}{raised}, "
            f"and it has waited for {info.position.waiting_s:.1f} s"
        )
        if info.reason is None and found.run_ms and found.slots:
            waves = found.ahead // found.slots + all(peer.blocking_reason for peer in found.peers)
            start = info.expected_start = format_time(self.now.wall_ms + waves * found.run_ms)
            yield f"its handler usually takes about {found.run_ms / 1000:.1f} s, so it should start by {start}"

    def _describe_holder(self, holder: TaskId) -> str:
        task = self.machine.tasks.get(holder)
        if task is None:
            return f"task {holder} has ended, but holds the throttle until its handler and children have stopped"
        kind = "task" if self.machine.workflows.get(holder) is None else "workflow"
        return f"{kind} {holder} ({task.handler}) holds the throttle"

    def _blocker(self, blocker: BlockerInfo, found: TaskExplanation) -> Iterator[str]:
        task = self.task
        match blocker.reason:
            case "attempt_stopping":
                yield "an earlier attempt of this task, or of one with the same unique key, has not stopped yet"
            case "unique_key" | "overlap":
                shared = "schedule" if task.schedule else "unique key"
                yield f"the task waits until the tasks ahead of it with the same {shared} have ended"
            case "paused":
                blocker.pauses = [render_pause(pause) for pause in found.pauses]
                yield from [_describe_pause(pause) for pause in blocker.pauses] or ["the task is blocked by a pause"]
            case "quota":
                blocker.running, blocker.allowed = found.quota or (0, 0)
                quota = f"{blocker.allowed} concurrent tasks ({blocker.running} running)"
                yield f"namespace {task.namespace} has reached its quota of {quota}"
            case "throttled" if throttle := found.throttle:
                blocker.key = throttle.key
                blocker.allowed = throttle.running or None
                blocker.starts = throttle.starts or None
                blocker.per_s = throttle.per_ms / 1000 or None
                blocker.holders = tuple(found.holders[:MAX_LISTED_DEPENDENCIES])
                limits = [f"{throttle.running} at a time"] if throttle.running else []
                limits += [f"{throttle.starts} starts in {throttle.per_ms / 1000:g} s"] if throttle.starts else []
                yield f"throttle {throttle.key!r} limits its tasks to {' and '.join(limits)}"
                yield from map(self._describe_holder, found.holders[:MAX_NAMED_HOLDERS])
                if found.ahead:
                    yield _describe_position(found.ahead, "throttled task")
            case "circuit_open" if breaker := found.breaker:
                until_ms = self.now.wall_ms + max(0, breaker.due - self.now.elapsed)
                blocker.key = breaker.name
                blocker.since = format_hlc(breaker.since)
                blocker.until = format_time(until_ms) if breaker.state == "open" else None
                trials = f"start at {blocker.until}" if blocker.until else "are in progress"
                opened = f"the circuit breaker of handler {breaker.name} opened at {blocker.since}"
                yield f"{opened} after repeated failures; trial attempts {trials}"
            case "no_suitable_peer" if all(peer.blocking_reason == "no_handler" for peer in found.peers):
                yield f"no worker has the handler {task.current_handler!r}; start a worker or a peer that has it"
            case "no_suitable_peer":
                yield f"no live peer is suitable: {_describe_blocked_peers(found)}"
            case "no_free_peer":
                yield f"the required resources are in use by other attempts: {_describe_blocked_peers(found)}"
                if peer := self.machine.reserving_peer(task, self.now.elapsed):
                    blocker.reserved_on = peer
                    yield f"peer {peer} is reserving capacity for the task because it has waited a long time"
            case _:
                yield f"the task is blocked ({blocker.reason}): {_describe_blocked_peers(found)}"


def _optional(prefix: str, text: str) -> str:
    return prefix + text if text else ""


def _error_suffix(error: TaskError | None) -> str:
    return f": {error.type}: {error.text}".rstrip(". ") if error is not None else ""


def _describe_pause(pause: PauseInfo) -> str:
    target = pause.kind + _optional(" ", pause.name)
    cause = _optional(": ", pause.reason)
    return f"{target} has been paused since {pause.since}{_optional(' by ', pause.principal)}{cause}"


def _describe_blocked_peers(found: TaskExplanation) -> str:
    causes = {
        peer.peer: f"unmet requirement: {', '.join(peer.missing)}" if peer.missing else peer.blocking_reason
        for peer in found.peers
        if peer.blocking_reason
    }
    return _join_peers([f"{peer} ({cause})" for peer, cause in causes.items()])


def _describe_position(ahead: int, noun: str) -> str:
    if ahead == 0:
        return "it is first"
    return f"1 {noun} is ahead of it" if ahead == 1 else f"{ahead} {noun}s are ahead of it"


def _join_peers(peers: Sequence[str]) -> str:
    shown = ", ".join(peers[:MAX_NAMED_PEERS])
    return shown if len(peers) <= MAX_NAMED_PEERS else f"{shown} and {len(peers) - MAX_NAMED_PEERS} more"
