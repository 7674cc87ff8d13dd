"""What a manual retry does to a workflow: it continues from its journal, or starts again with a new one.

Invariant: the record of an ended workflow says what a retry would do, so that no decision needs its archived journal.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from quorate.consensus.fsm.history import archive
from quorate.consensus.fsm.records.workflows import WorkflowRecord
from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.workflows import journals, signals, unread_signals
from quorate.scheduling.model.journal import Called, JournalEntry, Raised, Retried, find_failure
from quorate.scheduling.model.published import BEFORE_START
from quorate.scheduling.model.retries import Obstacle, RetryFrom, RetryPoint, select_names
from quorate.scheduling.model.runtime import TaskRuntime
from quorate.scheduling.model.task import Task


def prepare_retry(store: Store, record: WorkflowRecord, runtime: TaskRuntime) -> None:
    """Note in a workflow that is ending what a retry would do, so that a preview does not read its journal."""
    entries = journals.read_all(store, record)
    raised = _describe_failure(entries)
    # A retry repeats the calls that the failure names and the unfinished children, except for the discarded calls.
    repeated = {*raised.repeated, *record.children}.difference(raised.discarded)
    handlers = journals.list_submitted_children(entries)
    workflows = {call: handler for call, handler in handlers.items() if call in repeated and store.is_workflow(handler)}
    # `point` names the calls that make a retry unsafe, such as a payment that was not undone and would run again. Each
    # repeated child workflow has its own `point`, so those children are listed for the retry to look up.
    runtime.retry_outlook = replace(runtime.retry_outlook, point=raised.point, repeated_workflows=workflows)


def _describe_failure(entries: Sequence[JournalEntry]) -> Raised:
    """Return the `Raised` event that records a workflow's failure, or a substitute if it has none.

    A workflow that raises an exception records that event. One that is ended from outside, for example by a forced
    cancellation, does not. The substitute then counts every call that can have had an effect as completed.
    """
    failure = find_failure(entries)
    if failure is not None and isinstance(failure.event, Raised):
        return failure.event
    calls = [entry.event for entry in entries if isinstance(entry.event, Called)]
    completed = select_names([call.name for call in calls if call.can_take_effect])
    return Raised(point=RetryPoint(completed=completed))


def find_obstacle(store: Store, task: Task) -> Obstacle:
    """Return why an ended workflow cannot continue from its journal, or "" if it can or has not started."""
    if task.runtime is None or not task.runtime.has_journal:
        return ""
    # `has_journal` only says that the workflow has started. Its journal may be in the state, in the history, or lost.
    has_stored_journal = task.id in store.workflows.journals.records or archive.needs_restore(store, task)
    noted_obstacle = task.runtime.retry_outlook.obstacle  # For example, the workflow was ended during its cleanup.
    if noted_obstacle:
        return noted_obstacle
    return "" if has_stored_journal else "journal_lost"


def reopen(store: Store, task: Task, choice: RetryFrom | None) -> None:
    """Let a task that is being retried continue from its journal, if it has one, or give it a new journal.

    The workflow starts again if the operator's `choice` is "start", or if `find_obstacle` returns a reason why it
    cannot continue. In the second case, the operator has made a choice for this workflow or for its parent. The caller
    must already have restored the task's archive.

    If another run has the workflow's unique key, the retry must wait for it. That run then receives the dropped
    signals, unless the retried workflow has noticed one of them.
    """
    runtime = task.runtime
    if runtime is None:
        return
    starts_again = runtime.has_journal and (choice == "start" or find_obstacle(store, task))
    closed = store.workflows.journals.records.get(task.id)
    was_cancelled = closed is not None and closed.cancellation is not None
    record = None
    if closed is not None:
        record = closed.copy_for_retry()
        record.has_choice = choice is not None  # The choice also applies to the child workflows.
        store.workflows.journals.put(record)
        if runtime.summary.dropped_signals:
            signals.deliver_passed(store, unread_signals.withdraw_dropped(store, task, record))
    if starts_again:
        _start_again(store, task, record)
    # The `Retried` entry makes a replay rewind, ignore the old cancellation and skip the withdrawn signals. It can be
    # omitted only if the run has not started (it has no `version`) and has neither signals nor a cancellation.
    elif record is not None and (record.version or record.signals or was_cancelled):
        journals.append(store, record, Retried())


def _start_again(store: Store, task: Task, old: WorkflowRecord | None) -> None:
    """Give a retried workflow a journal without calls. It keeps its signals, unless its `old` journal is lost."""
    runtime = runtime_of(task)
    runtime.has_journal = False
    # The old journal has pinned a version of the handler. The new run may use another one.
    runtime.variants = runtime.variants.with_version("")
    # `was_retried` changes the seed from which call IDs are derived, so that the new calls get new IDs. A manual retry
    # sets it too, but a child workflow can also start again through the retry of its parent.
    runtime.was_retried = True
    record = journals.open_journal(store, task) if old is None else unread_signals.begin_again(store, old)
    if runtime.published:
        # The published values stay visible until the new run sets them again.
        record.published_moments = dict.fromkeys(runtime.published, BEFORE_START)
