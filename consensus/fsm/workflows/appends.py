"""The parts of the `AppendJournal` command that concern the workflow itself: its records, signals and timeout.

`tasks/journal_appends.py` applies the command, and creates the children.

Invariant: every command that is applied restarts the timeout of its attempt.
"""

from msgspec.structs import replace

from quorate.consensus.fsm.lifecycle import transitions
from quorate.consensus.fsm.records.sort_keys import effective_priority
from quorate.consensus.fsm.records.workflows import WorkflowRecord
from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.workflows import backlogs, journals, runs, signals
from quorate.consensus.protocol.commands import AppendJournal, Rejection, SendSignal
from quorate.consensus.protocol.commands.workflows import OutgoingSignal
from quorate.scheduling.model.journal import MAX_DEPTH, MAX_UNFINISHED_CHILDREN, TEXT_MAX, Called, Ended, Raised, Tick
from quorate.scheduling.model.task import NewTask, Task, TaskId, unique_key_of
from quorate.scheduling.model.types import MAX_MS

MAX_APPEND_NUMBER = 1 << 48
"""The highest value that a `Count` can store."""
TIMEOUT_PRECISION_MS = 500
"""The end of an attempt's timeout moves by no less than this, so that quick writes need not change the task."""


def append_records(store: Store, task: Task, command: AppendJournal) -> WorkflowRecord:
    """Append the records of a validated command, store its status, and return the workflow's record."""
    record = runs.start(store, task)
    for event in command.records:
        if type(event) is Ended:  # A call that the workflow ends itself, such as a step, has run on its own peer.
            runs.append_record(store, record, replace(event, peer=task.peer[:TEXT_MAX]))
            continue
        runs.append_record(store, record, event)
        if isinstance(event, Called):
            record.raised_type = None  # The function is still making calls, so no earlier error has ended it.
        elif isinstance(event, Raised):
            record.raised_type = event.error_type
            store.tasks.touch(task.id)
            runtime = runtime_of(task)
            runtime.summary = replace(runtime.summary, failed_calls=event.failed_calls)
    record.next_number = min(command.number + 1, MAX_APPEND_NUMBER)
    # Progress lets a workflow survive its next timeout. Every replay can write a `Tick` or `Raised` again, so those do
    # not count as progress.
    advanced = any(not isinstance(event, Tick | Raised) for event in command.records)
    runs.record_status(store, task, record, command.status, advanced=advanced)
    _restart_timeout(store, task, command.step_timeout_ms)
    return record


def load_signals(store: Store, task: Task, command: AppendJournal) -> None:
    """Move the next signals with the name that a workflow wants to read from its backlog to its journal."""
    record = runs.start(store, task)
    backlogs.load_page(store, record, command.wanted_signal)
    record.next_number = min(command.number + 1, MAX_APPEND_NUMBER)
    _restart_timeout(store, task, command.step_timeout_ms)


def _restart_timeout(store: Store, task: Task, step_timeout_ms: int) -> None:
    """Give the attempt its full time again, or the time of its current step if that is longer.

    The timeout of a workflow's attempt only detects that it hangs.
    """
    if not task.timeout_ms:
        return
    due_ms = min(store.now.elapsed + max(task.timeout_ms, step_timeout_ms) + store.bounds.attempt_grace_ms, MAX_MS)
    if abs(due_ms - task.due_ms) >= TIMEOUT_PRECISION_MS:
        store.tasks.touch(task.id)
        store.timers.adjust(task, -1)
        task.due_ms = due_ms
        store.timers.adjust(task, 1)


def link_child(workflow: Task, calls: dict[TaskId, Called], new: NewTask, child: Task) -> None:
    """Give a child the place of its workflow in the ready queue, whose priority may have changed during the attempt."""
    call = calls.get(child.id)
    if call is None or call.kind != "task":
        return  # The workflow has only submitted this task, and does not await it as a child.
    runtime = runtime_of(child)
    runtime.position = replace(runtime.position, start_rank=workflow.start_rank)
    runtime.inherits_priority = new.inherits_priority
    if new.inherits_priority:
        child.priority = effective_priority(workflow)


def send_signal(store: Store, sender: Task, signal: OutgoingSignal) -> None:
    """Deliver a signal that one workflow sends to another, or to itself."""
    if transitions.live_task(store, signal.task).namespace != signal.namespace:
        raise Rejection("not_found.task", task=signal.task)
    try:
        child = _find_child(store, signal.task, sender)
        signals.send_signal(store, SendSignal(signal.task, signal.name, signal.value), child)
    except Rejection as rejection:
        if rejection.outcome.reason == "journal_full" and signal.task != sender.id:
            # To the sender, `journal_full` would mean its own journal. It should wait and try again instead.
            raise Rejection("delayed.signal", task=signal.task) from None
        raise


def _find_child(store: Store, ancestor: TaskId, task: Task) -> str:
    """Return the child of `ancestor` that is `task` itself or one of its unfinished ancestors, or else ""."""
    for _ in range(MAX_DEPTH):
        if task.lineage is not None and task.lineage.parent == ancestor:
            return task.id
        if task.lineage is None or task.lineage.parent not in store.tasks.records:
            break
        task = store.tasks.records[task.lineage.parent]
    return ""


def check_children(store: Store, record: WorkflowRecord, children: list[NewTask]) -> None:
    """Reject new children that exceed a workflow's limits, or that could be resolved to an existing task."""
    if len(record.all_children) + len(children) > MAX_UNFINISHED_CHILDREN:
        raise Rejection("delayed.children", limit=MAX_UNFINISHED_CHILDREN)
    if any(child.key or unique_key_of(child) for child in children):
        raise Rejection("malformed.child_key")
    if record.depth >= MAX_DEPTH and any(store.is_workflow(child.handler) for child in children):
        raise Rejection("too_deep", limit=MAX_DEPTH)


def check_stopped(store: Store, task: Task, calls: dict[TaskId, Called]) -> None:
    """Delay a repeated call until its earlier task has stopped, also if the call is cancelled and submits nothing."""
    abandoned = store.workflows.abandoned.records.get(task.id)
    stopping = () if abandoned is None else {*abandoned.children, *abandoned.to_cancel}
    for call, record in calls.items():
        # A round above 0 means that a retry repeats the call.
        if record.round and (call in store.tasks.records or call in store.stopping.records or call in stopping):
            raise Rejection("delayed.unfinished", task=call)


def check_forgotten(store: Store, record: WorkflowRecord, forgotten: list[NewTask]) -> None:
    """Reject the repetition of a child workflow that has left the history, which would run its steps again.

    `forgotten` lists the repeated calls whose earlier tasks are no longer retained. An operator's explicit choice of
    where to retry permits the repetition.
    """
    calls = [new.id for new in forgotten if store.is_workflow(new.handler)]
    if not calls or record.has_choice:
        return
    # Only a call that had a task can have run. One that was cancelled before its submission is safe to repeat.
    children = journals.list_submitted_children(journals.read_all(store, record))
    for call in calls:
        if call in children:
            raise Rejection("needs_choice.expired", task=call)
