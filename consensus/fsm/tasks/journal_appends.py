"""The `AppendJournal` command, with which a running workflow records its calls and creates its children.

Invariants:
- The records, tasks, side effects and signal of a command are applied together or not at all, and only once.
- Every command that is applied restarts the timeout of its attempt.
- Only new calls can be rejected for lack of space. Outcomes and cancellations are always recorded.
"""

from functools import partial

from msgspec.structs import replace

from quorate.consensus.fsm.records.coordination import attempt_lease
from quorate.consensus.fsm.records.sort_keys import effective_priority
from quorate.consensus.fsm.records.workflows import WorkflowRecord
from quorate.consensus.fsm.store import archive, backlogs, journals
from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import effects, submit, transitions, workflows
from quorate.consensus.fsm.tasks.deadlines import remove_past_limits
from quorate.consensus.fsm.tasks.failures import is_in_failure_handler
from quorate.consensus.fsm.tasks.retries import check_choice
from quorate.consensus.fsm.tasks.transitions import check_fence
from quorate.consensus.protocol.commands import (
    AppendJournal,
    Done,
    FinishedDependency,
    Rejection,
    RetryTask,
    SendSignal,
    StageTasks,
)
from quorate.consensus.protocol.commands.workflows import OutgoingSignal
from quorate.scheduling.model.failures import has_failed_for_caller
from quorate.scheduling.model.journal import (
    MAX_DEPTH,
    MAX_UNFINISHED_CHILDREN,
    TEXT_MAX,
    CallCancelled,
    Called,
    Ended,
    Raised,
    Tick,
    name_receivers,
)
from quorate.scheduling.model.retries import RetryPoint
from quorate.scheduling.model.task import NewTask, State, Task, TaskId, unique_key_of
from quorate.scheduling.model.types import MAX_MS

CALL_CANCELLED = "cancelled_by_parent"
"""The `reason` of a child whose call was cancelled by its workflow."""
NO_TASKS = StageTasks(())
TIMEOUT_PRECISION_MS = 500
"""The end of an attempt's timeout moves by no less than this, so that quick writes need not change the task."""


def append(store: Store, command: AppendJournal) -> Done:
    task = check_fence(store, command)
    if is_in_failure_handler(task):
        raise Rejection("not_a_workflow", task=task.id, handler=task.current_handler)
    record = journals.find_open(store, task.id) or WorkflowRecord(task.id)
    if command.number < record.next_number:
        return Done()
    if command.wanted_signal:
        _load_signals(store, task, command)
        return Done()
    calls = {event.call: event for event in command.records if isinstance(event, Called)}
    if calls and journals.used_fraction(store, record) >= 2:
        raise Rejection("journal_full", task=task.id)
    if _has_side_effects(command):
        _append_with_side_effects(store, task, record, command, calls)
    else:
        _check_stopped(store, task, calls)
        _settle_calls(store, _append_records(store, task, command), command, {})
    return Done()


def _has_side_effects(command: AppendJournal) -> bool:
    """Return whether a command has more than its records and status. That of a step usually has not."""
    return bool(command.tasks or command.effects or command.signal or command.ignored)


def _append_with_side_effects(
    store: Store, task: Task, record: WorkflowRecord, command: AppendJournal, calls: dict[TaskId, Called]
) -> None:
    stage = command.tasks or NO_TASKS
    children = [new for new in stage.tasks if new.id in calls and calls[new.id].kind == "task"]
    if children:
        _check_children(store, record, children)
    _check_stopped(store, task, calls)
    repeated_ids = [new.id for new in stage.tasks if new.id in calls and calls[new.id].round]
    repeated = _find_repeated(store, record, command, repeated_ids)
    if repeated_ids:
        tasks = [remove_past_limits(store, new) if new.id in repeated_ids else new for new in stage.tasks]
        stage = replace(stage, tasks=tuple(tasks))
    _check_forgotten(store, record, [new for new in children if calls[new.id].round and new.id not in repeated])
    ignored = _find_ignored(store, command)
    staged = effects.StagedEffects(store, attempt_lease(task), task.id, command.number)
    staged.validate(command.effects)
    if stage.tasks:
        is_only_child = len(children) == len(stage.tasks) == 1 and not record.children
        staged.tasks = _plan_tasks(store, stage, repeated, is_only_child)
        # Any choice lets a child workflow continue from its failure, or start again if it cannot continue.
        staged.tasks.choice = "failure" if record.has_choice else None
        staged.tasks.on_created = partial(_link_child, task, calls)
        command = replace(command, records=name_receivers(command.records, staged.tasks.aliases))
    if command.signal is not None:
        _send_signal(store, task, command.signal)  # This is both the last check and the first change.
    record = _append_records(store, task, command)
    for child_task in ignored:
        _mark_ignored(store, child_task)
    record.children += [new.id for new in children]
    staged.apply(task)
    _settle_calls(store, record, command, repeated)


def _load_signals(store: Store, task: Task, command: AppendJournal) -> None:
    if command.records or _has_side_effects(command):
        raise Rejection("malformed.wanted_signal", field="wanted_signal")
    record = workflows.start(store, task)
    backlogs.load_page(store, record, command.wanted_signal)
    record.next_number = min(command.number + 1, 1 << 48)
    _restart_timeout(store, task, command.step_timeout_ms)


def _restart_timeout(store: Store, task: Task, step_timeout_ms: int) -> None:
    """Give the attempt its time again. The timeout of a workflow's attempt only detects that it hangs."""
    if not task.timeout_ms:
        return
    due_ms = min(store.now.elapsed + max(task.timeout_ms, step_timeout_ms) + store.bounds.attempt_grace_ms, MAX_MS)
    if abs(due_ms - task.due_ms) >= TIMEOUT_PRECISION_MS:
        store.tasks.touch(task.id)
        store.timers.adjust(task, -1)
        task.due_ms = due_ms
        store.timers.adjust(task, 1)


def _link_child(workflow: Task, calls: dict[TaskId, Called], new: NewTask, child: Task) -> None:
    """Give a child the place of its workflow in the ready queue, whose priority may have changed during the attempt."""
    call = calls.get(child.id)
    if call is None or call.kind != "task":
        return
    runtime = runtime_of(child)
    runtime.position = replace(runtime.position, start_rank=workflow.start_rank)
    runtime.inherits_priority = new.inherits_priority
    if new.inherits_priority:
        child.priority = effective_priority(workflow)


def _send_signal(store: Store, sender: Task, signal: OutgoingSignal) -> None:
    if transitions.live_task(store, signal.task).namespace != signal.namespace:
        raise Rejection("not_found.task", task=signal.task)
    try:
        child = _find_child(store, signal.task, sender)
        workflows.send_signal(store, SendSignal(signal.task, signal.name, signal.value), child)
    except Rejection as rejection:
        if rejection.outcome.reason == "journal_full" and signal.task != sender.id:
            raise Rejection("delayed.signal", task=signal.task) from None
        raise


def _find_child(store: Store, ancestor: TaskId, task: Task) -> str:
    """Return the child of `ancestor` that is a task or leads to it through unfinished tasks, or else ""."""
    for _ in range(MAX_DEPTH):
        if task.lineage is not None and task.lineage.parent == ancestor:
            return task.id
        if task.lineage is None or task.lineage.parent not in store.tasks.records:
            break
        task = store.tasks.records[task.lineage.parent]
    return ""


def _settle_calls(store: Store, record: WorkflowRecord, command: AppendJournal, repeated: dict[TaskId, Task]) -> None:
    """Deliver the results of the repeated calls that have succeeded meanwhile, and cancel the cancelled calls."""
    for old in repeated.values():
        if old.state is State.SUCCEEDED:
            transitions.end_call(store, record.task, transitions.outcome_of(store, old))
    for event in command.records:
        if isinstance(event, CallCancelled) and event.call in record.children and event.call in store.tasks.records:
            workflows.cancel(store, store.tasks.records[event.call], CALL_CANCELLED)


def _check_children(store: Store, record: WorkflowRecord, children: list[NewTask]) -> None:
    if len(record.all_children) + len(children) > MAX_UNFINISHED_CHILDREN:
        raise Rejection("delayed.children", limit=MAX_UNFINISHED_CHILDREN)
    if any(child.key or unique_key_of(child) for child in children):
        raise Rejection("malformed.child_key")
    if record.depth >= MAX_DEPTH and any(store.is_workflow(child.handler) for child in children):
        raise Rejection("too_deep", limit=MAX_DEPTH)


def _check_stopped(store: Store, task: Task, calls: dict[TaskId, Called]) -> None:
    """Delay a repeated call until its earlier task has stopped, also if the call is cancelled and submits nothing."""
    abandoned = store.workflows.abandoned.records.get(task.id)
    stopping = () if abandoned is None else {*abandoned.children, *abandoned.to_cancel}
    for call, record in calls.items():
        if record.round and (call in store.tasks.records or call in store.stopping.records or call in stopping):
            raise Rejection("delayed.unfinished", task=call)


def _find_repeated(
    store: Store, record: WorkflowRecord, command: AppendJournal, calls: list[TaskId]
) -> dict[TaskId, Task]:
    """Return the ended tasks of the calls that a retried workflow makes again. Omit those that no longer exist."""
    found: dict[TaskId, Task] = {}
    for call in calls:
        if (task := _find_ended(store, command, call)) is None:
            continue
        if task.lineage is None or task.lineage.parent != command.task:
            raise Rejection("duplicate_id.task", field="id", task=call)
        if task.state is not State.SUCCEEDED:
            archive.check_restored(store, task)
            if not record.has_choice:
                check_choice(store, task, RetryPoint(), None)
        found[call] = task
    return found


def _find_ended(store: Store, command: AppendJournal, call: TaskId) -> Task | None:
    lookup_index = (command.tasks or NO_TASKS).lookup_index
    try:
        return submit.find_ended(store, RetryTask(call, command.history.get(call, b""), lookup_index))
    except Rejection as rejection:
        if rejection.outcome.reason != "not_found":
            raise
    store.check_lookup(lookup_index)
    return None


def _find_ignored(store: Store, command: AppendJournal) -> list[Task]:
    """Return the ignored children that are unfinished, or whose failure is not counted yet."""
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
    is_unfinished = child.id in store.tasks.records
    if is_unfinished:
        store.tasks.touch(child.id)
    runtime = runtime_of(child)
    runtime.is_ignored, runtime.failed_while_awaited = True, False
    if not is_unfinished:
        transitions.replace_row(store, child)


def _check_forgotten(store: Store, record: WorkflowRecord, forgotten: list[NewTask]) -> None:
    """Reject the repetition of a child workflow that has left the history, which would run its steps again."""
    calls = [new.id for new in forgotten if store.is_workflow(new.handler)]
    if not calls or record.has_choice:
        return
    children = journals.list_submitted_children(journals.read(store, record, 0, record.size_bytes))
    for call in calls:
        if call in children:
            raise Rejection("needs_choice.expired", task=call)


def _plan_tasks(
    store: Store, stage: StageTasks, repeated: dict[TaskId, Task], is_only_child: bool
) -> submit.SubmissionPlan:
    succeeded = {call: old for call, old in repeated.items() if old.state is State.SUCCEEDED}
    found = [FinishedDependency(old.id, old.state, old.result, old.producer) for old in succeeded.values()]
    tasks = tuple([new for new in stage.tasks if new.id not in succeeded])
    failed = {call: old for call, old in repeated.items() if call not in succeeded}
    return submit.plan_submission(
        store, tasks, stage.lookup_index, (*stage.found, *found), repeated=failed, is_only_child=is_only_child
    )


def _append_records(store: Store, task: Task, command: AppendJournal) -> WorkflowRecord:
    record = workflows.start(store, task)
    for event in command.records:
        workflows.append_record(
            store, record, replace(event, peer=task.peer[:TEXT_MAX]) if type(event) is Ended else event
        )
        if isinstance(event, Raised):
            record.raised_type = event.error_type
            store.tasks.touch(task.id)
            runtime = runtime_of(task)
            runtime.summary = replace(runtime.summary, failed_calls=event.failed_calls)
        elif isinstance(event, Called):
            record.raised_type = None
    record.next_number = min(command.number + 1, 1 << 48)
    # Every replay can write these again, so they must not excuse the next timeout.
    advanced = any(not isinstance(event, Tick | Raised) for event in command.records)
    workflows.record_status(store, task, record, command.status, advanced=advanced)
    _restart_timeout(store, task, command.step_timeout_ms)
    return record
