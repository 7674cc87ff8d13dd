"""The `AppendJournal` command, with which a running workflow records its calls and creates its children.

Invariants:
- The records, tasks, side effects and signal of a command are applied together or not at all, and only once.
- Only new calls can be rejected for lack of space. Outcomes and cancellations are always recorded.
"""

from functools import partial

from msgspec.structs import replace

from quorate.consensus.fsm.history import archive, rows
from quorate.consensus.fsm.lifecycle.transitions import check_fence
from quorate.consensus.fsm.records.coordination import attempt_lease
from quorate.consensus.fsm.records.workflows import WorkflowRecord
from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import effects, endings, submit
from quorate.consensus.fsm.tasks.deadlines import remove_past_limits
from quorate.consensus.fsm.tasks.retries import check_choice
from quorate.consensus.fsm.workflows import appends, children, journals
from quorate.consensus.protocol.commands import (
    AppendJournal,
    Done,
    FinishedDependency,
    Rejection,
    RetryTask,
    StageTasks,
)
from quorate.scheduling.model.failures import has_failed_for_caller
from quorate.scheduling.model.journal import (
    CallCancelled,
    Called,
    name_receivers,
)
from quorate.scheduling.model.retries import RetryPoint
from quorate.scheduling.model.task import State, Task, TaskId

CALL_CANCELLED = "cancelled_by_parent"
"""The `reason` of a child whose call was cancelled by its workflow."""
NO_TASKS = StageTasks(())


def append(store: Store, command: AppendJournal) -> Done:
    """Apply one write of a running workflow: append its records, and cancel the children that it has cancelled.

    A write may also have side effects, such as new tasks or a signal. If it repeats a call after a manual retry, it is
    rejected until the earlier task of that call has stopped.
    """
    task = check_fence(store, command)
    if task.is_in_failure_handler:
        raise Rejection("not_a_workflow", task=task.id, handler=task.current_handler)
    record = journals.find_open(store, task.id) or WorkflowRecord(task.id)
    if command.number < record.next_number:
        return Done()  # The peer has sent an applied write again.
    if command.wanted_signal:  # The command only asks to move unread signals from the backlog to the journal.
        if command.records or _has_side_effects(command):
            raise Rejection("malformed.wanted_signal", field="wanted_signal")
        appends.load_signals(store, task, command)
        return Done()
    calls = {event.call: event for event in command.records if isinstance(event, Called)}
    # The runtime holds a workflow that reaches the limit. This check is only a backstop, so it allows twice as much.
    if calls and journals.used_fraction(store, record) >= 2:
        raise Rejection("journal_full", task=task.id)
    if _has_side_effects(command):
        _append_with_side_effects(store, task, record, command, calls)
    else:
        appends.check_stopped(store, task, calls)
        record = appends.append_records(store, task, command)
        _settle_calls(store, record, command, repeated={})
    return Done()


def _has_side_effects(command: AppendJournal) -> bool:
    """Return whether a write does more than add records and update the status. A step's write usually does not."""
    return bool(command.tasks or command.effects or command.signal or command.ignored)


def _append_with_side_effects(
    store: Store, task: Task, record: WorkflowRecord, command: AppendJournal, calls: dict[TaskId, Called]
) -> None:
    """Apply a write that creates tasks, has staged effects, sends a signal or reports ignored children.

    `calls` has the write's `Called` records by ID. A call with a `round` is one that a retried workflow makes again.
    """
    # A rejected command must change nothing, so everything is checked first.
    stage = command.tasks or NO_TASKS
    new_children = [new for new in stage.tasks if new.id in calls and calls[new.id].kind == "task"]
    if new_children:
        appends.check_children(store, record, new_children)
    # A call that is made again reuses its task ID, so its earlier task must have stopped.
    appends.check_stopped(store, task, calls)
    repeated_ids = [new.id for new in stage.tasks if new.id in calls and calls[new.id].round]
    repeated = _find_repeated(store, record, command, repeated_ids)
    if repeated_ids:
        tasks = [remove_past_limits(store, new) if new.id in repeated_ids else new for new in stage.tasks]
        stage = replace(stage, tasks=tuple(tasks))
        # `repeated` has only the earlier tasks that still exist. A child workflow whose task has left the history has
        # lost its journal and would run its steps again, so it is rejected unless the operator has permitted that.
        forgotten = [new for new in new_children if new.id in repeated_ids and new.id not in repeated]
        appends.check_forgotten(store, record, forgotten)
    ignored = _find_ignored(store, command)
    staged = effects.StagedEffects(store, attempt_lease(task), task.id, command.number)
    staged.validate(command.effects)
    if stage.tasks:
        # A workflow without unfinished children may submit one child beyond the quota. See `namespaces.check_quotas`.
        is_only_child = len(new_children) == len(stage.tasks) == 1 and not record.children
        staged.tasks = _plan_tasks(store, stage, repeated, is_only_child)
        # If the operator has chosen where this workflow's retry continues, that also permits the retry of its child
        # workflows. Each continues from its failure, or starts again if it cannot.
        staged.tasks.choice = "failure" if record.has_choice else None
        staged.tasks.on_created = partial(appends.link_child, task, calls)
        # A signal with start may reach an existing run instead of starting one. The journal must record that run's ID.
        command = replace(command, records=name_receivers(command.records, staged.tasks.aliases))

    if command.signal is not None:
        # `send_signal` either rejects or delivers, so it must follow all other checks and precede all other changes.
        appends.send_signal(store, task, command.signal)
    record = appends.append_records(store, task, command)
    for child in ignored:
        _mark_ignored(store, child)
    record.children += [new.id for new in new_children]
    staged.apply(task)
    _settle_calls(store, record, command, repeated)


def _settle_calls(store: Store, record: WorkflowRecord, command: AppendJournal, repeated: dict[TaskId, Task]) -> None:
    """Finish a write by handling the calls that end without running a new task.

    `repeated` has the earlier tasks of the calls that a retried workflow makes again. One that has succeeded in the
    meantime does not run again, so its result goes to the journal now. The unfinished children for which the write has
    a `CallCancelled` record are cancelled.
    """
    for old in repeated.values():
        if old.state is State.SUCCEEDED:
            children.end_call(store, record.task, children.outcome_of(store, old))
    for event in command.records:
        # A child that has already ended stays in `record.children` until its handler and descendants have stopped.
        if isinstance(event, CallCancelled) and event.call in record.children and event.call in store.tasks.records:
            child = store.tasks.records[event.call]
            if not (event.if_unstarted and child.started_attempts):
                endings.cancel_gracefully(store, child, CALL_CANCELLED)


def _find_repeated(
    store: Store, record: WorkflowRecord, command: AppendJournal, calls: list[TaskId]
) -> dict[TaskId, Task]:
    """Return the ended tasks of the calls that a retried workflow makes again. Omit those that no longer exist.

    Reject the command if a call's ID belongs to an unrelated task, or if a task that must run again cannot be retried.
    """
    found: dict[TaskId, Task] = {}
    for call in calls:
        if (task := _find_ended(store, command, call)) is None:
            continue
        if task.lineage is None or task.lineage.parent != command.task:  # The ID belongs to an unrelated task.
            raise Rejection("duplicate_id.task", field="id", task=call)
        if task.state is not State.SUCCEEDED:
            # The task will run again, so it needs its archived journal and checkpoints.
            archive.check_restored(store, task)
            # If the operator has chosen where the parent's retry continues, that choice also covers the children.
            # Otherwise, reject a child workflow that cannot continue safely from its own retry point.
            if not record.has_choice:
                check_choice(store, task, children=RetryPoint(), choice=None)
        found[call] = task
    return found


def _find_ended(store: Store, command: AppendJournal, call: TaskId) -> Task | None:
    """Return an ended child, or None if neither the replicated state nor the proposer's history has it."""
    lookup_index = (command.tasks or NO_TASKS).lookup_index
    try:
        # Nothing is retried here. The `RetryTask` only carries the record that the proposer has found in its history.
        return submit.find_ended(store, RetryTask(call, command.history.get(call, b""), lookup_index))
    except Rejection as rejection:
        if rejection.outcome.reason != "not_found":
            raise
    store.check_lookup(lookup_index)  # An outdated search of the history may have missed the child.
    return None


def _find_ignored(store: Store, command: AppendJournal) -> list[Task]:
    """Return the tasks in `command.ignored` that `_mark_ignored` must update.

    A child is ignored if its workflow has returned or restarted without reading its outcome. Operators normally do not
    see the failure of a child, because its workflow handles the failure. They must see that of an ignored child. The
    result therefore has the children that have passed an error to the workflow, and the unfinished ones, which may
    still fail.

    Raise `Rejection` if a command that reports ignored children also has tasks or staged effects.
    """
    if command.ignored and (command.effects or (command.tasks or NO_TASKS).tasks):
        raise Rejection("malformed.ignored", field="ignored")
    found = []
    for call in dict.fromkeys(command.ignored):
        child = store.tasks.records.get(call) or _find_ended(store, command, call)
        if child is None or child.lineage is None or child.lineage.parent != command.task:
            continue
        if has_failed_for_caller(child) or call in store.tasks.records:
            found.append(child)
    return found


def _mark_ignored(store: Store, child: Task) -> None:
    """Record that no workflow will read a child's outcome, so that its failure is shown to operators."""
    is_unfinished = child.id in store.tasks.records
    if is_unfinished:
        store.tasks.touch(child.id)
    runtime = runtime_of(child)
    runtime.is_ignored = True
    runtime.failed_while_awaited = False
    if not is_unfinished:
        rows.replace_row(store, child)  # An ended task is only a copy of its row in the history.


def _plan_tasks(
    store: Store, stage: StageTasks, repeated: dict[TaskId, Task], is_only_child: bool
) -> submit.SubmissionPlan:
    """Validate the tasks that a write submits, and return the plan for creating them.

    `repeated` has the earlier tasks of the calls that a retried workflow makes again. Those that have not succeeded run
    again under their old IDs. Those that have succeeded are left out, but their results are supplied as ended
    dependencies, because other tasks of the write may depend on them.

    `is_only_child` says that a workflow without unfinished children submits exactly one, which a quota may exempt.
    """
    succeeded = {call: old for call, old in repeated.items() if old.state is State.SUCCEEDED}
    found = [FinishedDependency(old.id, old.state, old.result, old.producer) for old in succeeded.values()]
    tasks = tuple([new for new in stage.tasks if new.id not in succeeded])
    to_rerun = {call: old for call, old in repeated.items() if call not in succeeded}
    return submit.plan_submission(
        store, tasks, stage.lookup_index, (*stage.found, *found), repeated=to_rerun, is_only_child=is_only_child
    )
