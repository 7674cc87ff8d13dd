"""Resolution of conflicts, by each task's `on_conflict` policy or by an operator.

A conflict arises when a result from a minority partition (an offline result) disagrees with the cluster's state of the
same task. Some policies submit an ordinary task that merges both results or undoes one run.

Invariants:
- `keep_first` and `keep_latest` compare outcomes by (timestamp, peer), and a failure loses to any other outcome. The
  winner therefore does not depend on the order in which partitions heal. Between two offline results, `keep_majority`
  behaves like `keep_first`.
- The cluster's outcome stays in effect until the policy or an operator decides otherwise.
- A merged result replaces only the outcome from which it was computed. If that outcome has changed, the merge runs
  again.
- While a merging or undoing task is unfinished, the conflicting results are retained and no operator can resolve the
  conflict. If the task fails permanently, an operator must resolve it.
- An operator cannot change a resolved conflict.
"""

from collections.abc import Callable
from functools import partial

from quorate.consensus.fsm.history.retention import is_purged
from quorate.consensus.fsm.reconciliation import adoption, conflicts
from quorate.consensus.fsm.records.conflicts import ConflictRecord, ConflictSide, Outcome
from quorate.consensus.fsm.records.core import unpack_task
from quorate.consensus.fsm.store.store import CANCELLED, FAILED, Store
from quorate.consensus.fsm.tasks.submit import SubmissionPlan, apply_submission, restore_tombstone
from quorate.consensus.protocol.commands import (
    Done,
    FinishedDependency,
    Rejection,
    ResolveConflict,
    SetResult,
)
from quorate.consensus.protocol.commands.reconciliation import OfflineResult
from quorate.scheduling.messages import Message, coded
from quorate.scheduling.model import ulid
from quorate.scheduling.model.options import OnConflict
from quorate.scheduling.model.shards import derive_tag
from quorate.scheduling.model.task import TERMINAL_STATES, NewTask, Retry, State, Task, TaskId, lineage_below

MERGE_RETRIES = 20
ID_ENTROPY = 1 << 79
"""Combined with a counter to fill the random bits of a task ID, because the state machine must be deterministic."""


def merge(store: Store, conflict: ConflictRecord) -> None:
    """Submit a task that merges two conflicting results.

    Its handler receives the majority's result as the keyword argument `cluster` and the minority's result as `island`.
    The arguments are `$result` references to two placeholder dependencies, which hold those results. If the task is
    gone or has no merge handler, the conflict is left to an operator.
    """
    task = current_task(store, conflict)
    options = conflict.options
    if task is None or options is None or not options.merge:
        _escalate(store, conflict, coded("conflict.no_merge_handler"))
        return
    cluster_id = _store_result(store, task.result)
    island_id = _store_result(store, conflict.island.result)
    args = b'{"cluster":{"$result":"%s"},"island":{"$result":"%s"}}' % (cluster_id.encode(), island_id.encode())
    new = NewTask(
        _new_id(store),
        options.merge,
        args,
        namespace=task.namespace,
        queue=task.queue,
        priority=task.priority,
        after=(cluster_id, island_id),
        timeout_ms=task.timeout_ms,
        retry=Retry(max=MERGE_RETRIES),
        labels=task.labels,
        trace=task.trace,
        principal=conflict.principal,
        own_options=("queue", "retry", "timeout"),
    )
    _submit(store, new, task)
    conflicts.set_phase(store, conflict, "merging", new.id)
    # `_commit_merged` uses this to detect that the task has got another outcome during the merge. No index uses the
    # field, and `set_phase` has already marked the record as changed.
    conflict.merge_base = task.end_seq


def compensate(store: Store, conflict: ConflictRecord) -> None:
    """Submit the compensation task that undoes what a task did in a minority partition.

    If the task declares no compensation, the conflict is left to an operator.

    The compensation's arguments may contain a `$result` reference to the original task, which must resolve to the
    offline result. That result is therefore stored under a placeholder task ID. The placeholder replaces the original
    ID in the arguments, and the compensation depends on it.
    """
    offline_result = conflict.offline_result
    spec = None if conflict.options is None else conflict.options.compensation
    if offline_result is None or spec is None:
        _escalate(store, conflict, coded("conflict.no_compensation"))
        return
    placeholder_id = _store_result(store, conflict.island.result)
    new = NewTask(
        _new_id(store),
        spec.handler,
        spec.args.replace(offline_result.task.encode(), placeholder_id.encode()),  # All task IDs have the same length.
        namespace=conflict.namespace,
        queue=spec.queue,
        after=(placeholder_id,),
        # An interrupted attempt has no result, but may have had side effects to undo.
        run_after_failure=True,
        timeout_ms=spec.timeout_ms,
        retry=Retry(max=spec.retries),
        trace="" if offline_result.new is None else offline_result.new.trace,
        principal=conflict.principal,
        own_options=("queue", "retry", "timeout"),
    )
    # The cluster's task becomes the compensation's parent, unless it is a different task that only has the same key.
    _submit(store, new, None if conflict.cause == "key_reused" else current_task(store, conflict))
    conflicts.set_phase(store, conflict, "compensating", new.id)


def _store_result(store: Store, result: bytes | None) -> TaskId:
    """Store `result` under a placeholder task ID, and return that ID.

    A merge or compensation task lists the ID as a dependency in order to receive the result as an argument. `result` is
    None for an attempt that has failed, and the placeholder is then a failed dependency.
    """
    task_id = _new_id(store)
    restore_tombstone(store, FinishedDependency(task_id, State.FAILED if result is None else State.SUCCEEDED, result))
    return task_id


def _new_id(store: Store) -> TaskId:
    """Return an unused ID in this shard for a task that the state machine creates itself.

    The ID is made unpredictable with the cluster's secret, once there is one. Outside the default shard, it also has
    the shard's tag.
    """
    # This counter, which also numbers episodes and conflicts, keeps the IDs of the same millisecond distinct.
    store.now.reconciled += 1
    numbered = ulid.make(store.wall_ms, ID_ENTROPY | store.now.reconciled)
    # `derive` keeps the timestamp of the ID, and replaces the rest with a hash that is keyed with the secret.
    task = ulid.derive(numbered, 0, store.now.id_key) if store.now.id_key else numbered
    shard = store.shard.records.get("")  # The record of this Raft group's own shard, or None in an unsharded cluster.
    return task if shard is None or shard.name == shard.default else ulid.with_tag(task, derive_tag(shard.name))


def _submit(store: Store, new: NewTask, parent: Task | None) -> None:
    """Create a merge or compensation task. No limit applies, because a conflict cannot be rejected."""
    plan = SubmissionPlan(ids=[new.id], new={new.id: new}, after={new.id: new.after})
    apply_submission(store, plan, None if parent is None else lineage_below(parent))


AMBIGUOUS_ERRORS = frozenset({"TimeoutError", "TotalTimeout", "StagedRefused", "ProcessDied"})
"""Errors that interrupt a handler from outside, so that it is unknown which of its side effects occurred."""


def decide(store: Store, conflict: ConflictRecord) -> None:
    """Try to resolve a result conflict according to the task's `on_conflict` policy.

    This is called when the conflict is created. If the policy needs the outcome of an attempt that is still running in
    the cluster, it is called again when the task ends.

    `conflict.island` and `conflict.cluster` are the task's states in the minority partition and in the cluster. To
    settle for "cluster" is to keep the cluster's outcome.
    """
    cluster = conflict.cluster
    rule = conflict.rule
    if not _may_have_effects(conflict.island):
        conflicts.settle(store, conflict, "cluster")  # There is nothing to keep, to undo or to ask about.
    elif rule == "ask":
        _escalate(store, conflict, coded("conflict.manual"))
    elif rule == "compensate":
        compensate(store, conflict)
    elif cluster is None or conflict.cause == "key_reused":
        conflicts.settle(store, conflict, "cluster")  # The cluster has no task that could take the result.
    elif conflict.island.state is FAILED or _has_majority(store, conflict):
        # The minority's attempt was interrupted and has no result to keep, or `keep_majority` favors the cluster.
        conflicts.settle(store, conflict, "cluster")
    elif cluster.state is FAILED or (rule == "keep_first" and cluster.state not in TERMINAL_STATES):
        accept_island_result(store, conflict)  # The cluster's attempt has failed, or will end after the minority's.
    elif cluster.state in TERMINAL_STATES:
        _compare(store, conflict, rule, cluster)
    else:
        conflicts.set_phase(store, conflict, "waiting", conflict.task)  # The policy needs the cluster's outcome.


def _escalate(store: Store, conflict: ConflictRecord, detail: Message) -> None:
    """Leave a conflict to an operator."""
    conflicts.set_phase(store, conflict, "needs_intervention", detail=detail)


def _compare(store: Store, conflict: ConflictRecord, rule: OnConflict, cluster: ConflictSide) -> None:
    """Decide a conflict in which both sides have ended, and neither has failed.

    `rule` is `merge`, `keep_latest`, `keep_first`, or `keep_majority` between two minority partitions, which counts as
    `keep_first`. The peer ID breaks a tie between equal end times.
    """
    if rule == "merge":
        if cluster.state is CANCELLED:  # The cluster has no result to merge.
            conflicts.settle(store, conflict, "cluster", coded("conflict.cancelled"))
        else:
            merge(store, conflict)
        return
    island_end = (conflict.island.ended_stamp, conflict.island.peer)
    cluster_end = (cluster.ended_stamp, cluster.peer)
    has_island_won = island_end > cluster_end if rule == "keep_latest" else island_end < cluster_end
    if has_island_won:
        accept_island_result(store, conflict)
    else:
        conflicts.settle(store, conflict, "cluster")


def _has_majority(store: Store, conflict: ConflictRecord) -> bool:
    """Return whether the policy is `keep_majority` and the task has ended on the majority side of the partition."""
    if conflict.rule != "keep_majority" or conflict.cluster is None or conflict.cluster.state not in TERMINAL_STATES:
        return False
    # `island_stamp` is set if the cluster's outcome itself came from a minority partition, so that neither side is the
    # majority. If the task's record is no longer available, the outcome counts as that of the majority.
    task = current_task(store, conflict)
    return task is None or task.runtime is None or not task.runtime.island_stamp


def _may_have_effects(island: ConflictSide) -> bool:
    """Return whether an attempt in a minority partition may have had side effects.

    This is true if it succeeded or was interrupted, for example by a timeout. A handler that raised an exception itself
    is assumed to have left no side effects.
    """
    return island.state is not FAILED or (island.error is not None and island.error.type in AMBIGUOUS_ERRORS)


def current_task(store: Store, conflict: ConflictRecord) -> Task | None:
    """Return the current record of the task whose results conflict.

    A task that has left the replicated state is read from the copy in the conflict. Return None if there is no copy,
    if the task has been purged, or if a newer task has taken its idempotency key.
    """
    if store.knows_task(conflict.task):
        return store.find_task(conflict.task)
    task = unpack_task(conflict.record) if conflict.record else None
    if task is None or is_purged(store, task.end_seq):
        return None
    if task.key and (task.namespace, task.key) in store.tasks.keys:
        return None  # A newer task has taken the idempotency key, so this task cannot return to the state.
    return task


def accept_island_result(store: Store, conflict: ConflictRecord) -> None:
    """Resolve a conflict in favor of the minority partition's result."""
    assert conflict.offline_result is not None
    _replace_result(store, conflict, conflict.offline_result, "island")


def _replace_result(store: Store, conflict: ConflictRecord, offline_result: OfflineResult, outcome: Outcome) -> None:
    """Replace the task's outcome with an offline result or a merged one, and settle the conflict.

    `outcome` is recorded as the outcome of the conflict, not of the task: "island" or "merged". If the task's outcome
    cannot be replaced, the conflict is settled as "cluster" instead.
    """
    try:
        task = _replaceable_task(store, conflict, offline_result)
    except Rejection as rejection:
        conflicts.settle(store, conflict, "cluster", coded("conflict.kept").because(rejection.outcome.message))
        return
    if task.state in TERMINAL_STATES:
        task = adoption.revive(store, task)
    adoption.adopt(store, task, offline_result)
    conflicts.settle(store, conflict, outcome)


def _replaceable_task(store: Store, conflict: ConflictRecord, offline_result: OfflineResult) -> Task:
    """Return the task of a conflict, after checking that the offline result can replace the task's outcome.

    Raise `Rejection` if the task no longer exists, if it is a different request that only has the same idempotency key,
    or if the staged effects of the offline result cannot be committed.
    """
    task = current_task(store, conflict)
    if task is None:
        raise Rejection("impossible.purged", field="keep")
    if conflict.cause == "key_reused":
        raise Rejection("impossible.key_reused", field="keep")
    if (rejection := adoption.check_effects(store, offline_result)) is not None:
        raise Rejection("impossible.replace", field="keep", cause=rejection.message)
    return task


def advance(store: Store, conflict: ConflictRecord) -> None:
    """Continue resolving a conflict that was waiting for a task that has now ended.

    In the phase `waiting`, that is the conflicting task itself. Otherwise, it is a merge or compensation task.
    """
    ended = store.find_task(conflict.awaits)
    if ended is None and conflict.phase == "waiting":
        conflicts.settle(store, conflict, "cluster", coded("conflict.purged"))
    elif ended is None:
        _escalate(store, conflict, coded("conflict.helper_purged", phase=conflict.phase, task=conflict.awaits))
    elif conflict.phase == "waiting":
        _decide_again(store, conflict, ended)
    elif ended.state is not State.SUCCEEDED:
        message = coded("conflict.helper_ended", phase=conflict.phase, task=conflict.awaits, state=ended.state)
        _escalate(store, conflict, message if ended.error is None else message.because(ended.error.detail))
    elif conflict.phase == "compensating":
        conflicts.settle(store, conflict, "compensated")
    else:
        _commit_merged(store, conflict, ended)


def _decide_again(store: Store, conflict: ConflictRecord, ended: Task) -> None:
    """Apply the policy again, because the conflicting task (`ended`) has ended in the cluster with a new outcome."""
    conflicts.update_cluster_side(store, conflict, ended)
    # Return to the phase of a new conflict, which awaits no task. `decide` then chooses the next phase.
    conflicts.set_phase(store, conflict, "needs_intervention")
    decide(store, conflict)


def _commit_merged(store: Store, conflict: ConflictRecord, merged: Task) -> None:
    """Replace a task's result with the merged result, provided that the task has not changed since the merge began.

    If the task has another outcome by now, the policy is applied again. If it is unfinished, the conflict waits for it.
    """
    task = current_task(store, conflict)
    # `merge_base` is the task's `end_seq` when the merge began, so a match means that the outcome has not changed. If
    # the task was purged (`task` is None), `_replace_result` settles the conflict with that reason.
    if task is None or task.end_seq == conflict.merge_base:
        # Present the merged result as one attempt from a minority partition, so that the same code adopts it.
        result = OfflineResult(
            conflict.task,
            new=None,
            fence=0,
            peer=merged.peer,
            attempts=1,
            started_stamp=merged.started_stamp,
            ended_stamp=merged.ended_stamp,
            ops=(SetResult(merged.result or b"null"),),
        )
        _replace_result(store, conflict, result, "merged")
    elif task.state in TERMINAL_STATES:
        _decide_again(store, conflict, task)
    else:
        conflicts.set_phase(store, conflict, "waiting", conflict.task)


RESOLUTIONS: dict[str, tuple[Outcome, Callable[[Store, ConflictRecord], None]]] = {
    "cluster": ("cluster", partial(conflicts.settle, outcome="cluster")),
    "island": ("island", accept_island_result),
    "merge": ("merged", merge),
    "compensate": ("compensated", compensate),
}
"""For each resolution that an operator can request, the outcome that it leads to and the function that starts it."""


def resolve(store: Store, command: ResolveConflict) -> Done:
    """Apply an operator's resolution of a conflict, and return its phase and outcome. Repeating it is harmless."""
    conflict = store.reconciliation.conflicts.records.get(command.conflict)
    if conflict is None:
        raise Rejection("not_found.conflict", conflict=command.conflict)
    if conflict.phase in ("merging", "compensating"):
        raise Rejection("in_progress", task=conflict.awaits)
    outcome, apply_resolution = RESOLUTIONS[command.resolution]
    if conflict.phase != "settled":
        _check_resolution(store, conflict, command)
        store.reconciliation.conflicts.touch(conflict.number)
        conflict.by = command.principal
        apply_resolution(store, conflict)
    elif conflict.outcome != outcome:
        raise Rejection("already_settled", field="keep", conflict=conflict.number, outcome=conflict.outcome)
    return Done([conflict.phase, conflict.outcome])


def _check_resolution(store: Store, conflict: ConflictRecord, command: ResolveConflict) -> None:
    """Reject an operator's resolution if it is not possible for the conflict.

    `island` keeps the offline result, which must be able to replace the cluster's outcome. `compensate` needs a
    compensation. `merge` needs a merge handler, and the task must have succeeded both in the cluster and in the island.
    Each rejection refers to `keep`, the HTTP field in which the operator has named the resolution.
    """
    options = conflict.options or conflicts.DEFAULT_OPTIONS
    if command.resolution == "island" and conflict.offline_result is not None:
        # This raises `Rejection` if the result cannot be kept.
        _replaceable_task(store, conflict, conflict.offline_result)
    if command.resolution == "compensate" and options.compensation is None:
        raise Rejection("impossible.no_compensation", field="keep")
    if command.resolution == "merge":
        if not options.merge:
            raise Rejection("impossible.no_merge_handler", field="keep")
        task = current_task(store, conflict)
        if task is None or task.state is not State.SUCCEEDED or conflict.island.state is not State.SUCCEEDED:
            raise Rejection("impossible.merge", field="keep")
