"""Deliberate bugs in signals with start, and in the replies to updates."""

from quorate.consensus.fsm.workflows import updates
from quorate.node.workflows.journal import JournalClient
from quorate.scheduling.workflows.write_buffer import WriteBuffer
from tests.mutation.patch import Patcher


def leave_update_with_ended_run(patch: Patcher) -> None:
    """Tell the caller of an update that its workflow has ended, although the next run receives the update."""
    patch.setattr(updates, "move", lambda _store, _number, _run: None)


def start_step_before_reporting_read(patch: Patcher) -> None:
    """Start the step of an update that a race has seen earlier, while the cluster still counts it as unread."""
    patch.setattr(JournalClient, "has_reported_reads", True)


def write_replies_before_published_values(patch: Patcher) -> None:
    """Write a long outbox in its original order, so that the first replies overtake the published values."""
    patch.setattr(WriteBuffer, "move_replies_last", lambda _self: None)
