"""Failure handling for tasks: retries, failure handlers, holds and snoozes.

Invariants:
- If the peer that reports a failure includes a recovery strategy's decision, that decision is applied. Otherwise the
  default policy uses the remaining retries, then runs the failure handler, then fails the task.
- A failure handler runs as further attempts of the same task, each with its own fencing token. The task always ends
  `failed` with its original error. The failure handler's result or error is stored separately.
- The task keeps a record (recovery plan) of what was decided after each failure and whether it worked.
"""

from msgspec.structs import replace

from quorate.consensus.fsm.lifecycle import timers, transitions
from quorate.consensus.fsm.lifecycle.peer_failures import add_plan, close_plan
from quorate.consensus.fsm.lifecycle.transitions import NEEDS_INTERVENTION, QUARANTINED
from quorate.consensus.fsm.resources import breakers, rollouts
from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import record_from
from quorate.consensus.fsm.tasks import endings
from quorate.consensus.fsm.workflows import closing, journals, runs, signals
from quorate.consensus.protocol.commands import PlannedRecovery, Requeue, SnoozeAttempt
from quorate.scheduling.messages import Message, coded
from quorate.scheduling.model.lifecycle import DIVERGED, RETRYING
from quorate.scheduling.model.outcomes import SNOOZES_MAX
from quorate.scheduling.model.runtime import FailureHandlerRun
from quorate.scheduling.model.task import State, Task, TaskError, has_failure_handler
from quorate.scheduling.policy.recovery import BUILT_IN, TIMEOUT_ERROR_TYPE, FailureType, RecoveryAction
from quorate.scheduling.policy.retry import next_failure_handler_retry_ms, next_retry_ms


def succeed(store: Store, task: Task, result: bytes) -> None:
    """Record that an attempt succeeded. If it ran the task's failure handler, the task still ends as `failed`."""
    if store.breakers.records:
        breakers.record_attempt(store, task, breakers.SUCCEEDED)
    if store.rollouts.records:
        rollouts.record_outcome(store, task, "succeeded")
    if task.runtime is not None:
        store.tasks.touch(task.id)
        close_plan(task, "succeeded")
    if task.runtime is None or not task.runtime.failure_handler.is_active:
        endings.succeed(store, task, result)
    else:
        task.runtime.failure_handler = FailureHandlerRun(is_active=True, result=result)
        _end_failed(store, task)


def fail_attempt(
    store: Store, task: Task, error: TaskError, retry_ms: int | None, planned: PlannedRecovery | None
) -> None:
    """Record a failed attempt, and then retry, hold or fail the task.

    `planned` is the decision of a recovery strategy. If it is None, the task is retried after `retry_ms`, provided
    that this is given and that the task has retries left.

    Two cases do not use up a retry. A started workflow can continue after some errors that its function did not raise,
    such as the loss of its worker (see `runs.survive`). A workflow's child whose handler is missing stalls instead of
    failing.
    """
    if planned is None:
        # A failure handler has a retry policy of its own, which the peer has already applied to `retry_ms`.
        may_retry = task.is_in_failure_handler or (task.retry is not None and task.failures < task.retry.max)
        planned = _built_in_plan(task, "handler_error", retry_ms if may_retry else None)
    workflow = journals.find_open(store, task.id)
    if workflow is not None and workflow.version:  # The task is a workflow that has started.
        # `raised_type` is the type of the exception that has ended the workflow's function, or None.
        is_external_error = error.type != workflow.raised_type
        if is_external_error and runs.survive(store, task, workflow, error):
            return  # `survive` has requeued, stalled or quarantined the workflow.
        if workflow.raised_type is not None and planned.action == "retry":
            planned = replace(planned, action=_final_action(task), delay_ms=0)  # A replay would raise the same error.
    if error.type == "UnknownHandler" and task.has_recorded_arguments and not task.is_in_failure_handler:
        # A workflow has made this call (`has_recorded_arguments`), and a deploy has removed its handler since the
        # claim. A rollback can still let the call succeed, unless only its failure handler is left to run.
        runs.stall(store, task, DIVERGED, error.message)
        return
    timers.end_stall(store, task)
    if planned.counts:  # An error that indicates bad input, such as `quorate.Fail`, is not held against the handler.
        breakers.record_attempt(store, task, breakers.FAILED)
        rollouts.record_outcome(store, task, "failed")
    add_plan(store, task, planned)
    task.failures += 1
    _apply_decision(store, task, error, planned)


def fail_by_policy(
    store: Store, task: Task, error: TaskError, failure: FailureType = "handler_error", *, is_final: bool = False
) -> None:
    """Fail an attempt for an error that the state machine detected. Apply the retry policy unless `is_final`."""
    failures = task.failures + 1
    if task.is_in_failure_handler:
        delay_ms = next_failure_handler_retry_ms(task.id, failures, error)
    else:
        delay_ms = next_retry_ms(task.retry, task.id, failures, error)
    planned = _built_in_plan(task, failure, None if is_final else delay_ms)  # Without a delay, there is no retry.
    fail_attempt(store, task, error, retry_ms=None, planned=planned)


def _built_in_plan(task: Task, failure: FailureType, delay_ms: int | None) -> PlannedRecovery:
    """Return the default decision: a retry after `delay_ms`, or the task's final action if that is None."""
    return PlannedRecovery(failure, _final_action(task) if delay_ms is None else "retry", BUILT_IN, delay_ms or 0)


def time_out(store: Store, task: Task) -> None:
    """Revoke an attempt that its peer did not finish within the timeout and grace period."""
    message = coded("attempt.overdue", attempt=task.attempt, timeout_ms=task.timeout_ms)
    transitions.keep_until_stopped(store, task, needs_stack=True)
    fail_by_policy(store, task, TaskError.detected(TIMEOUT_ERROR_TYPE, message), "timeout")


def fail_task(
    store: Store, task: Task, error: TaskError, reason: str, failure: FailureType, *, has_stopped: bool = False
) -> None:
    """Fail a task in any state for an external cause, such as a failed dependency. Run its failure handler, if any.

    The task's recovery decision for this type of `failure` may hold it instead. Unless `has_stopped`, a running attempt
    keeps its locks and resources until its peer reports that the handler has stopped. That report also adds the
    handler's stack to the task's error.
    """
    if not has_stopped:
        transitions.keep_until_stopped(store, task, needs_stack=True)
    store.tasks.touch(task.id)
    close_plan(task, "failed_again")  # The recovery from an earlier failure, if any, has not worked.
    planned = decision_for(task, failure, _final_action(task))
    # `failure` is "deadline" (a total timeout) or "dependency". Every decision is recorded except the ordinary one, in
    # which the built-in strategy fails the task because of a dependency.
    if failure == "deadline" or planned.action != "fail" or planned.strategy != BUILT_IN:
        add_plan(store, task, planned)
    if task.is_in_failure_handler:  # The task has failed before, and keeps that error.
        _end_failed(store, task)
        return
    if planned.action == "hold" and failure == "deadline":
        timers.stop_total_timeout(store, task)  # It must not fire again while the task is held.
    task.error = error
    _give_up(store, task, error, planned, reason)


def recover_lost_attempt(store: Store, task: Task, failure: FailureType, detail: Message) -> None:
    """Requeue a task whose peer failed, or put it on hold if it is suspected of crashing peers.

    If a recovery strategy chose another action for this case when the task was submitted, that action is taken instead.

    `failure` is `poison` if the task has been blamed for too many peer failures, and otherwise `peer_lost`.
    """
    planned = decision_for(task, failure, "hold" if failure == "poison" else "retry")
    add_plan(store, task, planned)
    if planned.action == "retry" and planned.delay_ms:
        transitions.reschedule(store, task, planned.delay_ms, "requeued", detail, reason=RETRYING)
    elif planned.action == "retry":
        transitions.requeue(store, task, "requeued", detail)
    elif planned.action == "hold" and failure == "poison":
        message = coded("peer.lost_repeatedly", peer=task.peer, count=task.peer_failures)
        transitions.hold(store, task, "quarantined", message, reason=QUARANTINED)
    else:
        _apply_decision(store, task, TaskError.detected("PeerLost", detail), planned)


def decision_for(task: Task, failure: FailureType, default_action: RecoveryAction) -> PlannedRecovery:
    """Return the recovery action that was chosen at submission for this type of failure, or else `default_action`.

    The state machine cannot call a recovery strategy, so the decisions for the failures that it detects are computed in
    advance and stored with the task. They do not apply to its failure handler.
    """
    if task.options is not None and not task.is_in_failure_handler:
        for decision in task.options.precomputed_recovery:
            if decision.failure == failure:
                # The `action` is empty if the strategy gave no valid decision.
                return record_from(decision, PlannedRecovery, action=decision.action or default_action)
    return PlannedRecovery(failure, default_action, BUILT_IN)


def snooze(store: Store, task: Task, outcome: SnoozeAttempt) -> None:
    """Reschedule a task at its handler's request. Fail the attempt if the task has snoozed too often."""
    store.tasks.touch(task.id)
    runtime = runtime_of(task)
    if runtime.snoozes >= SNOOZES_MAX:
        message = coded("task.snoozed_too_often", limit=f"{SNOOZES_MAX:,}")
        fail_by_policy(store, task, TaskError.detected("TooManySnoozes", message))
        return
    runtime.snoozes += 1
    timers.end_stall(store, task)  # The handler has run, so a deploy no longer keeps the task from running.
    transitions.reschedule(store, task, outcome.delay_ms, "snoozed", outcome.reason)


def hand_back(store: Store, task: Task, op: Requeue) -> None:
    """Make a running task ready again without using a retry.

    If the task is suspected of blocking or ending workers, `op.group_size` limits how many attempts share its worker.
    """
    transitions.requeue(store, task, "handed_back", op.reason)
    if op.group_size:
        runtime_of(task).group_size = op.group_size


def _final_action(task: Task) -> RecoveryAction:
    """Return what happens to a task that is not retried."""
    return "failure_handler" if has_failure_handler(task) and not task.is_in_failure_handler else "fail"


def _apply_decision(store: Store, task: Task, error: TaskError, planned: PlannedRecovery) -> None:
    """Store the error of an attempt, and retry the task or give it up, as planned.

    The error of a failure handler is stored separately, so that the task keeps its original error.
    """
    if task.is_in_failure_handler:
        runtime_of(task).failure_handler = FailureHandlerRun(is_active=True, error=error)
    else:
        task.error = error
    if planned.action == "retry":
        transitions.reschedule(store, task, planned.delay_ms, "retrying", error.type, reason=RETRYING)
    else:
        _give_up(store, task, error, planned, "")


def _give_up(store: Store, task: Task, error: TaskError, planned: PlannedRecovery, reason: str) -> None:
    """Handle a failure that is not retried: hold the task, start its failure handler, or end it as failed.

    If the failure handler itself has failed, the task ends with its original error. Otherwise, a task that ends here
    gets `error` and `reason`.
    """
    if planned.action == "hold":
        message = coded("task.parked", strategy=planned.strategy, error=error.type)
        transitions.hold(store, task, "parked", message, reason=NEEDS_INTERVENTION)
    elif task.is_in_failure_handler:
        _end_failed(store, task)
    elif planned.action == "failure_handler" and has_failure_handler(task):
        _start_failure_handler(store, task, error)
    else:
        endings.fail(store, task, error, reason)


def _start_failure_handler(store: Store, task: Task, error: TaskError) -> None:
    """Queue a failed task to run its failure handler, and close its journal if it is a workflow."""
    with transitions.start_failure_handler(store, task, error.type):
        # A workflow has failed at this point, so its signals and children must not wait for the failure handler.
        signals.hand_over_unread(store, task, State.FAILED)
        closing.close_journal(store, task, has_succeeded=False)
        declared = store.declaration_of(task.current_handler)
        runtime = runtime_of(task)
        if runtime.has_journal and declared is not None and declared.compensates:
            # The failure handler will undo the workflow's calls. Record that a manual retry cannot use their results.
            runtime.note_obstacle("compensated")


def _end_failed(store: Store, task: Task) -> None:
    """End a task whose failure handler is done. The task fails with its original error."""
    endings.fail(store, task, task.error or TaskError.detected("Failed", coded("task.failed")), "")
