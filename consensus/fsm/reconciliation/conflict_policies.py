"""What the rule of a conflict says, as far as it can be said now, and what follows from it.

Laws:
- `keep_first` and `keep_latest` compare ends by (clock stamp, peer), and what has failed loses to all else: whatever
  order islands heal in, the same end stands. So it is among islands by `keep_majority`, which is `keep_first` for them.
- A merged result replaces the end it was made from, and no other: if there is another one by then, it is made anew.
- The cluster's word stands until its rule or a person has decided.
"""

from quorate.consensus.fsm.reconciliation import adoption, conflicts, resolution_tasks
from quorate.consensus.fsm.records.conflicts import ConflictRecord, ConflictSide, Outcome
from quorate.consensus.fsm.records.core import unpack_task
from quorate.consensus.fsm.store.purged import is_purged
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks.group_members import AMBIGUOUS_ERRORS, validate_member_retry
from quorate.consensus.protocol.commands import SetResult
from quorate.consensus.protocol.commands.reconciliation import OfflineResult
from quorate.scheduling.model.options import OnConflict
from quorate.scheduling.model.task import TERMINAL_STATES, State, Task

FAILED, CANCELLED = State.FAILED, State.CANCELLED


def decide(store: Store, conflict: ConflictRecord) -> None:
    """As soon as the record is there, and when the task has ended for which it waited."""
    island, cluster, rule = conflict.island, conflict.cluster, conflict.rule
    if not _may_have_effects(island):
        conflicts.settle(store, conflict, "cluster")
    elif rule == "ask":
        conflicts.set_phase(store, conflict, "asked", detail="its rule is to ask")
    elif rule == "compensate":
        resolution_tasks.compensate(store, conflict)
    elif cluster is None or conflict.cause == "key_reused" or island.state is FAILED or _has_majority(store, conflict):
        conflicts.settle(store, conflict, "cluster")
    elif cluster.state is FAILED:
        accept_island_result(store, conflict)
    elif cluster.state in TERMINAL_STATES:
        _compare(store, conflict, rule, cluster)
    elif rule == "keep_first":
        accept_island_result(store, conflict)  # who still runs it has not ended it
    else:
        conflicts.set_phase(store, conflict, "waiting", conflict.task)


def _compare(store: Store, conflict: ConflictRecord, rule: OnConflict, cluster: ConflictSide) -> None:
    if rule != "merge":
        ends = [(one.ended_stamp, one.peer) for one in (conflict.island, cluster)]
        wins = ends[0] > ends[1] if rule == "keep_latest" else ends[0] < ends[1]
        if wins:
            accept_island_result(store, conflict)
        else:
            conflicts.settle(store, conflict, "cluster")
    elif cluster.state is CANCELLED:
        conflicts.settle(store, conflict, "cluster", "it was cancelled: there are no two results to merge")
    else:
        resolution_tasks.merge(store, conflict, current_task(store, conflict))


def _has_majority(store: Store, conflict: ConflictRecord) -> bool:
    """Whether its rule is to keep what a majority has said, and one has. An end that another island has brought is
    nobody's but that island's, and an attempt that runs may yet come to nothing.
    """
    if conflict.rule != "keep_majority" or conflict.cluster is None or conflict.cluster.state not in TERMINAL_STATES:
        return False
    task = current_task(store, conflict)
    return task is None or task.runtime is None or not task.runtime.island_stamp


def _may_have_effects(island: ConflictSide) -> bool:
    """A handler that raises an error of its own says that nothing is left."""
    return island.state is not FAILED or (island.error is not None and island.error.type in AMBIGUOUS_ERRORS)


def current_task(store: Store, conflict: ConflictRecord) -> Task | None:
    """The task as it is now, live or ended; None: it was forgotten."""
    live = store.tasks.records.get(conflict.task)
    if live is not None:
        return live
    stub = store.tombstones.records.get(conflict.task)
    if stub is not None and stub.packed:
        return stub.record
    task = unpack_task(conflict.record) if conflict.record else None
    if task is None or is_purged(store, task.end_seq):
        return None
    return None if stub is not None or (task.key and (task.namespace, task.key) in store.keys) else task


def accept_island_result(store: Store, conflict: ConflictRecord) -> None:
    """The island's result stands."""
    assert conflict.offline_result is not None
    _replace_result(store, conflict, conflict.offline_result, "island")


def _replace_result(store: Store, conflict: ConflictRecord, deed: OfflineResult, outcome: Outcome) -> None:
    """The task ends anew, with what that deed has brought, if that can be."""
    task, why_not = current_task(store, conflict), check_replaceable(store, conflict, deed)
    if task is None or why_not:
        conflicts.settle(store, conflict, "cluster", f"the cluster's word had to stand: {why_not}")
        return
    if task.state in TERMINAL_STATES:
        adoption.revive(store, task)
    adoption.adopt(store, task, deed)
    conflicts.settle(store, conflict, outcome)


def check_replaceable(store: Store, conflict: ConflictRecord, deed: OfflineResult) -> str:
    """Why the task cannot have what that deed has brought; "": it can."""
    task = current_task(store, conflict)
    if task is None:
        return "the task was forgotten"
    if conflict.cause == "key_reused":
        return "the key is that of another task"
    refused = validate_member_retry(store, task) if task.state in TERMINAL_STATES else None
    return adoption.check_effects(store, deed) if refused is None else refused.detail


# --- what follows from the ends of tasks ---------------------------------------------------------


def advance_one(store: Store) -> bool:
    """One unit of derived work: the first conflict whose task has ended."""
    if not store.conflict_index.due.head:
        return False
    conflict = store.conflicts.records[store.conflict_index.due.head[0]]
    stub = store.tombstones.records.get(conflict.awaits)
    ended = None if stub is None else stub.record
    if conflict.phase == "waiting":
        _decide_by_end(store, conflict, ended)
    elif ended is None or ended.state is not State.SUCCEEDED:
        why = "was lost" if ended is None else f"{ended.state}: {'' if ended.error is None else ended.error.message}"
        conflicts.set_phase(
            store, conflict, "asked", detail=f"task {conflict.awaits}, which was {conflict.phase}, {why}"
        )
    elif conflict.phase == "undoing":
        conflicts.settle(store, conflict, "undone")
    else:
        _commit_merged(store, conflict, ended)
    return True


def _decide_by_end(store: Store, conflict: ConflictRecord, ended: Task | None) -> None:
    """None: it has been forgotten already. There is no other end to wait for."""
    if ended is None:
        conflicts.settle(store, conflict, "cluster", "the task has ended and was forgotten")
        return
    conflicts.update_cluster_side(store, conflict, ended)
    conflicts.set_phase(store, conflict, "asked")
    decide(store, conflict)


def _commit_merged(store: Store, conflict: ConflictRecord, merged: Task) -> None:
    """By compare-and-set."""
    task = current_task(store, conflict)
    if task is None or task.end_seq == conflict.merge_base:
        deed = conflict.offline_result
        assert deed is not None
        made = OfflineResult(
            deed.task, None, 0, merged.peer, 1, merged.started_stamp, merged.ended_stamp,
            (SetResult(merged.result or b"null"),),
        )  # fmt: skip
        _replace_result(store, conflict, made, "merged")
        return
    conflicts.set_phase(store, conflict, "asked")
    if task.state in TERMINAL_STATES:
        conflicts.update_cluster_side(store, conflict, task)
        decide(store, conflict)
    else:
        conflicts.set_phase(store, conflict, "waiting", conflict.task)
