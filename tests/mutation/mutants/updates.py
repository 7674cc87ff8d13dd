"""Deliberate bugs in signals with start, and in the replies to updates."""

from msgspec.structs import replace

from quorate.consensus.fsm.records.workflows import WorkflowRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.workflows import backlogs, runs, unread_signals, updates
from quorate.node.workflows.journal import JournalClient
from quorate.scheduling.model.journal import FinalWrite, Replied
from quorate.scheduling.model.task import State, Task
from quorate.scheduling.workflows.write_buffer import WriteBuffer
from tests.mutation.patch import Patcher


def lose_signals_with_start(patch: Patcher) -> None:
    """Treat the unread signals with start like plain ones when their workflow ends."""
    read_signals = unread_signals.read_signals

    def mutated(store: Store, record: WorkflowRecord) -> unread_signals.JournalSignals:
        found = read_signals(store, record)
        return found._replace(unread={at: replace(signal, start=b"") for at, signal in found.unread.items()})

    patch.setattr(unread_signals, "read_signals", mutated)


def drop_signals_in_successful_run(patch: Patcher) -> None:
    """Leave the signals that no run has read with a run that has not failed, which nobody can retry."""
    hand_over = unread_signals.hand_over
    patch.setattr(
        unread_signals, "hand_over", lambda store, task, record, _: hand_over(store, task, record, State.FAILED)
    )


def lose_backlog_of_ended_run(patch: Patcher) -> None:
    """Pass on only the signals that a run has loaded into its journal."""
    hand_over = unread_signals.hand_over

    def mutated(store: Store, task: Task, record: WorkflowRecord, state: State) -> unread_signals.PassedSignals | None:
        for number in list(backlogs.list_numbers(store, record)):
            updates.settle(store, backlogs.remove(store, record, number).signal.update, "unread")
        return hand_over(store, task, record, state)

    patch.setattr(unread_signals, "hand_over", mutated)


def leave_update_with_ended_run(patch: Patcher) -> None:
    """Tell the caller of an update that its workflow has ended, although the next run receives the update."""
    patch.setattr(updates, "move", lambda _store, _number, _run: None)


def start_step_before_reporting_read(patch: Patcher) -> None:
    """Start the step of an update that a race has seen earlier, while the cluster still counts it as unread."""
    patch.setattr(JournalClient, "has_reported_reads", True)


def write_replies_before_published_values(patch: Patcher) -> None:
    """Write a long outbox in its original order, so that the first replies overtake the published values."""
    patch.setattr(WriteBuffer, "move_replies_last", lambda _self: None)


def drop_reply_before_return(patch: Patcher) -> None:
    """Commit the result of a workflow without the replies that directly precede it."""
    record_final_write = runs.record_final_write

    def mutated(store: Store, task: Task, write: FinalWrite) -> None:
        records = tuple([record for record in write.records if not isinstance(record, Replied)])
        record_final_write(store, task, replace(write, records=records))

    patch.setattr(runs, "record_final_write", mutated)
