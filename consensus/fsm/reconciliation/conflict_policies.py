"""Automatic resolution of conflicts according to each task's `on_conflict` policy.

A conflict arises when a result from a minority partition (an offline result) disagrees with the cluster's state of the
same task.

Invariants:
- `keep_first` and `keep_latest` compare outcomes by (timestamp, peer), and a failure loses to any other outcome. The
  winner therefore does not depend on the order in which partitions heal. Between two offline results, `keep_majority`
  behaves like `keep_first`.
- A merged result replaces only the outcome from which it was computed. If that outcome has changed, the merge runs
  again.
- The cluster's outcome stays in effect until the policy or an operator decides otherwise.
"""

from quorate.consensus.fsm.reconciliation import adoption, conflicts, resolution_tasks
from quorate.consensus.fsm.records.conflicts import ConflictRecord, ConflictSide, Outcome
from quorate.consensus.fsm.records.core import unpack_task
from quorate.consensus.fsm.store.purged import is_purged
from quorate.consensus.fsm.store.quotes import summarize
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Refused, SetResult, reject
from quorate.consensus.protocol.commands.reconciliation import OfflineResult
from quorate.scheduling.model.options import OnConflict
from quorate.scheduling.model.task import TERMINAL_STATES, State, Task

AMBIGUOUS_ERRORS = frozenset({"TimeoutError", "TotalTimeout", "StagedRefused", "ProcessDied"})
"""Errors that interrupt a handler from outside, so that it is unknown which of its side effects occurred."""
FAILED, CANCELLED = State.FAILED, State.CANCELLED


def decide(store: Store, conflict: ConflictRecord) -> None:
    """Try to resolve a result conflict according to the task's `on_conflict` policy.

    This is called when the conflict is created. If the policy needs the outcome of an attempt that is still running in
    the cluster, it is called again when the task ends.
    """
    island, cluster, rule = conflict.island, conflict.cluster, conflict.rule
    if not _may_have_effects(island):
        conflicts.settle(store, conflict, "cluster")
    elif rule == "ask":
        conflicts.set_phase(
            store, conflict, "needs_intervention", detail="the conflict policy requires manual resolution"
        )
    elif rule == "compensate":
        resolution_tasks.compensate(store, conflict, current_task(store, conflict))
    elif cluster is None or conflict.cause == "key_reused" or island.state is FAILED or _has_majority(store, conflict):
        conflicts.settle(store, conflict, "cluster")
    elif cluster.state is FAILED:
        accept_island_result(store, conflict)
    elif cluster.state in TERMINAL_STATES:
        _compare(store, conflict, rule, cluster)
    elif rule == "keep_first":
        # The minority partition finished first, because the cluster's attempt is still running.
        accept_island_result(store, conflict)
    else:
        conflicts.set_phase(store, conflict, "waiting", conflict.task)


def _compare(store: Store, conflict: ConflictRecord, rule: OnConflict, cluster: ConflictSide) -> None:
    if rule != "merge":
        ends = [(side.ended_stamp, side.peer) for side in (conflict.island, cluster)]
        wins = ends[0] > ends[1] if rule == "keep_latest" else ends[0] < ends[1]
        if wins:
            accept_island_result(store, conflict)
        else:
            conflicts.settle(store, conflict, "cluster")
    elif cluster.state is CANCELLED:
        conflicts.settle(store, conflict, "cluster", "cannot merge because the task was cancelled")
    else:
        resolution_tasks.merge(store, conflict, current_task(store, conflict))


def _has_majority(store: Store, conflict: ConflictRecord) -> bool:
    """Return whether the policy is `keep_majority` and the task has ended on the majority side of the partition."""
    if conflict.rule != "keep_majority" or conflict.cluster is None or conflict.cluster.state not in TERMINAL_STATES:
        return False
    task = current_task(store, conflict)
    return task is None or task.runtime is None or not task.runtime.island_stamp


def _may_have_effects(island: ConflictSide) -> bool:
    """Return whether an attempt in a minority partition may have had side effects.

    This is true if it succeeded or was interrupted, for example by a timeout. A handler that raised an exception itself
    is assumed to have left no side effects.
    """
    return island.state is not FAILED or (island.error is not None and island.error.type in AMBIGUOUS_ERRORS)


def current_task(store: Store, conflict: ConflictRecord) -> Task | None:
    """Return the current record of the task whose results conflict, or None if the task has been purged."""
    live = store.tasks.records.get(conflict.task)
    if live is not None:
        return live
    tombstone = store.tombstones.records.get(conflict.task)
    if tombstone is not None and tombstone.packed:
        return tombstone.record
    task = unpack_task(conflict.record) if conflict.record else None
    if task is None or is_purged(store, task.end_seq):
        return None
    return None if tombstone is not None or (task.key and (task.namespace, task.key) in store.keys) else task


def accept_island_result(store: Store, conflict: ConflictRecord) -> None:
    """Resolve a conflict in favor of the minority partition's result."""
    assert conflict.offline_result is not None
    _replace_result(store, conflict, conflict.offline_result, "island")


def _replace_result(store: Store, conflict: ConflictRecord, offline_result: OfflineResult, outcome: Outcome) -> None:
    """Replace the task's outcome with a result from a minority partition if possible, and settle the conflict."""
    rejection = check_replaceable(store, conflict, offline_result)
    if rejection is not None:
        conflicts.settle(store, conflict, "cluster", f"the cluster's result was kept: {summarize(rejection)}")
        return
    task = current_task(store, conflict)
    assert task is not None
    if task.state in TERMINAL_STATES:
        adoption.revive(store, task)
    adoption.adopt(store, task, offline_result)
    conflicts.settle(store, conflict, outcome)


def check_replaceable(store: Store, conflict: ConflictRecord, offline_result: OfflineResult) -> Refused | None:
    """Return why a result from a minority partition cannot replace the task's outcome, or None if it can."""
    task = current_task(store, conflict)
    if task is None:
        return reject("impossible.purged")
    if conflict.cause == "key_reused":
        return reject("impossible.key_reused")
    rejection = adoption.check_effects(store, offline_result)
    return None if rejection is None else reject("impossible.replace", cause=summarize(rejection))


def advance_one(store: Store) -> bool:
    """Continue resolving one conflict that was waiting for a task that has now ended.

    Return False if there is none.
    """
    if not store.conflict_index.due.head:
        return False
    conflict = store.conflicts.records[store.conflict_index.due.head[0]]
    tombstone = store.tombstones.records.get(conflict.awaits)
    ended = None if tombstone is None else tombstone.record
    if conflict.phase == "waiting":
        _decide_by_end(store, conflict, ended)
    elif ended is None or ended.state is not State.SUCCEEDED:
        reason = (
            "was purged" if ended is None else f"{ended.state}: {'' if ended.error is None else ended.error.message}"
        )
        conflicts.set_phase(
            store, conflict, "needs_intervention", detail=f"{conflict.phase} task {conflict.awaits} {reason}"
        )
    elif conflict.phase == "compensating":
        conflicts.settle(store, conflict, "compensated")
    else:
        _commit_merged(store, conflict, ended)
    return True


def _decide_by_end(store: Store, conflict: ConflictRecord, ended: Task | None) -> None:
    """Resolve a conflict that was waiting for the task to finish on the majority side.

    `ended` is the task's final record, or None if the task has already been purged.
    """
    if ended is None:
        conflicts.settle(store, conflict, "cluster", "the task ended and was purged")
        return
    conflicts.update_cluster_side(store, conflict, ended)
    conflicts.set_phase(store, conflict, "needs_intervention")
    decide(store, conflict)


def _commit_merged(store: Store, conflict: ConflictRecord, merged: Task) -> None:
    """Replace a task's result with the merged result, provided that the task has not changed since the merge began."""
    task = current_task(store, conflict)
    if task is None or task.end_seq == conflict.merge_base:
        offline_result = conflict.offline_result
        assert offline_result is not None
        merged_result = OfflineResult(
            offline_result.task, None, 0, merged.peer, 1, merged.started_stamp, merged.ended_stamp,
            (SetResult(merged.result or b"null"),),
        )  # fmt: skip
        _replace_result(store, conflict, merged_result, "merged")
        return
    conflicts.set_phase(store, conflict, "needs_intervention")
    if task.state in TERMINAL_STATES:
        conflicts.update_cluster_side(store, conflict, task)
        decide(store, conflict)
    else:
        conflicts.set_phase(store, conflict, "waiting", conflict.task)
