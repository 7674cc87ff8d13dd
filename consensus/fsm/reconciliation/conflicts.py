"""Conflicts: what was done on an island although the cluster has something else to say of the task.

Law: none is dropped in silence. Each is a record with what both sides say, its rule and its outcome; settled ones go
with the history, the oldest first, or earlier when there are too many; open ones never.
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
from quorate.scheduling.model.options import IslandOptions
from quorate.scheduling.model.task import TERMINAL_STATES, State, Task, TaskId

CONFLICTS_MAX = 10_000
CONFLICT_BYTES_MAX = 64 << 20
DEFAULT_OPTIONS = IslandOptions()


def is_full(store: Store) -> bool:
    """Whether there is no room for another one, however many settled ones are forgotten."""
    diverged = store.conflict_index
    return len(diverged.open) >= CONFLICTS_MAX or (not diverged.settled.head and diverged.size >= CONFLICT_BYTES_MAX)


def create(store: Store, branch: ReconciliationRecord, deed: OfflineResult, met: TaskMatch) -> ConflictRecord:
    """A record of it, with all that either decision needs."""
    assert met.cause is not None
    store.now.reconciled += 1
    task = met.task
    known = task if task is not None else deed.new
    terms = _island_options(deed, task)
    conflict = ConflictRecord(
        store.now.reconciled,
        branch.key,
        deed.task if task is None else task.id,
        "" if known is None else known.namespace,
        "" if known is None else known.handler,
        met.cause,
        terms.on_conflict,
        _island_side(deed),
        None if task is None else cluster_side(task),
        store.now.stamp,
        offline_result=deed,
        record=encode(task) if task is not None and task.state in TERMINAL_STATES else b"",
        options=terms,
        phase="asked",
        principal="" if known is None else known.principal,
    )
    store.conflicts.put(conflict.number, conflict)
    store.conflict_index.add_conflict(conflict)
    branch.conflicts += 1
    episodes.add_open_conflict(store, branch)
    return conflict


def _island_options(deed: OfflineResult, task: Task | None) -> IslandOptions:
    """What was said of it when it was submitted."""
    terms = deed.new.options if deed.new is not None else task.options if task is not None else None
    return terms.island if terms is not None and terms.island is not None else DEFAULT_OPTIONS


def set_phase(store: Store, conflict: ConflictRecord, phase: Phase, awaits: TaskId = NO_TASK, detail: str = "") -> None:
    """It stays open."""
    store.conflicts.touch(conflict.number)
    if conflict.awaits:
        store.conflict_index.stop_waiting(conflict)
    conflict.phase, conflict.awaits, conflict.detail = phase, awaits, detail
    if awaits:
        store.conflict_index.wait(conflict, is_live=awaits in store.tasks.records)


def settle(store: Store, conflict: ConflictRecord, outcome: Outcome, detail: str = "") -> None:
    """It is decided. What was kept to carry out either decision goes."""
    set_phase(store, conflict, "settled", detail=detail)
    store.conflict_index.remove_conflict(conflict)
    conflict.outcome, conflict.settled_stamp = outcome, store.now.stamp
    conflict.until = store.now.elapsed + store.bounds.history_ms
    conflict.offline_result, conflict.record, conflict.options = None, b"", None
    store.conflict_index.add_conflict(conflict)
    branch = store.reconciliations.records.get(conflict.episode)
    if branch is not None:
        store.reconciliations.touch(branch.key)
        branch.open -= 1
        episodes.close_if_settled(store, branch)


def update_cluster_side(store: Store, conflict: ConflictRecord, task: Task) -> None:
    """The cluster's attempt has ended, or the task has another end than before."""
    store.conflicts.touch(conflict.number)
    store.conflict_index.remove_conflict(conflict)
    conflict.cluster, conflict.record = cluster_side(task), encode(task)
    store.conflict_index.add_conflict(conflict)


def record_ended_tasks(store: Store) -> None:
    """What has ended in this entry may have conflicts that are decided long after its stub is gone."""
    for task in store.rows:
        for number in store.conflict_index.open_for(task.id):
            update_cluster_side(store, store.conflicts.records[number], task)


def restore_conflict(store: Store, conflict: ConflictRecord) -> None:
    """Of a snapshot."""
    store.conflict_index.add_conflict(conflict)
    if conflict.awaits:
        store.conflict_index.wait(conflict, is_live=conflict.awaits in store.tasks.records)


def expire_one(store: Store) -> bool:
    """One unit of derived work: the settled conflict that is the next to go."""
    due = next_expiry(store)
    if due is None or due > store.now.elapsed:
        return False
    conflict = store.conflicts.records[store.conflict_index.settled.head[0][1]]
    store.conflict_index.remove_conflict(conflict)
    store.conflicts.drop(conflict.number)
    return True


def next_expiry(store: Store) -> int | None:
    """Elapsed ms; 0: there are too many."""
    if not store.conflict_index.settled.head:
        return None
    has_too_many = len(store.conflicts.records) > CONFLICTS_MAX or store.conflict_index.size > CONFLICT_BYTES_MAX
    return 0 if has_too_many else store.conflict_index.settled.head[0][0]


def cluster_side(task: Task) -> ConflictSide:
    """What the cluster has to say."""
    state = State.FAILED if is_in_failure_handler(task) else task.state
    ended = attempt_end_stamp(task, task.ended_stamp) if task.state in TERMINAL_STATES else 0
    return ConflictSide(state, task.peer, task.attempt, task.started_stamp, ended, task.result, task.error)


def _island_side(deed: OfflineResult) -> ConflictSide:
    told = deed.peer, deed.attempts, deed.started_stamp, max(1, deed.ended_stamp)
    for op in deed.ops:
        if isinstance(op, SetResult):
            return ConflictSide(State.SUCCEEDED, *told, op.result)
        if isinstance(op, SetError):
            return ConflictSide(State.FAILED, *told, None, op.error)
    return ConflictSide(State.FAILED, *told)
