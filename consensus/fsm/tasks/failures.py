"""What follows when an attempt has failed, or a task for a cause outside its attempts: the exception path.

Laws:
- A decision is carried out as it came (`Planned`); without one the state's own rule decides: retries while there are
  some, then the failure handler, then failed.
- The failure handler's attempts are further attempts of the same task, each under its own fence. However they end, the
  task ends `failed`, with its own error; what the handler returned or raised stands beside it.
- Each failure leaves a plan in the course, and what became of it.
"""

from quorate.consensus.fsm.resources import breakers, rollouts
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import transitions
from quorate.consensus.fsm.tasks.group_members import record_member_failure
from quorate.consensus.fsm.tasks.recovery_plans import add_plan, close_plan
from quorate.consensus.protocol.commands import PlannedRecovery, SnoozeAttempt
from quorate.scheduling.model.outcomes import SNOOZES_MAX
from quorate.scheduling.model.task import Task, TaskError, TaskRuntime
from quorate.scheduling.policy.recovery import BUILT_IN, TIMEOUT_ERROR_TYPE, FailureType, RecoveryAction
from quorate.scheduling.policy.retry import next_failure_handler_retry_ms, next_retry_ms


def succeed(store: Store, task: Task, result: bytes) -> None:
    """The attempt has succeeded: the task, or the handling of its failure."""
    if store.breakers.records:
        breakers.record_success(store, task)
    if store.rollouts.records:
        rollouts.record_outcome(store, task, "succeeded")
    course = task.runtime
    if course is None:
        transitions.succeed(store, task, result)
        return
    store.tasks.touch(task.id)
    close_plan(task, "succeeded")
    if not course.failing:
        transitions.succeed(store, task, result)
        return
    course.handled, course.handling_error = result, None
    _end_failed(store, task)


def fail_attempt(
    store: Store, task: Task, error: TaskError, retry_ms: int | None, planned: PlannedRecovery | None
) -> None:
    """A failed attempt counts; what follows was decided by a strategy, or is by rule."""
    failures = task.failures + 1
    if task.options is not None and task.options.group:
        record_member_failure(store, task, error)
    if planned is None:
        if retry_ms is not None and (
            is_in_failure_handler(task) or (task.retry is not None and failures <= task.retry.max)
        ):
            planned = PlannedRecovery("handler_error", "retry", BUILT_IN, retry_ms)
        else:
            planned = PlannedRecovery("handler_error", _final_action(task), BUILT_IN)
    if planned.counts:
        breakers.record_failure(store, task)
        if store.rollouts.records:
            rollouts.record_outcome(store, task, "failed")
    store.tasks.touch(task.id)
    close_plan(task, "failed again")
    task.failures = failures
    add_plan(store, task, planned)
    _apply_decision(store, task, error, planned)


def fail_by_policy(store: Store, task: Task, error: TaskError, failure: FailureType = "handler_error") -> None:
    """A failed attempt that the state itself has found, retried by the task's own rule."""
    failures = task.failures + 1
    if is_in_failure_handler(task):
        delay_ms = next_failure_handler_retry_ms(task.id, failures, error)
    else:
        delay_ms = next_retry_ms(task.retry, task.id, failures, error)
    action: RecoveryAction = _final_action(task) if delay_ms is None else "retry"
    fail_attempt(store, task, error, None, PlannedRecovery(failure, action, BUILT_IN, delay_ms or 0))


def time_out(store: Store, task: Task) -> None:
    """The peer has not ended the attempt in time: it is taken away."""
    message = f"attempt {task.attempt} was not ended within its timeout of {task.timeout_ms} ms and a grace"
    fail_by_policy(store, task, TaskError(TIMEOUT_ERROR_TYPE, message), "timeout")


def fail_task(store: Store, task: Task, error: TaskError, reason: str, failure: FailureType) -> None:
    """Fail a task, from any state, for a cause outside its attempts: its failure handler is next, if it has one."""
    store.tasks.touch(task.id)
    close_plan(task, "failed again")
    planned = decision_for(task, failure, _final_action(task))
    if failure == "deadline" or planned.action != "fail" or planned.strategy != BUILT_IN:
        add_plan(store, task, planned)
    if is_in_failure_handler(task):
        _end_failed(store, task)
    elif planned.action == "hold":
        task.error = error
        if failure == "deadline":
            _stop_total_timeout(store, task)
        transitions.park(store, task, f"{planned.strategy}: {error.type}")
    elif planned.action == "failure_handler" and _has_failure_handler(task):
        _start_failure_handler(store, task, error)
    else:
        transitions.fail(store, task, error, reason)


def recover_lost_attempt(store: Store, task: Task, failure: FailureType, detail: str) -> None:
    """An attempt was lost with its peer: the task is run again, or suspected (`poison`) and kept from further peers,
    unless a strategy has decided otherwise beforehand."""
    store.tasks.touch(task.id)
    close_plan(task, "failed again")
    planned = decision_for(task, failure, "hold" if failure == "poison" else "retry")
    add_plan(store, task, planned)
    if planned.action == "retry" and planned.delay_ms:
        transitions.requeue_later(store, task, planned.delay_ms, detail)
    elif planned.action == "retry":
        transitions.requeue(store, task, "requeued", detail)
    elif planned.action == "hold" and failure == "poison":
        transitions.quarantine(store, task, f"{detail}; {task.peer_failures} peers were lost with it")
    else:
        _apply_decision(store, task, TaskError("PeerLost", detail), planned)


def decision_for(task: Task, failure: FailureType, by_rule: RecoveryAction) -> PlannedRecovery:
    """What a strategy has decided beforehand for a failure that the state finds; else the state's own rule."""
    if task.options is not None and not is_in_failure_handler(task):
        for one in task.options.foreseen:
            if one.failure == failure:
                return PlannedRecovery(failure, one.action or by_rule, one.strategy, one.delay_ms, one.recovery_ms)
    return PlannedRecovery(failure, by_rule, BUILT_IN)


def snooze(store: Store, task: Task, ending: SnoozeAttempt) -> None:
    """The handler wants to be run later. One that never comes to an end fails."""
    store.tasks.touch(task.id)
    course = _ensure_runtime(task)
    if course.snoozes >= SNOOZES_MAX:
        fail_by_policy(store, task, TaskError("TooManySnoozes", f"it has snoozed {SNOOZES_MAX:,} times"))
        return
    course.snoozes += 1
    transitions.snooze(store, task, ending.delay_ms, ending.reason)


def is_in_failure_handler(task: Task) -> bool:
    """Whether its attempts are those of its failure handler."""
    return task.runtime is not None and task.runtime.failing


def reset_for_retry(task: Task) -> None:
    """A fresh round: as if nothing had failed yet. The plans of earlier rounds stay to be seen."""
    course = task.runtime
    if course is not None:
        course.failing, course.main_failures, course.snoozes = False, 0, 0
        course.handled = course.handling_error = None
        course.island_stamp = 0


def _stop_total_timeout(store: Store, task: Task) -> None:
    """Its total timeout has run out, and must not do so again while somebody thinks about it."""
    store.timers.unwatch(task)
    _ensure_runtime(task).total_due = 0
    store.timers.watch(task)


def _has_failure_handler(task: Task) -> bool:
    return task.options is not None and task.options.on_failure is not None


def _final_action(task: Task) -> RecoveryAction:
    return "failure_handler" if _has_failure_handler(task) and not is_in_failure_handler(task) else "fail"


def _apply_decision(store: Store, task: Task, error: TaskError, planned: PlannedRecovery) -> None:
    if planned.action == "retry":
        _record_error(task, error)
        transitions.reschedule(store, task, planned.delay_ms, error.type)
    elif planned.action == "hold":
        _record_error(task, error)
        transitions.park(store, task, f"{planned.strategy}: {error.type}")
    elif is_in_failure_handler(task):
        _record_error(task, error)
        _end_failed(store, task)
    elif planned.action == "failure_handler" and _has_failure_handler(task):
        _start_failure_handler(store, task, error)
    else:
        transitions.fail(store, task, error, "")


def _record_error(task: Task, error: TaskError) -> None:
    """The task's own error is not lost for those of its failure handler."""
    if task.runtime is not None and task.runtime.failing:
        task.runtime.handling_error = error
    else:
        task.error = error


def _start_failure_handler(store: Store, task: Task, error: TaskError) -> None:
    """Nothing holds the failure handler up: neither dependencies nor the total timeout of what has failed already."""
    transitions.stop(store, task)
    if task.options is not None:
        store.timers.unwatch(task)
    course = _ensure_runtime(task)
    course.failing, course.main_failures, course.total_due = True, task.failures, 0
    task.failures = task.pending_dependencies = 0
    task.error = error
    if task.options is not None:
        store.timers.watch(task)
    transitions.start_failure_handler(store, task, error.type)


def _end_failed(store: Store, task: Task) -> None:
    error = task.error or TaskError("Failed", "it had failed")
    transitions.fail(store, task, error, "")


def _ensure_runtime(task: Task) -> TaskRuntime:
    if task.runtime is None:
        task.runtime = TaskRuntime()
    return task.runtime
