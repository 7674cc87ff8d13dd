"""Task groups and sagas: submission, cancellation, retry, compensation and retention.

Invariants:
- A group and its initial tasks are accepted atomically.
- Housekeeping advances a group one step at a time, using only stored records. It cancels the remaining members newest
  first, compensates saga steps sequentially in reverse order of completion, and finally ends the group.
"""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from quorate.consensus.fsm.records.groups import GroupMember, GroupRecord
from quorate.consensus.fsm.records.sort_keys import SEQ_MASK
from quorate.consensus.fsm.resources.configs import validate_config_reference
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import transitions
from quorate.consensus.fsm.tasks.group_members import emit, is_being_evicted, settle_step
from quorate.consensus.fsm.tasks.submit import (
    SubmissionPlan,
    apply_submission,
    plan_submission,
    restore_tombstone,
    retry_in_group,
)
from quorate.consensus.fsm.tasks.work_queues import drop_one, enqueue_items, validate_items
from quorate.consensus.protocol.commands import Applied, Done, FinishedDependency, Refused, reject
from quorate.consensus.protocol.commands.groups import CancelGroup, CloseGroup, ResumeSaga, RetryGroup, SubmitGroup
from quorate.scheduling.model import ulid
from quorate.scheduling.model.group import COMPENSATION_STAGE, MEMBERS_MAX, NewGroup, exceeds_tolerance, first_task_key
from quorate.scheduling.model.task import NewTask, Retry, State, TaskId, TaskOptions, unique_key_of

CAUSE_CHARS = 300
MAX_ENDED_GROUPS = 10_000
"""Maximum number of ended groups that are stored. A group is also deleted after the history retention period."""
MAX_ENDED_MEMBERS = 200_000
"""Maximum total number of members in retained ended groups."""

MAX_LIVE_GROUPS = 100_000
"""Maximum number of unfinished groups.

The limit on unfinished tasks is not enough to bound them, because a group can stay open after its tasks have ended.
"""
MAX_LIVE_MEMBERS = 2_000_000
"""Maximum total number of members in unfinished groups."""

DONE = Done()


def submit_group(store: Store, command: SubmitGroup) -> Applied:
    new = command.group
    known = store.group_index.keys.get((new.namespace, new.key)) if new.key else None
    if known is not None:
        if store.groups.records[known].digest != new.digest:
            return reject("key_reused.group", field="key", key=new.key, group=known)
        return Done([known])
    rejection = _validate(store, command) or _check_purged_key(store, new) or _check_capacity(store, len(command.tasks))
    if rejection is not None:
        return rejection
    rejection = validate_config_reference(store, new.config) if new.config else None
    if rejection is not None:
        return rejection
    plan = plan_submission(store, command.tasks, command.lookup_index, command.found, new.id)
    if isinstance(plan, Refused):
        return plan
    rejection = validate_items(store, command.items, 0)
    if rejection is not None:
        return rejection
    group = _open(store, new)
    enqueue_items(store, group, command.items)
    apply_submission(store, plan)
    return Done([new.id])


def _validate(store: Store, command: SubmitGroup) -> Refused | None:
    new = command.group
    if not ulid.is_task_id(new.id):
        return reject("malformed.group_id", field="id")
    if new.id in store.groups.records:
        return reject("duplicate_id.group", field="id", group=new.id)
    if not 0 < len(command.tasks) <= MEMBERS_MAX:
        return reject("malformed.group_size", field="tasks", limit=MEMBERS_MAX)
    if any(task.options is None or task.options.group != new.id for task in command.tasks):
        return reject("malformed.group_reference", field="tasks")
    if new.max_parallel and any(task.options is not None and task.options.throttle for task in command.tasks):
        return reject("malformed.group_throttle", field="tasks")
    first, rest = command.tasks[0], command.tasks[1:]
    if first.key != first_task_key(new.key) or any(task.key for task in rest) or any(map(unique_key_of, command.tasks)):
        return reject("malformed.group_keys", field="tasks")
    if first.key and (first.digest, first.namespace) != (new.digest, new.namespace):
        return reject("malformed.group_digest", field="tasks")
    if command.items and new.mode != "worker_pool":
        return reject("malformed.group_items", field="items")
    return None


def _check_purged_key(store: Store, new: NewGroup) -> Refused | None:
    """Reject a group whose idempotency key belongs to a group that has been purged.

    This can be detected as long as the purged group's first task, which also stores the key, is still in the state.
    """
    known = store.keys.get((new.namespace, first_task_key(new.key))) if new.key else None
    if known is None:
        return None
    first = store.tasks.records.get(known) or store.tombstones.records[known]
    return reject_purged_key(new, known, first.digest)


def reject_purged_key(new: NewGroup, first: TaskId, digest: bytes) -> Refused:
    """Build the rejection for reusing the idempotency key of a purged group.

    `first` and `digest` are the ID and the request hash of that group's first task.
    """
    if digest != new.digest:
        return reject("key_reused.purged_group", field="key", key=new.key, task=first)
    return reject("group_purged", field="key", key=new.key, task=first)


def _check_capacity(store: Store, members: int) -> Refused | None:
    index = store.group_index
    if len(store.groups.records) - len(index.ended) >= MAX_LIVE_GROUPS:
        return reject("too_many_groups", limit=MAX_LIVE_GROUPS)
    if len(store.members.records) - index.ended_members + members > MAX_LIVE_MEMBERS:
        return reject("too_many_groups.members", limit=MAX_LIVE_MEMBERS)
    return None


def _open(store: Store, new: NewGroup) -> GroupRecord:
    store.now.groups += 1
    group = GroupRecord(
        new.id,
        store.now.groups,
        new.mode,
        new.namespace,
        new.name,
        new.key,
        new.digest,
        new.principal,
        new.config,
        new.max_parallel,
        new.tolerance_percent,
        new.open,
        new.labels,
        store.now.stamp,
    )
    store.groups.put(group.id, group)
    store.group_index.attach(group)
    emit(store, group, "submitted")
    return group


def cancel_group(store: Store, command: CancelGroup) -> Applied:
    group = store.groups.records.get(command.group)
    if group is None:
        return _not_found(command.group)
    if group.phase == "ended" and group.outcome not in ("cancelled", "compensated"):
        return reject("already_ended.group", group=group.id, outcome=group.outcome)
    if group.phase != "running":
        return DONE
    store.groups.touch(group.id)
    group.cause = (command.reason or "cancelled")[:CAUSE_CHARS]
    if group.mode == "saga":
        group.phase = "compensating"
    else:
        group.phase, group.outcome = "cancelling", "cancelled"
    emit(store, group, group.phase)
    store.group_index.refresh(group)
    return DONE


def close_group(store: Store, command: CloseGroup) -> Applied:
    group = store.groups.records.get(command.group)
    if group is None:
        return _not_found(command.group)
    store.groups.touch(group.id)
    group.open = False
    store.group_index.refresh(group)
    return DONE


def retry_group(store: Store, command: RetryGroup) -> Applied:
    group = store.groups.records.get(command.group)
    if group is None:
        return _not_found(command.group)
    if group.mode == "saga":
        return reject("in_saga.group")
    if group.phase == "cancelling":
        return reject("group_cancelling", group=group.id)
    if is_being_evicted(group):
        return _not_found(group.id)
    results = []
    for retry in command.retries:
        member = store.members.records.get(retry.task)
        if member is None or member.group != group.id:
            results.append("not_found")
            continue
        outcome = retry_in_group(store, retry)
        results.append(outcome.reason if isinstance(outcome, Refused) else "")
    return Done(results)


def resume_saga(store: Store, command: ResumeSaga) -> Applied:
    group = store.groups.records.get(command.group)
    if group is None:
        return _not_found(command.group)
    if group.phase != "parked":
        return reject("not_parked", group=group.id, phase=group.phase)
    store.groups.touch(group.id)
    compensation = store.members.records[group.compensation_task]
    if command.resolved:
        settle_step(store, store.members.records[compensation.compensates], "resolved")
        group.resolved += 1
    group.phase, group.compensation_task = "compensating", TaskId("")
    emit(store, group, "resumed")
    store.group_index.refresh(group)
    return DONE


def _not_found(group: TaskId) -> Refused:
    return reject("not_found.group", group=group)


APPLY: dict[type, Callable[[Store, Any], Applied]] = {
    SubmitGroup: submit_group,
    CancelGroup: cancel_group,
    CloseGroup: close_group,
    RetryGroup: retry_group,
    ResumeSaga: resume_saga,
}


def advance_one(store: Store) -> bool:
    """Perform the next step of the oldest group that has pending work. Return False if there is none."""
    if not store.group_index.due.head:
        return False
    group = store.group_index.by_seq[store.group_index.due.head[0]]
    match store.group_index.next_action(group):
        case "cancel":
            newest = store.group_index.live_of(group.id)[-1]
            transitions.cancel(store, store.by_seq[newest], f"group {group.id}: {group.cause}")
        case "compensate":
            _compensate_one(store, group)
        case "drop":
            _drop_result(store, store.members.records[store.group_index.last_with_result(group.id)])
        case _:
            _end(store, group)
    store.group_index.refresh(group)
    return True


def _end(store: Store, group: GroupRecord) -> None:
    store.groups.touch(group.id)
    if group.phase == "compensating":
        group.outcome = "compensated"
    elif group.phase == "running":
        too_many_failed = exceeds_tolerance(group.failed, group.members, group.tolerance_percent)
        left = group.items - group.items_done
        group.outcome = "failed" if too_many_failed or left else "done"
        if left and not too_many_failed:
            group.cause = f"{left} items remain, but all workers have ended"
    group.phase = "ended"
    group.ended_stamp, group.ended_elapsed = store.now.stamp, store.now.elapsed
    store.group_index.add_ended(group)
    emit(store, group, "ended")


def _compensate_one(store: Store, group: GroupRecord) -> None:
    """Submit the compensation for the most recently ended step that still needs one."""
    step_id = store.group_index.last_uncompensated(group.id)
    step = store.members.records[step_id] if step_id else None
    if step is None or step.compensation is None:
        return
    spec = step.compensation
    store.groups.touch(group.id)
    for dependency in spec.needs:
        _restore_result(store, dependency)
    nth, key = group.last + 1, store.now.id_key
    while (task := ulid.derive(group.id, nth, key)) in store.tasks.records or task in store.tombstones.records:
        nth += MEMBERS_MAX
    new = NewTask(
        task,
        spec.handler,
        spec.args,
        namespace=group.namespace,
        queue=spec.queue,
        priority=step.priority,
        after=spec.needs,
        run_after_failure=True,
        timeout_ms=spec.timeout_ms,
        retry=Retry(max=spec.retries),
        labels=step.labels or group.labels,
        principal=step.principal,
        trace=_find_trace(store, step),
        options=TaskOptions(group=group.id, stage=COMPENSATION_STAGE, ref=f"undo-{step.ref}"[:128]),
    )
    group.compensation_task = task
    plan = SubmissionPlan(ids=[task], new={task: new}, after={task: spec.needs})
    apply_submission(store, plan, step.compensation_lineage)
    compensation = store.members.records[task]
    store.members.touch(task)
    compensation.compensates = step.task


def _find_trace(store: Store, step: GroupMember) -> str:
    """Return the `traceparent` for a step's compensation, or "" if it is no longer known.

    A group does not store it, and the step's tombstone may have expired. The group's last member has usually just
    ended: it is the step that failed, a later step that was cancelled, or the previous compensation.
    """
    for task in (step.task, store.group_index.members[step.group][-1]):
        tombstone = store.tombstones.records.get(task)
        if tombstone is not None and (record := tombstone.record) is not None:
            return record.trace
    return ""


def _restore_result(store: Store, dependency: TaskId) -> None:
    """Restore the result of a saga step from the group's copy, so that a compensation task can read it."""
    if dependency in store.tasks.records or dependency in store.tombstones.records:
        return
    member: GroupMember | None = store.members.records.get(dependency)
    state = State(member.outcome) if member is not None and member.outcome else State.CANCELLED
    restore_tombstone(store, FinishedDependency(dependency, state, member.result if member is not None else None))


def _drop_result(store: Store, step: GroupMember) -> None:
    """Drop an ended saga's copy of a step's result and compensation arguments. They remain in task history."""
    store.members.touch(step.task)
    store.group_index.remove_result(step)
    store.live_bytes -= step.saga_bytes
    step.result = None
    if step.compensation is not None:
        step.compensation = replace(step.compensation, args=b"")


def purge_one(store: Store) -> bool:
    """Delete one work item or member of the oldest expired group, or the group itself once it is empty.

    Return False if no group is due for deletion.
    """
    due = next_purge(store)
    if due is None or due > store.now.elapsed:
        return False
    candidate = _eviction_candidate(store)
    if candidate is not None:
        _start_eviction(store, candidate)
    group = store.group_index.by_seq[store.group_index.ended.head[0] & SEQ_MASK]
    if drop_one(store, group):
        return True
    store.group_index.remove_ended(group)
    members = store.group_index.members.get(group.id)
    if members:
        member = store.members.drop(members.pop())
        store.live_bytes -= member.saga_bytes
        if member.saga_bytes:
            store.group_index.remove_result(member)
        if member.compensation_state == "pending":
            store.group_index.remove_uncompensated(member)
        store.group_index.add_ended(group)
        return True
    store.group_index.members.pop(group.id, None)
    store.groups.drop(group.id)
    store.group_index.detach(group)
    return True


def next_purge(store: Store) -> int | None:
    """Return the cluster monotonic time (ms) at which the next ended group is deleted, or None.

    Return 0, meaning now, if the ended groups exceed their count or memory limits.
    """
    index = store.group_index
    if not index.ended.head:
        return None
    if (
        len(index.ended) > MAX_ENDED_GROUPS
        or index.ended_members > MAX_ENDED_MEMBERS
        or _eviction_candidate(store) is not None
    ):
        return 0
    first = index.by_seq[index.ended.head[0] & SEQ_MASK]
    return first.ended_elapsed + store.bounds.history_ms if first.ended_elapsed else 0


def _eviction_candidate(store: Store) -> GroupRecord | None:
    """Return an ended group to delete early in order to free memory, or None.

    Once the cluster's task data exceeds half of `Limits.live_bytes`, this is the oldest ended group that still has
    unprocessed work items.
    """
    candidates = store.group_index.ended_with_items
    if not candidates or store.live_bytes * 2 <= store.bounds.live_bytes:
        return None
    group = store.group_index.by_seq[candidates[0] & SEQ_MASK]
    return group if group.ended_elapsed else None


def _start_eviction(store: Store, group: GroupRecord) -> None:
    """Make an ended group the next one to be deleted.

    The whole group is deleted, even if deleting part of it frees enough memory.
    """
    store.group_index.remove_ended(group)
    store.groups.touch(group.id)
    group.ended_elapsed = 0
    store.group_index.add_ended(group)
