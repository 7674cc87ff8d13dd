"""Conflicts between a result from a minority partition and the cluster's state of the same task.

Invariant: every conflict is recorded with both sides, its policy and its outcome. Open conflicts are never deleted.
Settled conflicts expire with history retention, oldest first, or earlier if there are too many.
"""

from collections.abc import Iterator

import msgspec

from quorate.consensus.fsm.codec import unpack_untrusted
from quorate.consensus.fsm.reconciliation import episodes
from quorate.consensus.fsm.records.conflicts import (
    NO_TASK,
    Cause,
    ConflictRecord,
    ConflictSide,
    EpisodeKey,
    Outcome,
    Phase,
    ReconciliationRecord,
)
from quorate.consensus.fsm.resources.priority import attempt_end_stamp
from quorate.consensus.fsm.store.retention import is_purged
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import encode
from quorate.consensus.fsm.tasks.deadlines import DEADLINE
from quorate.consensus.fsm.tasks.failures import is_in_failure_handler
from quorate.consensus.fsm.tasks.submit import is_plausible
from quorate.consensus.protocol.commands import SetError, SetResult
from quorate.consensus.protocol.commands.reconciliation import OfflineResult
from quorate.scheduling.model.options import PartitionOptions
from quorate.scheduling.model.task import TERMINAL_STATES, State, Task, TaskId


class TaskMatch(msgspec.Struct, frozen=True):
    task: Task | None
    """The task to which the minority partition's result belongs, or None if the cluster has no such task."""
    cause: Cause | None = None
    """Why the minority partition's result conflicts with the task, or None if it does not."""
    is_duplicate: bool = False
    """Whether the cluster has already recorded the uploaded attempt as the task's outcome."""


def match_task(store: Store, offline_result: OfflineResult) -> TaskMatch:
    task = _task_of(store, offline_result)
    if task is None:
        # Some tombstones hold only a result for dependents, without the task record.
        is_new = offline_result.new is not None and offline_result.task not in store.tombstones.records
        return TaskMatch(None, None if is_new else "gone")
    if offline_result.new is not None and task.id != offline_result.task and task.digest != offline_result.new.digest:
        return TaskMatch(task, "key_reused")
    if task.state in TERMINAL_STATES:
        return TaskMatch(task, _cause_of(task), _is_end_of(task, offline_result))
    if task.state is State.RUNNING:
        return TaskMatch(task, None if task.fence == offline_result.fence else "running")
    return TaskMatch(task, "ended" if is_in_failure_handler(task) else None)


def is_in_state(store: Store, offline_result: OfflineResult) -> bool:
    """Return whether the task of an uploaded result is still in the replicated state.

    If it is not, the uploading peer has to search its history of ended tasks.
    """
    task = id_of(store, offline_result)
    if task is None:
        return False
    tombstone = store.tombstones.records.get(task)
    return tombstone is None or bool(tombstone.packed)


def id_of(store: Store, offline_result: OfflineResult) -> TaskId | None:
    """Return the ID of the unfinished or recently ended task to which an uploaded result belongs, or None.

    The task is looked up by ID first, and then by idempotency key.
    """
    if offline_result.task in store.tasks.records or offline_result.task in store.tombstones.records:
        return offline_result.task
    new = offline_result.new
    return store.keys.get((new.namespace, new.key)) if new is not None and new.key else None


def _task_of(store: Store, offline_result: OfflineResult) -> Task | None:
    task = id_of(store, offline_result)
    if task is not None:
        tombstone = store.tombstones.records.get(task)
        record = store.tasks.records[task] if tombstone is None else tombstone.record
        if record is not None:
            return record
    return _from_history(store, offline_result)


def _from_history(store: Store, offline_result: OfflineResult) -> Task | None:
    """Decode the ended task that a peer found in its task history and uploaded along with a result.

    Return None if the record is invalid, has been purged or belongs to another task.
    """
    task = unpack_untrusted(offline_result.record) if offline_result.record else None
    if (
        task is None
        or task.state not in TERMINAL_STATES
        or not is_plausible(store, task)
        or is_purged(store, task.end_seq)
    ):
        return None
    new = offline_result.new
    is_same_key = new is not None and bool(new.key) and (task.namespace, task.key) == (new.namespace, new.key)
    return task if task.id == offline_result.task or is_same_key else None


def _cause_of(task: Task) -> Cause:
    if task.state is not State.CANCELLED:
        return "ended"
    return "deadline" if task.reason == DEADLINE else "cancelled"


def _is_end_of(task: Task, offline_result: OfflineResult) -> bool:
    runtime = task.runtime
    if runtime is not None and runtime.island_stamp:
        return runtime.island_stamp == max(1, offline_result.ended_stamp) and task.peer == offline_result.peer
    has_failed = any(isinstance(op, SetError) for op in offline_result.ops)
    expected = State.FAILED if has_failed else State.SUCCEEDED
    return bool(offline_result.fence) and task.fence == offline_result.fence and task.state is expected


CONFLICTS_MAX = 10_000
CONFLICT_BYTES_MAX = 64 << 20
DEFAULT_OPTIONS = PartitionOptions()


def is_full(store: Store) -> bool:
    """Return whether unresolved conflicts alone fill the conflict table, so that no new conflict fits."""
    index = store.conflict_index
    return len(index.open) >= CONFLICTS_MAX or (not index.settled.head and index.size >= CONFLICT_BYTES_MAX)


def create(
    store: Store, episode: ReconciliationRecord, offline_result: OfflineResult, match: TaskMatch
) -> ConflictRecord:
    """Record a new conflict between the two sides of a network partition, keeping the results of both."""
    assert match.cause is not None
    store.now.reconciled += 1
    task = match.task
    known = task if task is not None else offline_result.new
    options = _island_options(offline_result, task)
    conflict = ConflictRecord(
        store.now.reconciled,
        episode.key,
        offline_result.task if task is None else task.id,
        "" if known is None else known.namespace,
        "" if known is None else known.handler,
        match.cause,
        options.on_conflict,
        _island_side(offline_result),
        None if task is None else cluster_side(task),
        store.now.stamp,
        offline_result=offline_result,
        record=encode(task) if task is not None and task.state in TERMINAL_STATES else b"",
        options=options,
        phase="needs_intervention",
        principal="" if known is None else known.principal,
    )
    store.conflicts.put(conflict.number, conflict)
    store.conflict_index.add_conflict(conflict)
    episode.conflicts += 1
    episodes.add_open_conflict(store, episode)
    return conflict


def _island_options(offline_result: OfflineResult, task: Task | None) -> PartitionOptions:
    options = (
        offline_result.new.options if offline_result.new is not None else task.options if task is not None else None
    )
    return options.partition if options is not None and options.partition is not None else DEFAULT_OPTIONS


def set_phase(store: Store, conflict: ConflictRecord, phase: Phase, awaits: TaskId = NO_TASK, detail: str = "") -> None:
    """Move a conflict to another phase, optionally waiting for the task `awaits` to end."""
    store.conflicts.touch(conflict.number)
    if conflict.awaits:
        store.conflict_index.stop_waiting(conflict)
    conflict.phase, conflict.awaits, conflict.detail = phase, awaits, detail
    if awaits:
        store.conflict_index.wait(conflict, is_live=awaits in store.tasks.records)


def settle(store: Store, conflict: ConflictRecord, outcome: Outcome, detail: str = "") -> None:
    """Record a conflict's outcome and discard the data that was retained to resolve it."""
    set_phase(store, conflict, "settled", detail=detail)
    store.conflict_index.remove_conflict(conflict)
    conflict.outcome, conflict.settled_stamp = outcome, store.now.stamp
    conflict.until = store.now.elapsed + store.bounds.history_ms
    conflict.offline_result, conflict.record, conflict.options = None, b"", None
    store.conflict_index.add_conflict(conflict)
    episode = store.reconciliations.records.get(conflict.episode)
    if episode is not None:
        store.reconciliations.touch(episode.key)
        episode.open -= 1
        episodes.close_if_settled(store, episode)


def update_cluster_side(store: Store, conflict: ConflictRecord, task: Task) -> None:
    """Update a conflict with the cluster's latest outcome of the task."""
    store.conflicts.touch(conflict.number)
    store.conflict_index.remove_conflict(conflict)
    conflict.cluster, conflict.record = cluster_side(task), encode(task)
    store.conflict_index.add_conflict(conflict)


def record_ended_tasks(store: Store) -> None:
    """Store the final record of each task that ended in this log entry in the unresolved conflicts about it.

    Ended tasks are soon removed from the replicated state, but the record is needed until the conflict is resolved.
    """
    for task in store.rows:
        for number in store.conflict_index.open_for(task.id):
            update_cluster_side(store, store.conflicts.records[number], task)


def restore_conflict(store: Store, conflict: ConflictRecord) -> None:
    """Index a conflict from a snapshot."""
    store.conflict_index.add_conflict(conflict)
    if conflict.awaits:
        store.conflict_index.wait(conflict, is_live=conflict.awaits in store.tasks.records)


def expire_one(store: Store) -> bool:
    """Delete the next expired conflict. Return False if none is due."""
    due = next_expiry(store)
    if due is None or due > store.now.elapsed:
        return False
    conflict = store.conflicts.records[store.conflict_index.settled.head[0][1]]
    store.conflict_index.remove_conflict(conflict)
    store.conflicts.drop(conflict.number)
    return True


def next_expiry(store: Store) -> int | None:
    """Return the cluster monotonic time (ms) at which the next resolved conflict is deleted, or None.

    Return 0, meaning now, if the stored conflicts exceed their count or size limit.
    """
    if not store.conflict_index.settled.head:
        return None
    has_too_many = len(store.conflicts.records) > CONFLICTS_MAX or store.conflict_index.size > CONFLICT_BYTES_MAX
    return 0 if has_too_many else store.conflict_index.settled.head[0][0]


def cluster_side(task: Task) -> ConflictSide:
    """Summarize the cluster's state of a task for a conflict record."""
    state = State.FAILED if is_in_failure_handler(task) else task.state
    ended = attempt_end_stamp(task, task.ended_stamp) if task.state in TERMINAL_STATES else 0
    return ConflictSide(state, task.peer, task.attempt, task.started_stamp, ended, task.result, task.error)


def _island_side(offline_result: OfflineResult) -> ConflictSide:
    attempt_fields = (
        offline_result.peer,
        offline_result.attempts,
        offline_result.started_stamp,
        max(1, offline_result.ended_stamp),
    )
    for op in offline_result.ops:
        if isinstance(op, SetResult):
            return ConflictSide(State.SUCCEEDED, *attempt_fields, op.result)
        if isinstance(op, SetError):
            return ConflictSide(State.FAILED, *attempt_fields, None, op.error)
    return ConflictSide(State.FAILED, *attempt_fields)


class ReconciliationQueries:
    def __init__(self, store: Store) -> None:
        self._store = store

    def episode(self, key: EpisodeKey) -> ReconciliationRecord | None:
        return self._store.reconciliations.records.get(key)

    def latest_partition_ms(self, peer: str) -> int:
        """Return the start time of the latest network partition that a peer has reported, or 0 if there is none."""
        return max(
            (started_ms for owner, started_ms in self._store.reconciliations.records if owner == peer), default=0
        )

    def conflict(self, number: int) -> ConflictRecord | None:
        return self._store.conflicts.records.get(number)

    def episode_by_number(self, number: int) -> ReconciliationRecord | None:
        found = next(iter(self._store.conflict_index.episodes.irange((number, ("", 0)), None, (True, False))), None)
        return self._store.reconciliations.records[found[1]] if found is not None and found[0] == number else None

    def episodes(self, below: int | None = None) -> list[ReconciliationRecord]:
        """Return the records of past network partitions, newest first.

        For pagination, `below` restricts the list to records with a lower sequence number.
        """
        end = None if below is None else (below, ("", 0))
        found = self._store.conflict_index.episodes.irange(None, end, (True, False), reverse=True)
        return [self._store.reconciliations.records[key] for _, key in found]

    def conflicts(self, below: int | None = None) -> list[ConflictRecord]:
        """Return the result conflicts that network partitions caused, newest first.

        For pagination, `below` restricts the list to conflicts with a lower sequence number.
        """
        found = self._store.conflict_index.numbers.irange(None, below, (True, False), reverse=True)
        return [self._store.conflicts.records[number] for number in found]

    def open_conflicts(self) -> Iterator[ConflictRecord]:
        """Iterate over the unresolved conflicts, oldest first."""
        records = self._store.conflicts.records
        return (records[number] for number in self._store.conflict_index.open.irange(None, None))

    @property
    def open_count(self) -> int:
        """Number of unresolved conflicts."""
        return len(self._store.conflict_index.open)
