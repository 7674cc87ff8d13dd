"""Why a task is where it is: a few sentences for somebody who has never met us, and the same as fields.

Law: nothing is guessed. What is told of a ready task comes from the gates that decide; a time is told only if it
follows from what is known. The words may change, the fields and the reasons do not.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

import msgspec

from quorate.node.http.ports import MachineView
from quorate.node.http.tasks.explain_ready import BlockerInfo, PeerEligibilityInfo, QueuePositionInfo, explain_ready
from quorate.node.http.tasks.task_info import (
    RecoveryPlanInfo,
    current_reason,
    format_hlc,
    format_time,
    has_ended,
    read_timeline,
    render_recovery,
)
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.task import Ms, State, Task, TaskError, TaskId

MAX_LISTED_DEPENDENCIES: Final = 20


class DependencyInfo(msgspec.Struct):
    """A task that has not ended and that this one comes after. `expected_s`: how long it will still run."""

    id: str
    state: str
    reason: str | None = None
    handler: str = ""
    attempt: int = 0
    expected_s: float | None = None


class RunningAttemptInfo(msgspec.Struct):
    """The attempt that runs. `expected_s`: how long such attempts take, null: not known yet. `timeout_left_s`: null:
    none."""

    peer: str
    attempt: int
    since: str
    ran_s: float
    expected_s: float | None
    timeout_left_s: float | None
    checkpoint: int | None
    """Number of the last checkpoint it has saved."""
    phase: str
    """`main`, or `failure`: it runs the failure handler."""


class RetryProgressInfo(msgspec.Struct):
    """What has failed so far. `number` of `max` retries comes next."""

    failures: int
    number: int
    max: int
    error: str
    message: str
    snoozes: int


class TaskGroupInfo(msgspec.Struct):
    id: str
    mode: str
    phase: str
    stage: str


class ExplanationInfo(msgspec.Struct):
    """`why` in words; the rest is what it says. `until`: it moves on then by itself. `expected_start`: if nothing
    comes between, and if it can be told."""

    id: str
    state: State
    reason: str | None
    why: str
    waits_for: Sequence[DependencyInfo] = ()
    until: str | None = None
    expected_start: str | None = None
    place: QueuePositionInfo | None = None
    peers: Sequence[PeerEligibilityInfo] = ()
    obstacle: BlockerInfo | None = None
    run: RunningAttemptInfo | None = None
    retry: RetryProgressInfo | None = None
    plan: RecoveryPlanInfo | None = None
    group: TaskGroupInfo | None = None


def explain_task(task: Task, machine: MachineView) -> ExplanationInfo:
    told = ExplanationInfo(task.id, task.state, current_reason(task, machine), "")
    told.plan, told.group = next(reversed(render_recovery(task)), None), _render_group(task, machine)
    told.retry = _render_retry_progress(task) if not has_ended(task) else None
    sentences = [*_EXPLAINERS[task.state](task, machine, told), *_explain_time_limits(task, machine)]
    told.why = " ".join(f"{sentence[0].upper()}{sentence[1:]}." for sentence in sentences if sentence)
    return told


# --- by state ---------------------------------------------------------------------------------------------------------


def _explain_held(task: Task, _machine: MachineView, told: ExplanationInfo) -> Sequence[str]:
    if task.reason == "quarantined":
        what = f"{task.peer_failures} peers died while they ran it, so it is suspected of killing them"
        return what, f"look at it, then POST /v1/tasks/{task.id}/ready lets it run again, /cancel ends it"
    if task.reason == "needs_person":
        plan = told.plan
        decided = f", as {plan.strategy} decided" if plan is not None else ""
        what = f"it waits for a person{decided}{_error_suffix(task.error)}"
        return what, f"POST /v1/tasks/{task.id}/ready lets it run again, /cancel ends it"
    by = f" by {task.principal}" if task.principal else ""
    return f"it was submitted{by} to be held", f"POST /v1/tasks/{task.id}/ready lets it go"


def _explain_scheduled(task: Task, machine: MachineView, told: ExplanationInfo) -> Sequence[str]:
    if not task.due_by_elapsed:
        told.until = told.expected_start = format_time(task.due_ms)
        return (f"it may not start before {told.until}, as was asked",)
    left_s = max(0, task.due_ms - machine.elapsed) / 1000
    told.until = told.expected_start = format_time(wall_ms_of(machine.stamp) + max(0, task.due_ms - machine.elapsed))
    last = read_timeline(task)[-1].kind
    if last == "requeued":
        return (f"attempt {task.attempt} was lost with its peer; another one begins in {left_s:.1f} s",)
    if told.retry is None or last == "snoozed":
        return (f"its handler asked to be run again later; that is in {left_s:.1f} s",)
    retry = told.retry
    what = f"attempt {task.attempt} failed{_error_suffix(task.error)}"
    return what, f"retry {retry.number} of {retry.max} comes in {left_s:.1f} s"


def _explain_blocked(task: Task, machine: MachineView, told: ExplanationInfo) -> Sequence[str]:
    needs = [machine.tasks[need] for need in task.after if need in machine.tasks]
    told.waits_for = [_render_dependency(need, machine) for need in needs[:MAX_LISTED_DEPENDENCIES]]
    states: dict[State, int] = {}
    for need in needs:
        states[need.state] = states.get(need.state, 0) + 1
    how_far = ", ".join([f"{count} {state}" for state, count in states.items()])
    what = f"it waits for {len(needs)} of the {len(task.after)} tasks it comes after ({how_far or 'just ended'})"
    first = needs[0] if needs else None
    if first is None:
        return (what,)
    return what, f"the first is {first.id}, {first.handler}; `quorate why {first.id}` says why that is not done"


def _explain_ready(task: Task, machine: MachineView, told: ExplanationInfo) -> Sequence[str]:
    return explain_ready(task, machine, told)


def _explain_running(task: Task, machine: MachineView, told: ExplanationInfo) -> Sequence[str]:
    ran_ms = max(0, wall_ms_of(machine.stamp) - wall_ms_of(task.started_stamp))
    expected_ms = machine.expected_ms(task.current_handler)
    left_ms = max(0, task.due_ms - machine.limits.attempt_grace_ms - machine.elapsed) if task.due_ms else None
    saved = machine.kv.checkpoints(task.id)
    phase = "failure" if task.runtime is not None and task.runtime.failing else "main"
    run = told.run = RunningAttemptInfo(
        task.peer,
        task.attempt,
        format_hlc(task.started_stamp),
        ran_ms / 1000,
        expected_ms / 1000 if expected_ms else None,
        None if left_ms is None else left_ms / 1000,
        None if saved is None or not saved.last else saved.last,
        phase,
    )
    what = f"attempt {run.attempt} runs on peer {run.peer} since {run.since}, for {run.ran_s:.1f} s"
    of_failure = f"it is that of the failure handler {task.current_handler}" if phase == "failure" else ""
    usual = f"such attempts take about {run.expected_s:.1f} s" if run.expected_s else ""
    limit = f"its timeout is in {run.timeout_left_s:.1f} s" if run.timeout_left_s is not None else ""
    kept = f"it has saved checkpoint {run.checkpoint}, from which another attempt would go on" if run.checkpoint else ""
    alone = "" if task.peer in machine.sessions else f"peer {task.peer} has no session any more; the attempt will end"
    return what, of_failure, usual, limit, kept, alone


def _explain_succeeded(task: Task, _machine: MachineView, _told: ExplanationInfo) -> Sequence[str]:
    peer = f" on peer {task.peer}" if task.peer else ""
    return (f"attempt {task.attempt} succeeded{peer} at {format_hlc(task.ended_stamp)}",)


def _explain_failed(task: Task, _machine: MachineView, told: ExplanationInfo) -> Sequence[str]:
    what = f"it failed for good at {format_hlc(task.ended_stamp)}{_error_suffix(task.error)}"
    plan = f"{told.plan.strategy} decided on {told.plan.action} after attempt {told.plan.attempt}" if told.plan else ""
    return (
        what,
        plan,
        _explain_failure_handler(task),
        f"POST /v1/tasks/{task.id}/retry gives it a fresh round of attempts",
    )


def _explain_failure_handler(task: Task) -> str:
    """What became of the failure handler."""
    course = task.runtime
    if course is None or not course.failing or task.options is None or task.options.on_failure is None:
        return ""
    if course.handling_error is not None:
        return f"its failure handler {task.current_handler} failed as well{_error_suffix(course.handling_error)}"
    return f"its failure handler {task.current_handler} succeeded" if course.handled is not None else ""


def _explain_cancelled(task: Task, _machine: MachineView, _told: ExplanationInfo) -> Sequence[str]:
    return (f"it was cancelled at {format_hlc(task.ended_stamp)}{': ' + task.reason if task.reason else ''}",)


# --- what is told in any state ----------------------------------------------------------------------------------------


def _explain_time_limits(task: Task, machine: MachineView) -> Sequence[str]:
    """The times that will end it."""
    if has_ended(task):
        return ()
    words = []
    if task.deadline_ms:
        then = task.options.at_deadline if task.options is not None else "nothing"
        words.append(f"its deadline is {format_time(task.deadline_ms)}{_AT_DEADLINE[then]}")
    due = task.runtime.total_due if task.runtime is not None else 0
    if due:
        words.append(f"its total timeout is in {max(0, due - machine.elapsed) / 1000:.1f} s")
    return words


_AT_DEADLINE: Final = {
    "nothing": "",
    "cancel": ", and then it is cancelled",
    "raise": ", and then it gets the highest priority",
}


def _render_dependency(need: Task, machine: MachineView) -> DependencyInfo:
    left: Ms | None = None
    expected_ms = machine.expected_ms(need.current_handler)
    if need.state is State.RUNNING and expected_ms:
        left = max(0, expected_ms - (wall_ms_of(machine.stamp) - wall_ms_of(need.started_stamp)))
    reason = current_reason(need, machine)
    return DependencyInfo(
        need.id, need.state, reason, need.current_handler, need.attempt, None if left is None else left / 1000
    )


def _render_retry_progress(task: Task) -> RetryProgressInfo | None:
    snoozes = task.runtime.snoozes if task.runtime is not None else 0
    if not task.failures and not snoozes:
        return None
    error = task.error or TaskError("", "")
    most = task.retry.max if task.retry is not None else 0
    return RetryProgressInfo(task.failures, task.failures, most, error.type, error.message, snoozes)


def _render_group(task: Task, machine: MachineView) -> TaskGroupInfo | None:
    if task.options is None or not task.options.group:
        return None
    group = machine.groups.get(TaskId(task.options.group))
    if group is None:
        return None
    return TaskGroupInfo(group.id, group.mode, group.phase, task.options.stage)


def _error_suffix(error: TaskError | None) -> str:
    return f": {error.type}: {error.message}".rstrip(". ") if error is not None else ""


_EXPLAINERS: Final[Mapping[State, Callable[[Task, MachineView, ExplanationInfo], Sequence[str]]]] = {
    State.HELD: _explain_held,
    State.SCHEDULED: _explain_scheduled,
    State.BLOCKED: _explain_blocked,
    State.READY: _explain_ready,
    State.RUNNING: _explain_running,
    State.SUCCEEDED: _explain_succeeded,
    State.FAILED: _explain_failed,
    State.CANCELLED: _explain_cancelled,
}
