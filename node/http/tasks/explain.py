"""Explains why a task is in its current state, for `GET /v1/tasks/{id}/why`.

The explanation of a ready task gives its queue position and what blocks it on each peer.

Invariant: explanations come from the same eligibility checks that the scheduler uses, and times are given only when
they can be computed. The wording may change, but the fields and reason codes are stable.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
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
from quorate.consensus.protocol.rejections import expand_message
from quorate.consensus.replica.cluster_time import ClusterNow
from quorate.node.http.serialization import format_hlc, format_time
from quorate.node.http.task_info import current_reason, has_ended, read_timeline, render_recovery
from quorate.node.security.authorization import Caller
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.lifecycle import DIVERGED
from quorate.scheduling.model.task import Ms, State, Task, TaskError

MAX_LISTED_DEPENDENCIES: Final = 20


def explain_task(task: Task, machine: StateMachine, now: ClusterNow, caller: Caller) -> ExplanationInfo:
    info = ExplanationInfo(task.id, task.state, current_reason(task, machine), "")
    info.plan = next(reversed(render_recovery(task)), None)
    info.retry = _render_retry_progress(task) if not has_ended(task) else None
    explain = partial(_explain_blocked, caller) if task.state is State.BLOCKED else _EXPLAINERS[task.state]
    workflow = None if has_ended(task) else machine.workflows.get(task.id)
    if workflow is not None and workflow.waiting_for is not None and task.state is not State.READY:
        explain = partial(_explain_suspended, workflow)
    sentences = [
        *explain(task, machine, now, info),
        *_explain_workflow(task, machine, workflow),
        *_explain_time_limits(task, now),
    ]
    info.explanation = " ".join(f"{sentence[0].upper()}{sentence[1:]}." for sentence in sentences if sentence)
    return info


def _explain_suspended(
    workflow: WorkflowRecord, task: Task, machine: StateMachine, now: ClusterNow, info: ExplanationInfo
) -> Sequence[str]:
    cause, ready = (workflow.waiting_for or "").rstrip("."), f"`quorate task ready {task.id}`"
    if task.state is State.SCHEDULED:
        _explain_scheduled(task, machine, now, info)  # This fills in the times.
    children = [machine.tasks[child] for child in workflow.children[:MAX_LISTED_DEPENDENCIES] if child in machine.tasks]
    info.waits_for = [
        _render_dependency(child, machine, now) for child in children if child.namespace == task.namespace
    ]
    if workflow.hold == DIVERGED:
        return (
            f"the workflow has diverged from its journal, so it starts and compensates nothing: {cause}",
            "roll the code back or guard the change with `quorate.patched`, and check it with `quorate task replay`",
            f"then run {ready}" if task.state is State.HELD else f"the workflow is tried again at {info.until}",
        )
    if workflow.hold == "journal_full":
        return (
            f"the workflow is held, because its journal is full at {workflow.length:,} entries",
            f"raise `limits.journal_entries` or `limits.journal_bytes`, and run {ready}",
            "a long-lived workflow should call `quorate.restart` before its journal is full",
        )
    if workflow.hold:
        return f"the workflow is held, because {cause}", f"run {ready} to repeat it, or add `--skip` to omit it"
    ended = next((child for child in workflow.children if child not in machine.tasks), None)
    stopping = f"task {ended} has ended, but its handler or its children have not stopped yet" if ended else ""
    count = workflow.unread_signals
    unread = f"it has not read {count} of its signals; see `quorate task show {task.id}`" if count else ""
    return f"the workflow holds no worker and is waiting for {cause}", stopping, unread


def _explain_workflow(task: Task, machine: StateMachine, workflow: WorkflowRecord | None) -> Iterator[str]:
    if workflow is None:
        return
    if workflow.cancellation is not None:
        yield "it was asked to cancel and ends after its cleanup, which `quorate task cancel --force` skips"
    peers = [session.info for session in machine.sessions.values() if task.handler in session.info.handlers]
    if workflow.version and not any(workflow.version in versions_of(peer, task.handler) for peer in peers):
        yield f"it must continue on version {workflow.version} of {task.handler}, which no live peer has"
        yield "deploy that version again, or cancel the workflow with `--force`"


def _explain_held(task: Task, _machine: StateMachine, _now: ClusterNow, info: ExplanationInfo) -> Sequence[str]:
    if task.reason == "quarantined":
        summary = f"the task is quarantined because {task.peer_failures} peers failed while running it"
        return summary, f"investigate, then make it ready with POST /v1/tasks/{task.id}/ready or cancel it"
    if task.reason == "needs_intervention":
        plan = info.plan
        decided = f" (decided by {plan.strategy})" if plan is not None else ""
        summary = f"the task needs operator intervention{decided}{_error_suffix(task.error)}"
        return summary, f"make it ready with POST /v1/tasks/{task.id}/ready or cancel it"
    by = f" by {task.principal}" if task.principal else ""
    return f"the task was submitted{by} as held", f"make it ready with POST /v1/tasks/{task.id}/ready"


def _explain_scheduled(task: Task, machine: StateMachine, now: ClusterNow, info: ExplanationInfo) -> Sequence[str]:
    if not task.due_by_age:
        info.until = info.expected_start = format_time(task.due_ms)
        return (f"the task is scheduled to start no earlier than {info.until}",)
    left_ms = max(0, task.due_ms - machine.adjustments.downtime_ms - now.elapsed)
    left_s = left_ms / 1000
    info.until = info.expected_start = format_time(now.wall_ms - machine.adjustments.setback_ms + left_ms)
    if task.runtime is not None and task.runtime.delay_until_age == task.due_ms:
        return (f"the task is scheduled to start no earlier than {info.until}",)
    last = read_timeline(task)[-1].kind
    if last == "requeued":
        return (f"attempt {task.attempt} was lost with its peer; the next attempt starts in {left_s:.1f} s",)
    if info.retry is None or last == "snoozed":
        return (f"the handler snoozed the task; it runs again in {left_s:.1f} s",)
    retry = info.retry
    summary = f"attempt {task.attempt} failed{_error_suffix(task.error)}"
    return summary, f"retry {retry.number} of {retry.max} starts in {left_s:.1f} s"


def _explain_blocked(
    caller: Caller, task: Task, machine: StateMachine, now: ClusterNow, info: ExplanationInfo
) -> Sequence[str]:
    unfinished = [machine.tasks[dependency] for dependency in task.after if dependency in machine.tasks]
    dependencies = [dependency for dependency in unfinished if caller.allows("read", dependency.namespace)]
    info.waits_for = [
        _render_dependency(dependency, machine, now) for dependency in dependencies[:MAX_LISTED_DEPENDENCIES]
    ]
    states: dict[str, int] = {}
    for dependency in dependencies:
        states[dependency.state] = states.get(dependency.state, 0) + 1
    if len(dependencies) < len(unfinished):
        states["in other namespaces"] = len(unfinished) - len(dependencies)
    breakdown = ", ".join([f"{count} {state}" for state, count in states.items()])
    summary = (
        f"the task is waiting for {len(unfinished)} of its {len(task.after)} dependencies ({breakdown or 'just ended'})"
    )
    first = dependencies[0] if dependencies else None
    if first is None:
        return (summary,)
    return summary, f"the first is {first.id} ({first.handler}); run `quorate task why {first.id}` for details"


def _explain_running(task: Task, machine: StateMachine, now: ClusterNow, info: ExplanationInfo) -> Sequence[str]:
    elapsed_ms = max(0, now.wall_ms - wall_ms_of(task.started_stamp))
    expected_ms = machine.expected_ms(task.current_handler)
    left_ms = max(0, task.due_ms - machine.limits.attempt_grace_ms - now.elapsed) if task.due_ms else None
    checkpoints = machine.kv.checkpoints(task.id)
    phase = "failure" if task.runtime is not None and task.runtime.failing else "main"
    run = info.run = RunningAttemptInfo(
        task.peer,
        task.attempt,
        format_hlc(task.started_stamp),
        elapsed_ms / 1000,
        expected_ms / 1000 if expected_ms else None,
        None if left_ms is None else left_ms / 1000,
        None if checkpoints is None or not checkpoints.last else checkpoints.last,
        phase,
    )
    summary = f"attempt {run.attempt} has been running on peer {run.peer} since {run.since} ({run.elapsed_s:.1f} s)"
    failure_handler = f"it is running the failure handler {task.current_handler}" if phase == "failure" else ""
    typical = f"this handler usually takes about {run.expected_s:.1f} s" if run.expected_s else ""
    limit = f"the attempt times out in {run.timeout_left_s:.1f} s" if run.timeout_left_s is not None else ""
    checkpoint = f"a new attempt would resume from checkpoint {run.checkpoint}" if run.checkpoint else ""
    session_lost = (
        ""
        if task.peer in machine.sessions
        else f"the session of peer {task.peer} has ended, so the attempt will be stopped"
    )
    return summary, failure_handler, typical, limit, checkpoint, session_lost


def _explain_succeeded(task: Task, _machine: StateMachine, _now: ClusterNow, _info: ExplanationInfo) -> Sequence[str]:
    peer = f" on peer {task.peer}" if task.peer else ""
    return (f"attempt {task.attempt} succeeded{peer} at {format_hlc(task.ended_stamp)}",)


def _explain_failed(task: Task, machine: StateMachine, _now: ClusterNow, info: ExplanationInfo) -> Sequence[str]:
    summary = f"the task failed permanently at {format_hlc(task.ended_stamp)}{_error_suffix(task.error)}"
    plan = (
        (
            f"recovery strategy {info.plan.strategy} chose the action {info.plan.action} after attempt "
            f"{info.plan.attempt}"
        )
        if info.plan
        else ""
    )
    advice = f"retry it with POST /v1/tasks/{task.id}/retry"
    if task.runtime is not None and task.runtime.has_journal:
        workflow = machine.workflows.get(task.id)
        obstacle = "its journal is no longer retained" if workflow is None else workflow.obstacle
        advice = f"it cannot be retried, because {obstacle}" if obstacle else advice
    return summary, plan, _explain_failure_handler(task), advice


def _explain_failure_handler(task: Task) -> str:
    runtime = task.runtime
    if runtime is None or not runtime.failing or task.options is None or task.options.on_failure is None:
        return ""
    if runtime.handling_error is not None:
        return f"its failure handler {task.current_handler} failed as well{_error_suffix(runtime.handling_error)}"
    return f"its failure handler {task.current_handler} succeeded" if runtime.handled is not None else ""


def _explain_cancelled(task: Task, _machine: StateMachine, _now: ClusterNow, _info: ExplanationInfo) -> Sequence[str]:
    reason = f": {expand_message(task.reason)}" if task.reason else ""
    return (f"the task was cancelled at {format_hlc(task.ended_stamp)}{reason}",)


def _explain_time_limits(task: Task, now: ClusterNow) -> Sequence[str]:
    if has_ended(task):
        return ()
    sentences = []
    if task.deadline_ms:
        action = task.options.at_deadline if task.options is not None else "nothing"
        sentences.append(f"its deadline is {format_time(task.deadline_ms)}{_AT_DEADLINE[action]}")
    if task.runtime is not None and task.runtime.expires_at_ms:
        sentences.append(f"it expires unless it starts before {format_time(task.runtime.expires_at_ms)}")
    due = task.runtime.total_due if task.runtime is not None else 0
    if due:
        sentences.append(f"its total timeout expires in {max(0, due - now.elapsed) / 1000:.1f} s")
    return sentences


_AT_DEADLINE: Final = {
    "nothing": "",
    "cancel": ", when it will be cancelled",
    "escalate": ", when it will be escalated to the highest priority",
}


def _render_dependency(dependency: Task, machine: StateMachine, now: ClusterNow) -> DependencyInfo:
    remaining_ms: Ms | None = None
    expected_ms = machine.expected_ms(dependency.current_handler)
    if dependency.state is State.RUNNING and expected_ms:
        remaining_ms = max(0, expected_ms - (now.wall_ms - wall_ms_of(dependency.started_stamp)))
    reason = current_reason(dependency, machine)
    return DependencyInfo(
        dependency.id,
        dependency.state,
        reason,
        dependency.current_handler,
        dependency.attempt,
        None if remaining_ms is None else remaining_ms / 1000,
    )


def _render_retry_progress(task: Task) -> RetryProgressInfo | None:
    snoozes = task.runtime.snoozes if task.runtime is not None else 0
    if not task.failures and not snoozes:
        return None
    error = task.error or TaskError("", "")
    max_retries = task.retry.max if task.retry is not None else 0
    return RetryProgressInfo(
        task.failures, task.failures, max_retries, error.type, expand_message(error.message), snoozes
    )


def _error_suffix(error: TaskError | None) -> str:
    return f": {error.type}: {expand_message(error.message)}".rstrip(". ") if error is not None else ""


MAX_NAMED_PEERS: Final = 5
"""Maximum number of peers named in the text. The structured fields list all of them."""


def explain_ready(task: Task, machine: StateMachine, now: ClusterNow, info: ExplanationInfo) -> Sequence[str]:
    """Fill in the fields of `info` for a ready task and return the sentences of the explanation."""
    eligibility = machine.explain(task)
    info.position = QueuePositionInfo(
        eligibility.ahead,
        task.namespace,
        task.queue,
        task.priority,
        task.runtime.inherited_priority if task.runtime is not None else None,
        eligibility.priority_offset_ms / 1000,
        max(0, now.wall_ms - wall_ms_of(task.ready_stamp)) / 1000,
        format_time(task.deadline_ms) if task.deadline_ms else None,
    )
    info.peers = [
        PeerEligibilityInfo(peer.peer, peer.blocking_reason or None, peer.missing) for peer in eligibility.peers
    ]
    if info.reason is not None:
        parts = _READY_EXPLAINERS.get(info.reason, _explain_other)(task, machine, now, eligibility, info)
        return *parts, _describe_position(info.position, eligibility)
    if eligibility.run_ms and eligibility.slots:
        waves = eligibility.ahead // eligibility.slots
        busy = all(peer.blocking_reason for peer in eligibility.peers)
        info.expected_start = format_time(now.wall_ms + (waves + busy) * eligibility.run_ms)
    return (
        _describe_availability(eligibility),
        _describe_position(info.position, eligibility),
        _describe_expected_start(info, eligibility),
    )


def _describe_availability(eligibility: TaskExplanation) -> str:
    free = [peer.peer for peer in eligibility.peers if not peer.blocking_reason]
    if free:
        return f"the task can start now on {_join_peers(free)}"
    busy = [peer.peer for peer in eligibility.peers if peer.blocking_reason == "busy"]
    if busy:
        return f"all eligible peers are busy ({_join_peers(busy)}); the task starts when a slot is free"
    return f"no peer can run the task now: {_describe_blocked_peers(eligibility)}"


def _describe_position(position: QueuePositionInfo, eligibility: TaskExplanation) -> str:
    inherited = (
        f" ({position.inherited_priority} inherited from its dependents)"
        if position.inherited_priority is not None
        else ""
    )
    ahead = f"{eligibility.ahead} tasks are ahead of it" if eligibility.ahead else "it is first"
    return (
        f"{ahead} in queue {position.queue} of namespace {position.namespace}; "
        f"its priority is {position.priority}{inherited}, "
        f"and it has waited for {position.waiting_s:.1f} s"
    )


def _describe_expected_start(info: ExplanationInfo, eligibility: TaskExplanation) -> str:
    if info.expected_start is None:
        return ""
    typical = f"its handler usually takes about {eligibility.run_ms / 1000:.1f} s"
    return f"{typical}, so it should start by {info.expected_start}"


def _explain_paused(
    _task: Task, _machine: StateMachine, _now: ClusterNow, eligibility: TaskExplanation, info: ExplanationInfo
) -> Sequence[str]:
    info.blocked_by = BlockerInfo(
        "paused",
        pauses=[
            PauseInfo(pause.kind, pause.name, pause.reason, pause.principal, format_hlc(pause.since_stamp))
            for pause in eligibility.pauses
        ],
    )
    return [
        f"{pause.kind} {pause.name}".rstrip()
        + f" has been paused since {format_hlc(pause.since_stamp)}"
        + (f" by {pause.principal}" if pause.principal else "")
        + (f": {pause.reason}" if pause.reason else "")
        for pause in eligibility.pauses
    ] or ["the task is blocked by a pause"]


def _explain_quota(
    task: Task, _machine: StateMachine, _now: ClusterNow, eligibility: TaskExplanation, info: ExplanationInfo
) -> Sequence[str]:
    running, allowed = eligibility.quota or (0, 0)
    info.blocked_by = BlockerInfo("quota", running=running, allowed=allowed)
    return [f"namespace {task.namespace} has reached its quota of {allowed} concurrent tasks ({running} running)"]


def _explain_throttled(
    task: Task, machine: StateMachine, now: ClusterNow, eligibility: TaskExplanation, info: ExplanationInfo
) -> Sequence[str]:
    throttle = eligibility.throttle
    if throttle is None:
        return _explain_other(task, machine, now, eligibility, info)
    info.blocked_by = BlockerInfo(
        "throttled",
        key=throttle.key,
        allowed=throttle.running or None,
        starts=throttle.starts or None,
        per_s=throttle.per_ms / 1000 if throttle.per_ms else None,
    )
    limits = []
    if throttle.running:
        limits.append(f"{throttle.running} concurrent attempts")
    if throttle.starts:
        limits.append(f"{throttle.starts} starts in {throttle.per_ms / 1000:g} s")
    return [
        f"throttle {throttle.key!r} limits its tasks to {' and '.join(limits)}",
        f"{eligibility.ahead} throttled tasks are ahead of it",
    ]


def _explain_circuit_open(
    task: Task, machine: StateMachine, now: ClusterNow, eligibility: TaskExplanation, info: ExplanationInfo
) -> Sequence[str]:
    breaker = eligibility.breaker
    if breaker is None:
        return _explain_other(task, machine, now, eligibility, info)
    left_ms = max(0, breaker.due - now.elapsed)
    until = format_time(now.wall_ms + left_ms) if breaker.state == "open" else None
    info.blocked_by = BlockerInfo("circuit_open", key=breaker.name, since=format_hlc(breaker.since), until=until)
    next_step = f"trial attempts start at {until}" if until else "trial attempts are in progress"
    return [
        (
            f"the circuit breaker of handler {breaker.name} opened at {format_hlc(breaker.since)} after repeated "
            f"failures; {next_step}"
        )
    ]


def _explain_no_suitable_peer(
    task: Task, _machine: StateMachine, _now: ClusterNow, eligibility: TaskExplanation, info: ExplanationInfo
) -> Sequence[str]:
    info.blocked_by = BlockerInfo("no_suitable_peer")
    with_handler = [peer for peer in eligibility.peers if peer.blocking_reason != "no_handler"]
    if not with_handler:
        return [f"no live peer has the handler {task.current_handler!r}; start a peer that has it"]
    return [f"no live peer is suitable: {_describe_blocked_peers(eligibility)}"]


def _explain_no_free_peer(
    task: Task, machine: StateMachine, now: ClusterNow, eligibility: TaskExplanation, info: ExplanationInfo
) -> Sequence[str]:
    reserving_peer = machine.reserving_peer(task, now.elapsed)
    info.blocked_by = BlockerInfo("no_free_peer", reserved_on=reserving_peer)
    parts = [f"the required resources are in use by other attempts: {_describe_blocked_peers(eligibility)}"]
    if reserving_peer:
        parts.append(f"peer {reserving_peer} is reserving capacity for the task because it has waited a long time")
    return parts


def _explain_other(
    _task: Task, _machine: StateMachine, _now: ClusterNow, eligibility: TaskExplanation, info: ExplanationInfo
) -> Sequence[str]:
    info.blocked_by = BlockerInfo(info.reason or "")
    return [f"the task is blocked ({info.reason}): {_describe_blocked_peers(eligibility)}"]


def _explain_attempt_stopping(
    _task: Task, _machine: StateMachine, _now: ClusterNow, _eligibility: TaskExplanation, info: ExplanationInfo
) -> Sequence[str]:
    info.blocked_by = BlockerInfo("attempt_stopping")
    return ["an earlier attempt of this task, or of one with the same unique key, has not stopped yet"]


_READY_EXPLAINERS: Final[
    Mapping[str, Callable[[Task, StateMachine, ClusterNow, TaskExplanation, ExplanationInfo], Sequence[str]]]
] = {
    "attempt_stopping": _explain_attempt_stopping,
    "paused": _explain_paused,
    "quota": _explain_quota,
    "throttled": _explain_throttled,
    "circuit_open": _explain_circuit_open,
    "no_suitable_peer": _explain_no_suitable_peer,
    "no_free_peer": _explain_no_free_peer,
}


def _describe_blocked_peers(eligibility: TaskExplanation) -> str:
    blocked = [peer for peer in eligibility.peers if peer.blocking_reason]
    parts = [
        f"{peer.peer} (unmet requirement: {', '.join(peer.missing)})"
        if peer.missing
        else f"{peer.peer} ({peer.blocking_reason})"
        for peer in blocked[:MAX_NAMED_PEERS]
    ]
    return ", ".join(parts) + (f" and {len(blocked) - MAX_NAMED_PEERS} more" if len(blocked) > MAX_NAMED_PEERS else "")


def _join_peers(peers: Sequence[str]) -> str:
    shown = ", ".join(peers[:MAX_NAMED_PEERS])
    return shown if len(peers) <= MAX_NAMED_PEERS else f"{shown} and {len(peers) - MAX_NAMED_PEERS} more"


_EXPLAINERS: Final[Mapping[State, Callable[[Task, StateMachine, ClusterNow, ExplanationInfo], Sequence[str]]]] = {
    State.HELD: _explain_held,
    State.SCHEDULED: _explain_scheduled,
    State.READY: explain_ready,
    State.RUNNING: _explain_running,
    State.SUCCEEDED: _explain_succeeded,
    State.FAILED: _explain_failed,
    State.CANCELLED: _explain_cancelled,
}
