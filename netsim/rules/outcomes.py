"""What must happen to a task that fails, is cancelled or loses its attempt. These functions change nothing.

Two keys of `Change.fields` are not attributes of the task. `entry` is the journal entry that comes with the event.
`revokes` is set if the handler may still be running, and says whether its stack is to be added to the error.
"""

from typing import Any

from quorate.consensus.fsm.workflows import runs
from quorate.netsim.rules.model import CANCELLED, FAILED, HELD, READY, SCHEDULED, Change, Model, TaskModel
from quorate.scheduling.model import journal as j
from quorate.scheduling.model.lifecycle import DIVERGED
from quorate.scheduling.model.task import State, TaskError
from quorate.scheduling.policy.retry import next_failure_handler_retry_ms, next_retry_ms


def change(kind: str, state: State | None = None, /, **fields: Any) -> Change:
    return Change(kind, state, fields)


def with_fields(base: Change, **fields: Any) -> Change:
    return base._replace(fields=fields | base.fields)


def final_action(task: TaskModel) -> str:
    return "failure_handler" if task.options.on_failure and not task.is_failing else "fail"


def decide(task: TaskModel, failure: str, default: str) -> tuple[str, int]:
    """Return the action and the delay that a recovery strategy has chosen for a failure at the submission."""
    for each in () if task.is_failing else task.options.precomputed_recovery:
        if each.failure == failure:
            return each.action or default, each.delay_ms
    return default, 0


def give_up(task: TaskModel, action: str, error: str, reason: str = "") -> Change:
    """Hold a task, start its failure handler or fail it. The errors of a failure handler never replace the first."""
    if task.is_failing:
        error, reason = task.error, ""
    if action == "hold":
        return change("parked", HELD, error=error, reason="needs_intervention")
    if action == "failure_handler" == final_action(task):
        unlimited: dict[str, Any] = {"total_at": 0, "expiry": None, "awaits_dependencies": False}
        return change("failing", READY, error=error, is_failing=True, failures=0, **unlimited)
    return change("failed", FAILED, error=error, reason=reason)


def fail_from_outside(task: TaskModel, failure: str, error: str, reason: str = "") -> Change:
    action, _ = decide(task, failure, final_action(task))
    return give_up(task, action, error, reason)


def fail_attempt(model: Model, task: TaskModel, cause: TaskError, action: str, delay_ms: int) -> Change:
    """Apply the decision about a failed attempt. A started workflow survives errors that it has not raised."""
    error = cause.type
    if task.journal.is_started and not task.is_failing:
        if error != task.raised_type and (survival := _survive(model, task, error, cause.traceback)):
            return survival
        if task.raised_type is not None and action == "retry":
            action = final_action(task)
    if error == "UnknownHandler" and task.request.has_recorded_arguments and not task.is_failing:
        return stall(model, task, DIVERGED)
    if action == "retry":
        outcome = _delay(model, "retrying", delay_ms, error=task.error if task.is_failing else error)
    else:
        outcome = give_up(task, action, error)
    return with_fields(outcome, failures=task.failures + 1, stalled_age=None)


def _delay(model: Model, kind: str, delay_ms: int, **fields: Any) -> Change:
    return change(kind, SCHEDULED, reason="retrying", wake=(model.store.age + delay_ms, True), **fields)


def _survive(model: Model, task: TaskModel, error: str, stack: str) -> Change | None:
    if error == "TimeoutError" and not task.has_timed_out:
        return change("suspended", READY, has_timed_out=True, entry=(j.TimedOut, None, stack), ready_at=task.ready_at)
    if error == "ProcessDied" and task.peer_failures + 1 < model.store.bounds.poison_limit:
        return change("handed_back", READY, peer_failures=task.peer_failures + 1)
    if error == "ProcessDied":
        return change("quarantined", HELD, peer_failures=task.peer_failures + 1, reason="quarantined")
    return stall(model, task, DIVERGED) if error == "UnknownHandler" and task.journal.seen else None


def fail_by_policy(model: Model, task: TaskModel, error: TaskError, *, is_final: bool = False) -> Change:
    if task.is_failing:
        delay_ms = next_failure_handler_retry_ms(task.id, task.failures + 1, error)
    else:
        delay_ms = next_retry_ms(task.request.retry, task.id, task.failures + 1, error)
    action = final_action(task) if delay_ms is None or is_final else "retry"
    return fail_attempt(model, task, error, action, delay_ms or 0)


def lose_attempt(model: Model, task: TaskModel, *, is_poison: bool) -> Change:
    action, delay_ms = decide(task, "poison", "hold") if is_poison else decide(task, "peer_lost", "retry")
    if action == "retry":
        return _delay(model, "requeued", delay_ms) if delay_ms else change("requeued", READY)
    if action == "hold" and is_poison:
        return change("quarantined", HELD, reason="quarantined")
    return give_up(task, action, "PeerLost")


def stall(model: Model, task: TaskModel, hold: str) -> Change:
    """Try a task again after a growing delay, and hold it once a rolling deploy would be over."""
    age = model.store.age
    since = age if task.stalled_age is None else task.stalled_age
    delay_ms = min(max(age - since, runs.MIN_DIVERGENCE_DELAY_MS), runs.MAX_DIVERGENCE_DELAY_MS)
    is_patient = age - since < runs.DIVERGENCE_PATIENCE_MS and hold != j.CHANGED_CALL
    reason = DIVERGED if hold == j.CHANGED_CALL else hold
    state = SCHEDULED if is_patient else HELD
    return change("suspended", state, reason=reason, hold=hold, stalled_age=since, wake=(age + delay_ms, True))


def can_clean_up(task: TaskModel) -> bool:
    """Return whether a task is a workflow that is cancelled by request. A retry that has not run yet is not."""
    if task.is_failing or not (task.journal.is_started or task.restarts):
        return False
    return task.cancellation is not None or not (task.awaits_turn or task.queued_throttle)


def cancel(reason: str) -> Change:
    return change("cancelled", CANCELLED, reason=reason, revokes=True)


def cancel_gracefully(task: TaskModel, reason: str) -> Change | None:
    """Return the effect of a cancellation, or None if the workflow is already cleaning up."""
    if task.dropped_signals and task.error:  # Only the retry of a failed run can still read them.
        return change("failed", FAILED, revokes=False)
    if not can_clean_up(task):
        return cancel(reason)
    return None if task.cancellation is not None else request_cancellation(task, reason)


def request_cancellation(task: TaskModel, reason: str) -> Change:
    fields: dict[str, Any] = {"cancellation": reason[: j.TEXT_MAX], "is_cancellation_new": True, "total_at": 0}
    return change("cancel_requested", task.state, entry=(j.CancelRequested, None), **fields)
