"""Deliberate bugs in the retention of finished tasks."""

from msgspec.structs import replace

from quorate.consensus.admin.erasure import Eraser
from quorate.consensus.fsm.history import archive, retention, tombstones
from quorate.consensus.fsm.records.history import CapacityLimit, HistoryShare
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.leader.leader import Leader
from quorate.consensus.protocol.messages import HistoryReply
from quorate.consensus.replica.history import HistoryBackfill, HistoryGatedSnapshot
from quorate.scheduling.model.history import decode_row
from quorate.scheduling.model.task import Task
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def ignore_tombstone_byte_limit(patch: Patcher) -> None:
    """Keep every finished task in the replicated state for the full time, whatever its size."""
    patch.setattr(tombstones, "_lifetime_reduction_ms", always(0))


def complete_snapshot_before_history_flush(patch: Patcher) -> None:
    """Complete a snapshot that lacks a finished task, although the task's history row is not durable yet."""
    patch.setattr(HistoryGatedSnapshot, "chunk", lambda self, limit_bytes: self._source.chunk(limit_bytes))


def let_successes_expire_failures(patch: Patcher) -> None:
    """Keep failures in the same pool as the other finished tasks."""
    patch.setattr(retention, "is_failure_row", always(False))


def expire_early_without_a_report(patch: Patcher) -> None:
    """Make room in a full pool without counting what has expired."""
    patch.setattr(retention, "report_early_expiry", always(None))


def expire_oldest_rows_of_any_namespace(patch: Patcher) -> None:
    """Make room in a full pool at the expense of the namespace with the oldest rows, however few it has."""
    evict_block = retention._evict_block

    def evict_oldest(store: Store, largest: HistoryShare, limit: CapacityLimit) -> None:
        shares = [s for s in store.history.shares.records.values() if s.blocks and s.is_failure == largest.is_failure]
        evict_block(store, min(shares, key=lambda share: share.blocks[0].first_seq), limit)

    patch.setattr(retention, "_evict_block", evict_oldest)


def archive_workflow_without_its_journal(patch: Patcher) -> None:
    """Leave the journal out of the archive of an ended workflow."""
    create = archive.TaskArchive  # type: ignore[attr-defined]
    patch.setattr(archive, "TaskArchive", lambda _workflow, _chunks, *others: create(None, [], *others))


def backfill_only_tasks(patch: Patcher) -> None:
    """Omit the archived records when a peer copies the history of another."""
    on_reply = HistoryBackfill.on_reply

    def without_records(self: HistoryBackfill, peer: str, message: HistoryReply) -> None:
        on_reply(self, peer, replace(message, rows=[row for row in message.rows if isinstance(decode_row(row), Task)]))

    patch.setattr(HistoryBackfill, "on_reply", without_records)


def trust_history_from_a_later_index(patch: Patcher) -> None:
    """Treat a fetched history as complete before this peer has applied the retries that deleted rows from it."""
    on_reply = HistoryBackfill.on_reply

    def without_index(self: HistoryBackfill, peer: str, message: HistoryReply) -> None:
        on_reply(self, peer, replace(message, index=0))

    patch.setattr(HistoryBackfill, "on_reply", without_index)


def give_up_on_history_silently(patch: Patcher) -> None:
    """Continue without the rows that no peer has, and do not count them."""
    patch.setattr(HistoryBackfill, "_record_loss", always(None))


def let_the_leader_lower_retention(patch: Patcher) -> None:
    """Apply the retention limits of the leader's file, whatever the other voters have."""
    patch.setattr(Leader, "_collect_retention", always({}))


def erase_before_handlers_stop(patch: Patcher) -> None:
    """Report an erasure while the handler of a purged task can still write to the disk."""
    patch.setattr(Eraser, "_await_handlers", always(True))
