"""Atomic commit of more tasks than one log entry can create.

The attempt sends its tasks in batches, which are validated and stored. Its end decides about all of them at once, and
housekeeping then creates or discards them one at a time.

Invariants:
- A staged task is not a task. It has no events, cannot run, and neither replaces nor stands for another submission.
- A staged task is created if and only if the result of the attempt that staged it commits.
- Whatever could reject a task is settled when it is staged. From then on it counts against the limits, its idempotency
  key cannot be used for a different request, and its dependencies and the uses of its key stay in the replicated state.
- Duplicates are resolved when a task is created, so no submission is ever answered with a task that is then discarded.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from quorate.consensus.fsm.history.tombstones import drop_if_unused
from quorate.consensus.fsm.lifecycle import transitions
from quorate.consensus.fsm.records.staging import StagedTask, StagingRecord
from quorate.consensus.fsm.resources import namespaces
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import endings, submit
from quorate.consensus.fsm.tasks.effects import error_of
from quorate.consensus.fsm.tasks.submit import SubmissionPlan
from quorate.consensus.protocol.commands import Rejection, StageBatch
from quorate.scheduling.model.task import NewTask, TaskId, lineage_below


def stage_batch(store: Store, command: StageBatch) -> None:
    """Validate one batch of an attempt's staged tasks, charge them to the rate limits, and store them in order.

    The batch is rejected if that attempt is no longer running. One `StagingRecord` covers all batches of the attempt.
    """
    parent = transitions.check_fence(store, command)
    record = store.staging.attempts.records.get(parent.id) or StagingRecord(
        parent.id, parent.fence, lineage_below(parent)
    )
    if record.fence != parent.fence:
        # Housekeeping is still discarding the tasks of an earlier attempt.
        raise Rejection("overloaded.staging", task=parent.id)
    # A peer resends a batch that is in doubt, so skip the tasks that are already staged.
    tasks = [task for task in command.tasks.tasks if not _is_staged_by(store, task.id, parent.id)]
    plan = _plan_batch(store, command, tasks)
    namespaces.consume_tokens(store, tasks)
    for found in plan.found.values():
        # `found` is a finished dependency that the proposer has read from its history. Housekeeping, which creates the
        # tasks later, cannot search the history, so the dependency returns to the replicated state as a tombstone.
        submit.restore_tombstone(store, found)
    for position, task in enumerate(tasks, start=record.next_position):
        store.staging.tasks.put(StagedTask(parent.id, position, task))
    store.staging.attempts.put(replace(record, next_position=record.next_position + len(tasks)))


def _is_staged_by(store: Store, task: TaskId, parent: TaskId) -> bool:
    staged = store.staging.tasks.records.get(task)
    return staged is not None and staged.parent == parent


def _plan_batch(store: Store, command: StageBatch, tasks: Sequence[NewTask]) -> SubmissionPlan:
    """Validate a batch as if none of its tasks were a duplicate, which is known only when they are created.

    A dependency must be earlier in the batch, staged by the same attempt, in the replicated state, or among the
    finished tasks that the proposer has `found` in its history. `lookup_index` shows how recent that search is.
    """
    plan = SubmissionPlan()
    lookup_index = command.tasks.lookup_index
    found = {finished.id: finished for finished in command.tasks.found}
    for task in tasks:
        if task.signal is not None:  # No room can be reserved in the journal of its receiver.
            raise Rejection("malformed.staged_signal", field="signal")
        if task.id in plan.new or task.id in store.staging.tasks.records:
            raise Rejection("duplicate_id.task", field="id", task=task.id)
        for dependency in task.after:
            if dependency not in plan.new and not _is_staged_by(store, dependency, command.task):
                submit.resolve_dependency(store, plan, found.get(dependency), dependency, lookup_index)
        plan.new[task.id] = task
    plan.with_options = [task for task in tasks if task.options is not None]
    submit.check_staged_submission(store, plan, lookup_index)
    return plan


def settle_next(store: Store, record: StagingRecord) -> None:
    """Create or discard the next staged task of an attempt that has ended, or record that there are no more."""
    remaining = store.staging.index.by_parent.get(record.parent)
    if remaining is None:
        store.staging.attempts.drop(record.parent)
        return
    _, task_id = remaining[0]
    staged = store.staging.tasks.records[task_id]
    task = staged.task
    # `original` is set if the task has already turned out to be a duplicate, and then only remains to be deleted.
    if record.state == "committed" and staged.original is None:
        actual_id = _create(store, record, task)
        is_duplicate = actual_id != task.id
        if is_duplicate and task.id in store.staging.index.needed:
            # Other staged tasks depend on the duplicate, and `_create` must read its `original` when it creates them.
            # Their positions are all below `next_position`, so adding that number moves this record behind them.
            later_position = staged.position + record.next_position
            store.staging.tasks.put(replace(staged, position=later_position, original=actual_id))
            return
    store.staging.tasks.drop(task.id)
    # The staged task may have kept the tombstones of its dependencies and of its idempotency key beyond their time.
    for needed in staged.needed:
        drop_if_unused(store, needed)
    if task.key and (holder := store.tasks.keys.get((task.namespace, task.key))) is not None:
        drop_if_unused(store, holder)


def _create(store: Store, record: StagingRecord, task: NewTask) -> TaskId:
    """Create a staged task. Return its ID, or that of the task of which it is a duplicate."""
    # A dependency that has turned out to be a duplicate is replaced by its original.
    aliases: dict[TaskId, TaskId] = {}
    for dependency in task.after:
        staged = store.staging.tasks.records.get(dependency)
        if staged is not None and staged.original is not None:
            aliases[staged.task.id] = staged.original
    try:
        plan = submit.plan_staged_task(store, task, aliases)
    except Rejection as rejection:
        # Although the task was validated when it was staged, a result from a minority partition may since have taken
        # its key, or a dependency may be a duplicate of a task that has left the replicated state. The parent has
        # already succeeded, so the task is created without its keys and options, and fails with the rejection.
        if not store.knows_task(task.id):  # If another task has taken the ID, that task must not be overwritten.
            bare = replace(task, key="", digest=b"", options=None, supersedes=None)
            submit.apply_submission(store, SubmissionPlan(new={task.id: bare}, is_charged=True), record.lineage)
            endings.fail(store, store.tasks.records[task.id], error_of("submission", rejection.outcome), "")
        return task.id
    submit.apply_submission(store, plan, record.lineage)
    return TaskId(plan.ids[0])
