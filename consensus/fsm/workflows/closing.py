"""The closing of a journal, when its workflow ends or starts its failure handler.

Invariant: a closed journal has no children, backlog or pending updates. They have all been passed on or settled.
"""

from msgspec.structs import replace

from quorate.consensus.fsm.store.indexes import runtime_of
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.workflows import children, journals, rewind
from quorate.scheduling.model.task import Task


def close_journal(store: Store, task: Task, *, has_succeeded: bool) -> None:
    """Close a task's open journal, if any. Unless the workflow succeeded, cancel its children.

    The entries remain for the archive. This also discards the cached function, and stores in the task what a retry
    would do. The caller must first pass on the unread signals with `signals.hand_over_unread`.
    """
    record = journals.find_open(store, task.id)
    if record is None:
        return
    store.workflows.journals.touch(task.id)
    journals.uncache(store, record)
    runtime = runtime_of(task)
    if record.raised_type is None and record.cancellation is not None:
        # The workflow was asked to cancel, but its function has not raised an exception. Unless it has succeeded, it
        # was ended from outside before it finished its cleanup, and a retry cannot continue from such a journal.
        runtime.note_obstacle("interrupted")
    if not has_succeeded:
        rewind.prepare_retry(store, record, runtime)
    if record.children or record.earlier_children:
        children.leave_children(store, task, record, has_succeeded=has_succeeded)
    # The journal will move to the history, so the task keeps the figures that describe it.
    runtime.summary = replace(
        runtime.summary, journal_length=record.length, progress=record.progress, unread_signals=record.unread_signals
    )
    with store.workflows.journals.edit(record):
        record.children = []
        record.waiting_for = None
        record.hold = ""
        record.awaited = ()
        record.backlog = 0
        record.earlier_children = []
        record.is_closed = True
