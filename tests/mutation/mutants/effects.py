"""Deliberate bugs in checkpoints, the key-value store, purging, and side effects that commit with a task's result."""

from collections.abc import Sequence
from contextlib import suppress

from msgspec.structs import replace

from quorate.consensus.fsm import dispatch, housekeeping
from quorate.consensus.fsm.history import purge, tombstones
from quorate.consensus.fsm.lifecycle import checkpoint_retention, transitions
from quorate.consensus.fsm.records.core import Tombstone
from quorate.consensus.fsm.resources import kv
from quorate.consensus.fsm.store.attempts import StagingTables
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import checkpoints, effects
from quorate.consensus.protocol.commands import Applied, Rejection, SaveCheckpoint
from quorate.consensus.raft.compaction import Compaction
from quorate.consensus.replica.history import HistoryBackfill
from quorate.scheduling.model.effects import DeleteValue, PutValue
from quorate.scheduling.model.task import Lineage, Task, TaskError
from tests.mutation.mutants.scheduler import replace_job
from tests.mutation.patch import Patcher

LATE_S = 3.0


def apply_kv_writes_of_rejected_attempt(patch: Patcher) -> None:
    """Apply a handler's key-value writes before checking that the rest of its atomic commit is valid."""
    commit = effects.commit

    def mutated(store: Store, task: Task, staged: list[effects.Operation]) -> TaskError | None:
        with suppress(Rejection):
            changes = kv.plan_changes(store, [item for item in staged if isinstance(item, PutValue | DeleteValue)])
            kv.apply_changes(store, changes, task.id, task.principal)
        return commit(store, task, staged)

    patch.setattr(effects, "commit", mutated)


def emit_uncommitted_events(patch: Patcher) -> None:
    """Emit the events that a handler attached to its result, even if the result fails to commit."""
    commit = effects.commit

    def mutated(store: Store, task: Task, staged: list[effects.Operation]) -> TaskError | None:
        error = commit(store, task, staged)
        if isinstance(error, TaskError):
            transitions.record_event(store, task, transitions.CUSTOM_EVENT, "staged")
        return error

    patch.setattr(effects, "commit", mutated)


def forget_parent_of_staged_tasks(patch: Patcher) -> None:
    """Create the tasks that a handler staged without a parent."""
    patch.setattr(effects, "lineage_below", lambda _parent: None)


def discard_batches_of_successful_attempt(patch: Patcher) -> None:
    """Discard the tasks that an attempt has staged in batches, even if its result commits."""
    close = StagingTables.decide
    patch.setattr(StagingTables, "decide", lambda staging, task, _state: close(staging, task, "discarded"))


def create_batches_of_failed_attempt(patch: Patcher) -> None:
    """Create the tasks that an attempt has staged in batches, however it ends."""
    close = StagingTables.decide
    patch.setattr(StagingTables, "decide", lambda staging, task, _state: close(staging, task, "committed"))


def record_parent_as_root(patch: Patcher) -> None:
    """Record a task's parent as its root, even if the parent has a parent itself."""
    patch.setattr(effects, "lineage_below", lambda task: Lineage(task.id, task.namespace, task.id, task.namespace))


def keep_reason_after_retry_delay(patch: Patcher) -> None:
    """Keep reporting that a task waits for a retry after the delay has ended."""

    def mutated(store: Store, task: Task) -> None:
        reason = task.reason
        transitions.make_ready(store, task)
        task.reason = reason

    replace_job(patch, "timers.delays.head", step=housekeeping._for_task(mutated))


def save_checkpoint_without_fence_check(patch: Patcher) -> None:
    """Accept a checkpoint from a task attempt whose fencing token is no longer valid."""

    def save_any(store: Store, command: SaveCheckpoint) -> Applied:
        task = store.tasks.records.get(command.task)
        return checkpoints.save(store, replace(command, fence=task.fence) if task is not None else command)

    patch.setitem(dispatch.APPLY, SaveCheckpoint, save_any)


def resume_from_oldest_checkpoint(patch: Patcher) -> None:
    """Resume an attempt from the oldest checkpoint instead of the newest."""
    original = checkpoint_retention.resume_candidates
    patch.setattr(checkpoint_retention, "resume_candidates", lambda store, task: original(store, task)[::-1])


def reset_kv_version_after_delete(patch: Patcher) -> None:
    """Restart a key's version at 1 when it is deleted and written again."""
    apply_command = kv.apply_changes

    def by_key(store: Store, changes: kv.KvChanges, task: str, principal: str) -> None:
        before = {key: store.values.records[key].version for key in changes.after if key in store.values.records}
        apply_command(store, changes, task, principal)
        for key in changes.after:
            record = store.values.records.get(key)
            if record is not None:
                record.version = before.get(key, 0) + 1

    patch.setattr(kv, "apply_changes", by_key)


def ignore_expected_kv_version(patch: Patcher) -> None:
    """Write a key without checking the expected version."""
    patch.setattr(kv, "_check_version", lambda _store, _change: None)


def keep_key_of_purged_task(patch: Patcher) -> None:
    """Keep the idempotency key of a purged task."""
    drop = tombstones.drop

    def drop_but_for_its_key(store: Store, tombstone: Tombstone) -> None:
        drop(store, tombstone)
        if tombstone.key:
            store.history.tombstones.put(tombstone)

    patch.setattr(purge, "drop", drop_but_for_its_key)


def acknowledge_purge_without_purging(patch: Patcher) -> None:
    """Report a purge as successful without removing the task."""
    patch.setattr(purge, "_purge_one", lambda _store, _target: "")


def report_erasure_without_compacting(patch: Patcher) -> None:
    """Report an erasure although the log still has the entries from before it."""
    patch.setattr(Compaction, "erase", lambda _self, _index: True)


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
