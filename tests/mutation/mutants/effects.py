"""Deliberate bugs in checkpoints, the key-value store, purging, and side effects that commit with a task's result."""

from collections.abc import Sequence

from quorate.consensus.fsm.lifecycle import checkpoint_retention
from quorate.consensus.fsm.resources import kv
from quorate.consensus.fsm.tasks import effects
from quorate.consensus.replica.history import HistoryBackfill
from quorate.scheduling.model.task import Lineage
from tests.mutation.patch import Patcher

LATE_S = 3.0


def record_parent_as_root(patch: Patcher) -> None:
    """Record a task's parent as its root, even if the parent has a parent itself."""
    patch.setattr(effects, "lineage_below", lambda task: Lineage(task.id, task.namespace, task.id, task.namespace))


def resume_from_oldest_checkpoint(patch: Patcher) -> None:
    """Resume an attempt from the oldest checkpoint instead of the newest."""
    original = checkpoint_retention.resume_candidates
    patch.setattr(checkpoint_retention, "resume_candidates", lambda store, task: original(store, task)[::-1])


def ignore_expected_kv_version(patch: Patcher) -> None:
    """Write a key without checking the expected version."""
    patch.setattr(kv, "_check_version", lambda _store, _change: None)


def delay_history_purge(patch: Patcher) -> None:
    """Keep serving a purged task from the history for a few seconds."""
    original_purge, step = HistoryBackfill.purge, HistoryBackfill.step
    late: dict[HistoryBackfill, list[tuple[float, int, Sequence[int]]]] = {}

    def defer(self: HistoryBackfill, index: int, ends: Sequence[int]) -> None:
        late.setdefault(self, []).append((self._now() + LATE_S, index, ends))

    def step_and_purge(self: HistoryBackfill, now: float) -> None:
        while late.get(self) and late[self][0][0] <= now:
            _, index, ends = late[self].pop(0)
            original_purge(self, index, ends)
        step(self, now)

    patch.setattr(HistoryBackfill, "purge", defer)
    patch.setattr(HistoryBackfill, "step", step_and_purge)
