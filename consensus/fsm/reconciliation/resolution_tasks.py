"""Tasks that resolve a conflict after a network partition, by merging both results or undoing one run.

Invariant: these are ordinary tasks with retries. The conflicting results that they receive as arguments are retained
until they finish. If such a task fails permanently, an operator must resolve the conflict.
"""

from quorate.consensus.fsm.reconciliation import conflicts
from quorate.consensus.fsm.records.conflicts import ConflictRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks.submit import SubmissionPlan, apply_submission, restore_tombstone
from quorate.consensus.protocol.commands import FinishedDependency
from quorate.scheduling.model import ulid
from quorate.scheduling.model.shards import derive_tag
from quorate.scheduling.model.task import NewTask, Retry, State, Task, TaskId, lineage_below

MERGE_RETRIES = 20
ID_ENTROPY = 1 << 79
"""Combined with a counter to fill the random bits of a task ID, because the state machine must be deterministic."""


def merge(store: Store, conflict: ConflictRecord, task: Task | None) -> None:
    """Submit a task that merges two conflicting results.

    Its handler receives the majority's result as the keyword argument `cluster` and the minority's result as `island`.
    """
    options = conflict.options
    if task is None or options is None or not options.merge:
        conflicts.set_phase(store, conflict, "needs_intervention", detail="the task was purged or has no merge handler")
        return
    results = _store_result(store, task.result), _store_result(store, conflict.island.result)
    args = b'{"cluster":{"$result":"%s"},"island":{"$result":"%s"}}' % tuple(
        [result_id.encode() for result_id in results]
    )
    new = NewTask(
        _new_id(store),
        options.merge,
        args,
        namespace=task.namespace,
        queue=task.queue,
        priority=task.priority,
        after=results,
        timeout_ms=task.timeout_ms,
        retry=Retry(max=MERGE_RETRIES),
        labels=task.labels,
        trace=task.trace,
        principal=conflict.principal,
    )
    _submit(store, new, task)
    conflicts.set_phase(store, conflict, "merging", new.id)
    conflict.merge_base = task.end_seq


def compensate(store: Store, conflict: ConflictRecord, task: Task | None) -> None:
    """Submit the compensation task that undoes what a task did in a minority partition.

    A `$result` reference to the original task in the compensation's arguments resolves to the minority side's result.
    """
    offline_result, spec = conflict.offline_result, None if conflict.options is None else conflict.options.compensation
    if offline_result is None or spec is None:
        conflicts.set_phase(store, conflict, "needs_intervention", detail="the task has no compensation")
        return
    result = _store_result(store, conflict.island.result)
    new = NewTask(
        _new_id(store),
        spec.handler,
        spec.args.replace(offline_result.task.encode(), result.encode()),  # All task IDs have the same length.
        namespace=conflict.namespace,
        queue=spec.queue,
        after=(result,),
        run_after_failure=True,
        timeout_ms=spec.timeout_ms,
        retry=Retry(max=spec.retries),
        trace="" if offline_result.new is None else offline_result.new.trace,
        principal=conflict.principal,
    )
    # If a key was reused, the cluster's task is not the one that is being undone.
    _submit(store, new, None if conflict.cause == "key_reused" else task)
    conflicts.set_phase(store, conflict, "compensating", new.id)


def _store_result(store: Store, result: bytes | None) -> TaskId:
    """Store `result` under a placeholder task ID, and return that ID.

    A merge or compensation task lists the ID as a dependency in order to receive the result as an argument.
    """
    name = _new_id(store)
    restore_tombstone(store, FinishedDependency(name, State.FAILED if result is None else State.SUCCEEDED, result))
    return name


def _new_id(store: Store) -> TaskId:
    store.now.reconciled += 1
    numbered = ulid.make(store.wall_ms, ID_ENTROPY | store.now.reconciled)
    task = ulid.derive(numbered, 0, store.now.id_key) if store.now.id_key else numbered
    shard = store.shard.records.get("")
    return task if shard is None or shard.name == shard.default else ulid.with_tag(task, derive_tag(shard.name))


def _submit(store: Store, new: NewTask, parent: Task | None) -> None:
    plan = SubmissionPlan(ids=[new.id], new={new.id: new}, after={new.id: new.after})
    apply_submission(store, plan, None if parent is None else lineage_below(parent))
