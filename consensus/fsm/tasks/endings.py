"""The end of a task: its success, failure or cancellation, and everything that follows in the same log entry.

Invariant: every task ends through `_end`, which tells its workflow, frees its unique key and gives it a row in the
history. Its dependents are notified later, by housekeeping.
"""

from quorate.consensus.fsm.history import archive, retention, rows
from quorate.consensus.fsm.history.tombstones import drop_if_unused
from quorate.consensus.fsm.lifecycle import transitions
from quorate.consensus.fsm.lifecycle.checkpoint_retention import discard_unneeded
from quorate.consensus.fsm.lifecycle.peer_failures import close_plan, record_recovery
from quorate.consensus.fsm.lifecycle.transitions import DETAIL_CHARS
from quorate.consensus.fsm.records.workflows import AbandonedChildren
from quorate.consensus.fsm.resources.priority import record_run_time
from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import CANCELLED, COMPLETE, FAILED, PENDING, SUCCEEDED, Store
from quorate.consensus.fsm.workflows import children, closing, runs, signals
from quorate.consensus.protocol.commands import FinishedDependency
from quorate.scheduling.messages import Detail
from quorate.scheduling.model.task import Task, TaskError, unique_key_of


def succeed(store: Store, task: Task, result: bytes) -> None:
    """End a running task with its result."""
    record_run_time(store, task)
    transitions.end(store, task, SUCCEEDED, "")
    task.result = result
    task.error = None
    _end(store, task, "")


def fail(store: Store, task: Task, error: TaskError, reason: str) -> None:
    """Fail an unfinished task permanently, whether it is running or waiting."""
    transitions.end(store, task, FAILED, reason)
    task.error = error
    _end(store, task, reason or error.type)


def cancel(store: Store, task: Task, reason: str, *, has_stopped: bool = False) -> None:
    """Cancel an unfinished task at once.

    Unless `has_stopped`, the handler may still be running, so its attempt keeps its locks and resources until its peer
    reports the stop. That report adds the handler's stack to the task's error (`needs_stack`).
    """
    if not has_stopped:
        transitions.keep_until_stopped(store, task, needs_stack=True)
    transitions.end(store, task, CANCELLED, reason[:DETAIL_CHARS])
    _end(store, task, reason)


def _end(store: Store, task: Task, detail: Detail) -> None:
    """Record the end of a task that has its terminal state, and queue its final record for the task history.

    This runs for every task, so it saves function calls by first checking whether each optional feature is in use.
    """
    if task.runtime is not None:
        # The plan is the action that was taken after the task's latest failure, if any. Record how it has turned out.
        close_plan(task, "ended")
    state = task.state
    if task.lineage is not None:
        children.set_child_retry_flags(store, task, task.lineage.parent)
    transitions.record_event(store, task, str(state), detail)
    if store.workflows.journals.records or store.workflows.abandoned.records:
        _update_workflows(store, task)
    if store.checkpoints.records:
        discard_unneeded(store, task.id, state)
    if store.peer_failures.recovering:
        # If a peer's failure has interrupted this task, the report of that failure now counts it as recovered.
        record_recovery(store, task)

    store.tasks.drop(task.id)
    store.detach(task)
    if store.unique_keys.waiting and (unique_key := unique_key_of(task)) is not None:
        store.pass_on_unique_key(unique_key)

    dependencies = _keep_dependencies(store, task) if state is FAILED else []
    # `is_failure` selects the pool of the history. It is also true for a task that the retry of another task may need.
    task.is_failure = retention.is_failure_row(task)
    archived_blobs = archive.save(store, task, dependencies)
    # `PENDING` makes housekeeping notify the dependents.
    rows.add_row(store, task, archived_blobs, PENDING if task.id in store.graph.dependents else COMPLETE)
    for dependency in task.after:
        # The dependency no longer inherits this task's priority, and this task no longer needs its tombstone.
        store.stale_priorities[dependency] = None
        drop_if_unused(store, dependency)


def _update_workflows(store: Store, task: Task) -> None:
    """Apply the effects of a task's end on workflows.

    If the task is a workflow, its unread signals with start pass to the next run, and its journal is closed. If the
    task is a child, its parent receives the outcome once nothing of the child is running any more.
    """
    signals.hand_over_unread(store, task, task.state)
    closing.close_journal(store, task, has_succeeded=task.state is SUCCEEDED)
    # An ended workflow still waits for its abandoned children to stop, and that wait can complete a deadlock.
    store.throttle_index.suspect(task.id)
    if task.lineage is not None:
        children.end_call(store, task.lineage.parent, children.outcome_of(store, task))


def _keep_dependencies(store: Store, task: Task) -> list[FinishedDependency]:
    """Preserve the outcomes of a failed task's dependencies, which a manual retry of the task will need.

    Return the outcomes that the caller must store in the task's archive: those of the ended dependencies that have
    succeeded, or of all ended ones if the task runs after failures too. An unfinished dependency has no outcome yet. It
    is marked `is_needed_for_retry` instead, so that the history keeps it for as long as it keeps failures. The failed
    task gets the same mark if other tasks depend on it.
    """
    if task.id in store.graph.dependents:
        runtime_of(task).is_needed_for_retry = True  # Its dependents can be retried long after this task.
    outcomes = []
    for dependency in task.after:
        unfinished = store.tasks.records.get(dependency)
        ended = store.history.tombstones.records.get(dependency)
        # Both are None if `task` had ended before, which let the dependency's tombstone expire, and now takes a failure
        # from a minority partition. Unlike a manual retry, `adoption.revive` does not restore such tombstones.
        if unfinished is not None:
            store.tasks.touch(dependency)
            runtime_of(unfinished).is_needed_for_retry = True
        elif ended is not None and (ended.state is SUCCEEDED or task.run_after_failure):
            # A tombstone stores `producer`, the name and version of the handler, only if it has no full record.
            record = ended.record
            producer = ended.producer if record is None else record.producer
            outcomes.append(FinishedDependency(ended.id, ended.state, ended.result, producer))
    return outcomes


PARENT_ENDED = "parent_ended"
"""The `reason` of a child that was cancelled because its workflow failed or was cancelled."""


def cancel_gracefully(store: Store, task: Task, reason: str) -> None:
    """Cancel an unfinished task or, if it is a started workflow, ask it to clean up and end.

    An unfinished task with dropped signals and an error is a failed workflow that has only its failure handler left.
    That workflow ends as failed instead, because only a failed task can be retried to read those signals.
    """
    if task.runtime is not None and task.runtime.summary.dropped_signals and task.error is not None:
        transitions.keep_until_stopped(store, task, needs_stack=False)  # The failure handler may still be running.
        fail(store, task, task.error, reason="")
    elif not runs.request_cancellation(store, task, reason):  # False means that the task has nothing to clean up.
        cancel(store, task, reason)


def cancel_one_abandoned(store: Store, abandoned: AbandonedChildren) -> None:
    """Cancel one child of a workflow that has failed or was cancelled, unless the child has ended by itself."""
    child = store.tasks.records.get(store.workflows.pop_child_to_cancel(abandoned))
    if child is not None:
        cancel_gracefully(store, child, PARENT_ENDED)
