"""Commands that finish an attempt, cancel a task, make a held task ready or change its priority.

Invariant: only the holder of the current fencing token can finish an attempt, so at most one outcome is committed.
"""

from msgspec.structs import replace

from quorate.consensus.fsm.coordination.sessions import release_attempt_locks
from quorate.consensus.fsm.lifecycle import transitions
from quorate.consensus.fsm.lifecycle.transitions import check_fence, live_task, record_event
from quorate.consensus.fsm.records.coordination import attempt_lease
from quorate.consensus.fsm.records.workflows import WorkflowRecord
from quorate.consensus.fsm.resources.priority import pass_priority_to_children, propagate_urgency, update_boost
from quorate.consensus.fsm.store.store import CANCELLED, Store
from quorate.consensus.fsm.tasks import effects, endings, failures
from quorate.consensus.fsm.workflows import journals, runs
from quorate.consensus.fsm.workflows.unread_signals import decide_inherited
from quorate.consensus.protocol.commands import (
    Cancel,
    Done,
    Finish,
    MakeReady,
    OutcomeOp,
    Rejection,
    Requeue,
    SetError,
    SetResult,
    SnoozeAttempt,
)
from quorate.consensus.protocol.commands.resources import SetPriority
from quorate.scheduling.messages import coded
from quorate.scheduling.model.effects import EXCEEDED_LIMITS
from quorate.scheduling.model.journal import Released, Restart, Suspend, WorkflowOutcome
from quorate.scheduling.model.lifecycle import is_held
from quorate.scheduling.model.options import TaskOptions
from quorate.scheduling.model.task import Task, TaskError


def finish(store: Store, command: Finish) -> Done | None:
    """Commit the outcome of an attempt and its staged effects, if its fencing token is still current.

    If an effect is rejected, fail the attempt instead, and return a `Done` with the error code. Otherwise return None.
    """
    task = check_fence(store, command)
    outcomes = [op for op in command.ops if isinstance(op, OutcomeOp)]
    if len(outcomes) != 1:
        raise Rejection("malformed.outcome_count", field="ops", count=len(outcomes))
    (outcome,) = outcomes
    has_effects = len(command.ops) > 1
    failure = None
    if has_effects:
        if not isinstance(outcome, SetResult):
            raise Rejection("malformed.effects_without_result", field="ops")
        failure = effects.commit(store, task, [op for op in command.ops if not isinstance(op, OutcomeOp)])
    # `is_running` means that the peer has not waited for the handler to stop, as when it reports a timeout or requeues
    # all its tasks. The attempt then keeps its locks until the handler stops. A command with effects is exempt: it has
    # a result, so the handler has returned.
    if command.is_running and not has_effects:
        transitions.keep_until_stopped(store, task, needs_stack=False)
    elif store.leases.requests:  # There is nothing to release if no lease has a lock ticket or a barrier arrival.
        release_attempt_locks(store, attempt_lease(task))
    if failure is not None:
        # Effects that exceed a limit would exceed it in every retry too.
        failures.fail_by_policy(store, task, failure, is_final=failure.code in EXCEEDED_LIMITS)
        return Done(["staged_refused", failure.code])

    if isinstance(outcome, SetResult):
        if outcome.final_write is not None:
            runs.record_final_write(store, task, outcome.final_write)
        # Housekeeping now creates the tasks that the attempt has staged in earlier batches.
        store.staging.decide(task.id, "committed")
        failures.succeed(store, task, outcome.result)
    elif isinstance(outcome, SetError):
        failures.fail_attempt(store, task, outcome.error, outcome.retry_ms, outcome.plan)
    elif isinstance(outcome, SnoozeAttempt):
        failures.snooze(store, task, outcome)
    elif isinstance(outcome, Requeue):
        failures.hand_back(store, task, outcome)
    else:
        _finish_workflow_attempt(store, task, outcome)
    return None


def _finish_workflow_attempt(store: Store, task: Task, outcome: WorkflowOutcome) -> None:
    """Apply an outcome that only a workflow can have: a suspension, a restart or the end of its cleanup."""
    # A failure handler has no journal, so it cannot be a workflow.
    if task.is_in_failure_handler:
        error = TaskError.detected("BadArguments", coded("task.workflow_as_failure_handler"))
        failures.fail_by_policy(store, task, error)
    elif isinstance(outcome, Suspend):
        runs.suspend(store, task, outcome)
    elif isinstance(outcome, Restart):
        runs.restart(store, task, outcome)
    else:
        _accept_cancellation(store, task)


def _accept_cancellation(store: Store, task: Task) -> None:
    """End a workflow that has finished its cleanup after a request to cancel it.

    It normally ends as cancelled. If the request came from its total timeout, it fails with that error instead.
    """
    record = journals.find_open(store, task.id) or WorkflowRecord(task.id)
    if record.cancellation_error is None:
        endings.cancel(store, task, record.cancellation or "", has_stopped=True)
    else:
        failures.fail_task(store, task, record.cancellation_error, reason="", failure="deadline", has_stopped=True)


def cancel(store: Store, command: Cancel) -> None:
    """Cancel an unfinished task. Cancelling an already cancelled task succeeds."""
    tombstone = store.history.tombstones.records.get(command.task)
    if tombstone is not None and tombstone.state is CANCELLED:
        return
    task = transitions.live_task(store, command.task)
    if command.if_unstarted and task.started_attempts:
        raise Rejection("already_started", task=task.id, state=task.state)
    # A cancelled workflow may have had no chance to read its inherited signals, so they go to a next run. Only a forced
    # cancellation discards them.
    decide_inherited(store, task, "discard" if command.force else "pass_on")
    if command.force:
        endings.cancel(store, task, command.reason)
    else:
        endings.cancel_gracefully(store, task, command.reason)


def make_ready(store: Store, command: MakeReady) -> None:
    """Release a held or stalled task so that it can run.

    If the task is a workflow, also release the children that a divergence or a lost blob has stalled or held.
    """
    task = transitions.live_task(store, command.task)
    if not is_held(task):
        raise Rejection("not_held.task", task=task.id, state=task.state)
    for child in runs.list_stalled_children(store, task):
        runs.record_release(store, child, Released())
        transitions.release(store, child, not_before_ms=None)
    runs.record_release(store, task, Released(command.skip, command.accept))
    transitions.release(store, task, command.not_before_ms)


def set_priority(store: Store, command: SetPriority) -> None:
    """Change the priority of an unfinished task. For a running task, the new priority applies to later attempts."""
    task = live_task(store, command.task)
    offset_ms = command.priority_offset_ms
    with store.reorder(task):
        task.priority = command.priority
        if task.runtime is not None:
            task.runtime.inherits_priority = False
        # The offset comes from a priority plugin. Replace it too, but do not create `options` just to store None.
        if task.options is not None or offset_ms is not None:
            task.options = replace(task.options or TaskOptions(), priority_offset_ms=offset_ms)
        update_boost(store, task)  # The boost is how far dependents, a deadline or failures move it ahead in its queue.
    record_event(store, task, "prioritized", str(command.priority))
    # The dependencies inherit the task's urgency (its priority and deadline) at once. `propagate_urgency` recurses only
    # into tasks below `first_new_seq`. This command submits no task, so it passes a number above those of all tasks.
    first_new_seq = store.now.seq + 1
    propagate_urgency(store, [task], first_new_seq)
    # If the priority was lowered, the inherited priorities are recomputed at the end of the log entry.
    store.stale_priorities.update(dict.fromkeys((*task.after, task.id)))
    pass_priority_to_children(store, task)
