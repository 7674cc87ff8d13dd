"""Deliberate bugs in the byte limits on finished tasks."""

from quorate.consensus.fsm.store import retention
from quorate.consensus.fsm.tasks import tombstones
from quorate.consensus.replica.history import HistoryGatedSnapshot
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def ignore_tombstone_byte_limit(patch: Patcher) -> None:
    """Keep every finished task in the replicated state for the full time, whatever its size."""
    patch.setattr(tombstones, "_lifetime_reduction_ms", always(0))


def ignore_history_byte_limit(patch: Patcher) -> None:
    """Expire finished tasks only by count and age."""
    patch.setattr(retention, "trim_history", always(None))


def complete_snapshot_before_history_flush(patch: Patcher) -> None:
    """Complete a snapshot that lacks a finished task, although the task's history row is not durable yet."""
    patch.setattr(HistoryGatedSnapshot, "chunk", lambda self, limit_bytes: self._source.chunk(limit_bytes))
