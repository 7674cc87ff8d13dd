"""The parts of the `AppendJournal` command that concern the workflow itself: its records, signals and timeout.

`tasks/journal_appends.py` applies the command, and creates the children.

Invariant: every command that is applied restarts the timeout of its attempt.
"""

from msgspec.structs import replace

from quorate.consensus.fsm.lifecycle import timers, transitions
from quorate.consensus.fsm.records.sort_keys import effective_priority
from quorate.consensus.fsm.records.workflows import WorkflowRecord
from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.workflows import backlogs, journals, runs, signals
from quorate.consensus.protocol.commands import AppendJournal, Rejection, SendSignal
from quorate.consensus.protocol.commands.workflows import OutgoingSignal
from quorate.scheduling.model.journal import MAX_DEPTH, MAX_UNFINISHED_CHILDREN, TEXT_MAX, Called, Ended, Raised, Tick
from quorate.scheduling.model.task import NewTask, Task, TaskId, unique_key_of

MAX_APPEND_NUMBER = 1 << 48
"""The highest value that a `Count` can store."""


def append_records(store: Store, task: Task, command: AppendJournal) -> WorkflowRecord:
    """Append the entries in a validated command to the workflow's journal, and return the workflow's stored state.

    A `Raised` entry also stores the type of the error and the calls that caused it. The function then marks the
    command's number as used, so that a retransmission is ignored. Finally, it stores the status that the attempt
    reports, and restarts the attempt's timeout.
    """
    record = runs.start(store, task)
    advanced = False
    for event in command.records:
        # A workflow fails if it times out twice without advancing in between (see `runs.survive`). Every replay can
        # write a `Tick` or `Raised` again, so those do not show that it has advanced.
        advanced = advanced or not isinstance(event, Tick | Raised)
        if type(event) is Ended:  # A call that the workflow ends itself, such as a step, has run on its own peer.
            journals.append(store, record, replace(event, peer=task.peer[:TEXT_MAX]))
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
    runs.record_status(store, task, record, command.status, advanced=advanced)
    timers.restart_attempt_timeout(store, task, command.step_timeout_ms)
    return record


def load_signals(store: Store, task: Task, command: AppendJournal) -> None:
    """Move the next signals named `command.wanted_signal` from a workflow's backlog to its journal.

    Like any other journal write, this marks the workflow as started and restarts the attempt's timeout. It also
    advances `next_number`, the number expected of the next write, so that a resend of this command changes nothing.
    """
    record = runs.start(store, task)
    backlogs.load_page(store, record, command.wanted_signal)
    record.next_number = min(command.number + 1, MAX_APPEND_NUMBER)
    timers.restart_attempt_timeout(store, task, command.step_timeout_ms)


def link_child(workflow: Task, calls: dict[TaskId, Called], new: NewTask, child: Task) -> None:
    """Give a new child its workflow's start rank and, if the child inherits it, the workflow's priority.

    A compensation also learns which call it undoes.

    The start rank puts the children of older workflows first in the ready queue. The priority is taken from the
    workflow now, because it may have changed since the attempt began. `calls` has the write's `Called` records by ID,
    and `new` is the request from which `child` was created.
    """
    call = calls.get(child.id)
    if call is None or call.kind != "task":
        return  # The task is not a child, but a detached task, for example.
    runtime = runtime_of(child)
    runtime.position = replace(runtime.position, start_rank=workflow.start_rank)
    runtime.undoes = call.undoes
    runtime.inherits_priority = new.inherits_priority
    if new.inherits_priority:
        child.priority = effective_priority(workflow)


def send_signal(store: Store, sender: Task, signal: OutgoingSignal) -> None:
    """Deliver a signal that one workflow sends to another, or to itself."""
    if transitions.live_task(store, signal.task).namespace != signal.namespace:
        raise Rejection("not_found.task", task=signal.task)
    try:
        # A manual retry of the receiver discards the signal if it discards the call from which the sender descends.
        child = _find_child(store, signal.task, sender)
        signals.send_signal(store, SendSignal(signal.task, signal.name, signal.value), child)
    except Rejection as rejection:
        if rejection.outcome.reason == "journal_full" and signal.task != sender.id:
            # A workflow that receives `journal_full` takes its own journal to be full, and is held. That is right only
            # if it has signalled itself. With `delayed.signal`, it waits for the receiver and tries again instead.
            raise Rejection("delayed.signal", task=signal.task) from None
        raise


def _find_child(store: Store, ancestor: TaskId, task: Task) -> str:
    """Return the ID of the direct child of `ancestor` that is `task` or has `task` among its descendants.

    If A has called B and B has called C, the result for the ancestor A and the task C is B. Return "" if `task` does
    not descend from `ancestor`, or if a task between them has ended, so that the chain cannot be followed.
    """
    for _ in range(MAX_DEPTH):
        if task.lineage is not None and task.lineage.parent == ancestor:
            return task.id
        if task.lineage is None or task.lineage.parent not in store.tasks.records:
            break
        task = store.tasks.records[task.lineage.parent]
    return ""


def check_children(store: Store, record: WorkflowRecord, children: list[NewTask]) -> None:
    """Reject new children that exceed a workflow's limits, or that have an idempotency key or a unique key.

    A submission with a key can return an existing task instead of creating one, whereas a child must be a task with the
    ID of its call.
    """
    if len(record.all_children) + len(children) > MAX_UNFINISHED_CHILDREN:
        raise Rejection("delayed.children", limit=MAX_UNFINISHED_CHILDREN)
    if any(child.key or unique_key_of(child) for child in children):
        raise Rejection("malformed.child_key")
    if record.depth >= MAX_DEPTH and any(store.is_workflow(child.handler) for child in children):
        raise Rejection("too_deep", limit=MAX_DEPTH)


def check_stopped(store: Store, task: Task, calls: dict[TaskId, Called]) -> None:
    """Reject a write for now if it repeats a call whose task from before the retry has not stopped yet.

    A manual retry repeats a call with the same task ID. The earlier task may be unfinished, its handler may still be
    stopping, or it may still be listed among the abandoned children. The check uses the write's `Called` records
    (`calls`), so it also covers a call that the workflow has cancelled before submitting a task for it.
    """
    abandoned = store.workflows.abandoned.records.get(task.id)
    abandoned_ids = () if abandoned is None else {*abandoned.children, *abandoned.to_cancel}
    for call, called in calls.items():
        if not called.round:
            continue  # The call is made for the first time, so it has no earlier task.
        if call in store.tasks.records or call in store.stopping.records or call in abandoned_ids:
            raise Rejection("delayed.unfinished", task=call)


def check_forgotten(store: Store, record: WorkflowRecord, forgotten: list[NewTask]) -> None:
    """Reject the repetition of a child workflow that has left the history, which would run its steps again.

    A repeated child workflow normally continues from its archived journal, which records the steps that have run.
    `forgotten` lists the repeated calls whose earlier tasks, and therefore journals, are no longer retained. The
    repetition is permitted if the operator has explicitly chosen where the retry continues (`has_choice`).
    """
    calls = [new.id for new in forgotten if store.is_workflow(new.handler)]
    if not calls or record.has_choice:
        return
    # Only a call that had a task can have run. One that was cancelled before its submission is safe to repeat.
    children = journals.list_submitted_children(journals.read_all(store, record))
    for call in calls:
        if call in children:
            raise Rejection("needs_choice.expired", task=call)
