"""Deliberate bugs in signals with start, and in the replies to updates."""

from msgspec.structs import replace

from quorate.consensus.fsm.records.workflows import WorkflowRecord
from quorate.consensus.fsm.store import unread_signals, updates
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import workflows
from quorate.scheduling.model.journal import FinalWrite, Replied
from quorate.scheduling.model.task import Task
from tests.mutation.patch import Patcher


def lose_signals_with_start(patch: Patcher) -> None:
    """Treat the unread signals with start like plain ones when their workflow ends."""
    read_backlog = unread_signals.read_backlog

    def mutated(store: Store, record: WorkflowRecord) -> unread_signals.Backlog:
        backlog = read_backlog(store, record)
        return backlog._replace(signals={at: replace(signal, start=b"") for at, signal in backlog.signals.items()})

    patch.setattr(unread_signals, "read_backlog", mutated)


def leave_update_with_ended_run(patch: Patcher) -> None:
    """Tell the caller of an update that its workflow has ended, although the next run receives the update."""
    patch.setattr(updates, "move", lambda _store, _number, _run: None)


def drop_reply_before_return(patch: Patcher) -> None:
    """Commit the result of a workflow without the replies that directly precede it."""
    record_final_write = workflows.record_final_write

    def mutated(store: Store, task: Task, write: FinalWrite) -> None:
        records = tuple([record for record in write.records if not isinstance(record, Replied)])
        record_final_write(store, task, replace(write, records=records))

    patch.setattr(workflows, "record_final_write", mutated)
