"""The outcomes of a workflow's children, and the children that it abandons when it ends.

A child is *abandoned* if its workflow ends first. Housekeeping cancels it, unless the workflow has succeeded.

Invariant: a workflow receives the outcome of a child only after the child's handler and all its abandoned descendants
have stopped, so a compensation cannot overtake the call that it undoes.
"""

from quorate.consensus.fsm.records.workflows import AbandonedChildren, WorkflowRecord
from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import FAILED, SUCCEEDED, Store
from quorate.consensus.fsm.store.throttles import held_key_of
from quorate.consensus.fsm.workflows import journals
from quorate.scheduling.model.failures import list_causes, retry_point_of
from quorate.scheduling.model.journal import TEXT_MAX, Ended
from quorate.scheduling.model.task import State, Task, TaskId


def outcome_of(store: Store, task: Task) -> Ended:
    """Describe an ended task for the journal of its workflow.

    `has_completed_calls` tells the parent that a child workflow without a result may have had effects that it has not
    undone. It is assumed for a child that has restarted, because the earlier calls are no longer known. A signal that
    the child has received counts too, because it may confirm a call that the parent's saga undoes.
    """
    is_foreign = task.lineage is not None and task.lineage.parent_namespace != task.namespace
    error = task.error if task.state is FAILED else None
    failed_calls = () if error is None else list_causes(task)
    if is_foreign:
        # Keep only the last item, which is the child itself. The others are calls that it has made in its own
        # namespace, which the parent may have no right to see.
        failed_calls = failed_calls[-1:]
    record = store.workflows.journals.records.get(task.id)
    has_history = record is not None and (record.restarts > 0 or record.signals > 0)
    point = retry_point_of(task)
    return Ended(
        task.id,
        task.result,
        error,
        peer=task.peer[:TEXT_MAX],
        namespace=task.namespace[:TEXT_MAX] if is_foreign else "",
        failed_calls=failed_calls,
        has_completed_calls=task.state is not SUCCEEDED and (has_history or bool(point.completed or point.after_error)),
    )


def end_call(store: Store, parent: TaskId, outcome: Ended) -> None:
    """Give the outcome of a task to its parent, if that is a workflow that waits for it.

    If the parent has ended and this was the last of its abandoned children, its own outcome was withheld until now.
    That outcome then goes to the next workflow up the chain, and so on.
    """
    call: tuple[TaskId, Ended] | None = (parent, outcome)
    while call is not None:
        call = _report_to_parent(store, *call)


def _report_to_parent(store: Store, parent: TaskId, outcome: Ended) -> tuple[TaskId, Ended] | None:
    """Deliver a child's outcome to `parent`, or withhold it while the child's handler or abandoned children still run.

    If this was the parent's last abandoned child, the parent's own outcome may have been withheld for it. Return the ID
    of the workflow that waits for that outcome, and the outcome. In all other cases, return None.
    """
    child = outcome.call
    record = store.workflows.journals.records.get(parent)
    abandoned = store.workflows.abandoned.records.get(parent)
    is_awaited = record is not None and child in record.children
    is_from_before_restart = record is not None and child in record.earlier_children
    is_abandoned = abandoned is not None and child in abandoned.children
    if not (is_awaited or is_from_before_restart or is_abandoned):
        return None  # The parent has only submitted the task, or no longer waits for it.
    if withhold_outcome(store, child, (parent, outcome)):
        return None  # `withhold_outcome` has stored the outcome, which is reported again when the child has stopped.
    if record is not None and is_awaited:
        store.workflows.journals.touch(parent)
        record.children.remove(child)
        journals.deliver(store, record, outcome)
    elif record is not None and is_from_before_restart:
        store.workflows.journals.touch(parent)
        record.earlier_children.remove(child)  # The new journal does not have this call.
    # A retried parent can have both an open journal and abandoned children from its last end.
    return None if abandoned is None else _forget_abandoned(store, abandoned, child)


def withhold_outcome(store: Store, task: TaskId, call: tuple[TaskId, Ended]) -> bool:
    """Postpone the outcome of an ended task if its handler or its abandoned children are still running.

    `call` has the ID of the workflow that waits for the task, and the outcome. It is stored in the record of the
    stopping attempt or of the abandoned children, and delivered when that record ends. The workflow could otherwise
    start a compensation while the work that it undoes is still going on. Return whether the outcome was postponed.
    """
    for table in (store.stopping, store.workflows.abandoned):
        if task in table.records:
            table.touch(task)
            table.records[task].call = call
            return True
    return False


def _forget_abandoned(store: Store, abandoned: AbandonedChildren, child: TaskId) -> tuple[TaskId, Ended] | None:
    """Note that an abandoned child of the ended workflow `abandoned.parent` has stopped.

    After the last child, return the ID of the workflow that waits for `abandoned.parent`, if any, and the outcome of
    `abandoned.parent` that was withheld from it.
    """
    store.workflows.abandoned.touch(abandoned.parent)
    # The parent keeps its throttle until its children stop. This child may have been the last that could progress,
    # while the others wait for that throttle, so check for a deadlock.
    store.throttle_index.suspect(abandoned.parent)
    abandoned.children = [each for each in abandoned.children if each != child]
    if abandoned.children:
        return None
    # `call` is None unless `withhold_outcome` has set it.
    return store.workflows.abandoned.drop(abandoned.parent).call


def set_child_retry_flags(store: Store, task: Task, parent: TaskId) -> None:
    """Set the flags of an ending task that depend on what its parent workflow is doing.

    - `failed_while_awaited` says that the failure is the workflow's to handle, so the task cannot be retried by itself.
    - `is_needed_for_retry` makes the history retain a successful task for as long as it retains failed tasks, because a
      retry of the workflow will ask for the result.

    An abandoned child counts although its workflow has ended, because a retry of that workflow resumes the call.
    """
    record = journals.find_open(store, parent)
    abandoned = store.workflows.abandoned.records.get(parent)
    is_awaited = record is not None and task.id in record.children
    is_abandoned = abandoned is not None and task.id in abandoned.children
    if task.state is FAILED and (is_awaited or is_abandoned):
        # A task is ignored if its workflow has returned or restarted without reading its outcome.
        runtime_of(task).failed_while_awaited = not runtime_of(task).is_ignored
    elif task.state is SUCCEEDED and is_abandoned:
        # The workflow has ended first, so its journal never received this result.
        runtime_of(task).is_needed_for_retry = True


def leave_children(store: Store, task: Task, record: WorkflowRecord, *, has_succeeded: bool) -> None:
    """Decide which unfinished children of an ending workflow are cancelled, and queue them for housekeeping.

    - A workflow that has succeeded leaves all its children running.
    - A workflow that was cancelled, or was asked to cancel, cancels all of them.
    - A workflow that has failed cancels those of its current journal, which a retry repeats. The children from before a
      restart keep running, because no retry could repeat them.
    """
    if has_succeeded:
        to_cancel = []
        to_leave = record.all_children
    elif task.state is State.CANCELLED or record.cancellation is not None:
        to_cancel = record.all_children
        to_leave = []
    else:
        to_cancel = record.children
        to_leave = record.earlier_children
    # A workflow holds its throttle until its cancelled children have stopped. That includes those in `to_leave` that
    # are already stopping, for example because the workflow's own code has cancelled them.
    has_throttle = held_key_of(task) is not None
    stopping = [child for child in to_leave if has_throttle and _is_stopping(store.tasks.records.get(child))]
    if to_cancel or stopping:
        _abandon(store, task, to_cancel + stopping, to_cancel=to_cancel)


def _is_stopping(child: Task | None) -> bool:
    """Return whether a child is cleaning up, or has ended (None) while its handler or descendants still run."""
    return child is None or (child.runtime is not None and child.runtime.is_cancelling)


def _abandon(store: Store, task: Task, children: list[TaskId], *, to_cancel: list[TaskId]) -> None:
    """Record the children whose stop an ended workflow waits for, and which of them housekeeping must cancel.

    `to_cancel` is a subset of `children`. A workflow that was retried and has ended again may still have a record from
    its earlier end, whose children are kept. Until the children have stopped, the workflow keeps its throttle, and the
    next run of its schedule waits.
    """
    earlier = store.workflows.abandoned.records.get(task.id) or AbandonedChildren(task.id)
    abandoned = AbandonedChildren(
        parent=task.id,
        children=children + earlier.children,
        to_cancel=to_cancel + earlier.to_cancel,
        schedule=task.schedule,
        throttle=held_key_of(task),
    )
    store.workflows.abandoned.put(abandoned)
