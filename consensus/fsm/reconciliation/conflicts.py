"""Conflicts between a result from a minority partition and the cluster's state of the same task.

Invariant: every conflict is recorded with both sides, its policy and its outcome. Open conflicts are never deleted.
Settled conflicts expire with history retention, oldest first, or earlier if there are too many.
"""

from quorate.consensus.fsm.reconciliation import episodes
from quorate.consensus.fsm.reconciliation.lookup import TaskMatch
from quorate.consensus.fsm.records.conflicts import (
    NO_TASK,
    ConflictRecord,
    ConflictSide,
    Outcome,
    Phase,
    ReconciliationRecord,
)
from quorate.consensus.fsm.resources.priority import attempt_end_stamp
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import encode
from quorate.consensus.fsm.tasks.failures import is_in_failure_handler
from quorate.consensus.protocol.commands import SetError, SetResult
from quorate.consensus.protocol.commands.reconciliation import OfflineResult
from quorate.scheduling.model.options import PartitionOptions
from quorate.scheduling.model.task import TERMINAL_STATES, State, Task, TaskId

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
