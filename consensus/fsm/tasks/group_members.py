"""Bookkeeping for group members as they are added, end and are retried.

Invariant: each change to a member is counted once, immediately, in O(log n). Follow-up work, such as cancelling the
other members, runs later as housekeeping (see `groups`).
"""

from collections.abc import Iterable

import msgspec

from quorate.consensus.fsm.records.groups import GroupMember, GroupRecord
from quorate.consensus.fsm.resources.priority import attempt_end_stamp
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Refused, reject
from quorate.consensus.protocol.events import GroupEvent
from quorate.scheduling.model.group import COMPENSATION_STAGE, MEMBERS_MAX, MemberOutcome, exceeds_tolerance
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.options import Throttle
from quorate.scheduling.model.task import NewTask, State, Task, TaskError, TaskId, lineage_below

SUCCEEDED, FAILED, CANCELLED = State.SUCCEEDED, State.FAILED, State.CANCELLED

ERROR_CHARS = 300
STAGE_OF_CHILD = "child"
"""The `stage` (role in the group) of a task that was submitted by the handler of another group member.

Such a task can join the group even if clients can no longer add tasks to it.
"""
AMBIGUOUS_ERRORS = frozenset({"TimeoutError", "TotalTimeout", "StagedRefused", "ProcessDied"})
"""Errors that interrupt a handler from outside, so that it is unknown which of its side effects occurred."""
_OUTCOMES: dict[State, MemberOutcome] = {SUCCEEDED: "succeeded", FAILED: "failed", CANCELLED: "cancelled"}


def validate_members(store: Store, tasks: Iterable[NewTask], opening: TaskId) -> Refused | None:
    """Return a rejection if any of the tasks names a group that it cannot join.

    `opening` is the ID of a group that this request creates, if any. That group is not checked.
    """
    joining: dict[TaskId, int] = {}
    for task in tasks:
        options = task.options
        if options is None or not options.group or options.group == opening:
            continue
        group = store.groups.records.get(TaskId(options.group))
        if group is None:
            return reject("unknown_group", field="group", group=options.group)
        if not _accepts(group, options.stage):
            return reject("group_closed", field="group", group=group.id)
        if group.max_parallel and options.throttle is not None:
            return reject("malformed.group_throttle", field="throttle")
        joining[group.id] = joining.get(group.id, 0) + 1
        if group.last + joining[group.id] > MEMBERS_MAX:
            return reject("too_many_members", field="group", limit=MEMBERS_MAX)
    return None


def _accepts(group: GroupRecord, stage: str) -> bool:
    if stage == STAGE_OF_CHILD:
        return group.phase in ("running", "cancelling", "compensating") and not group.compensation_task
    return group.open and group.phase == "running" and stage != COMPENSATION_STAGE


def join(store: Store, task: Task) -> None:
    """Add a new task to the group named in its options."""
    assert task.options is not None
    options = task.options
    group = store.groups.records[TaskId(options.group)]
    store.groups.touch(group.id)
    group.last += 1
    if options.stage != COMPENSATION_STAGE:
        group.members += 1
    if group.max_parallel and options.throttle is None:
        throttle = Throttle(f"group:{group.id}", group.max_parallel)
        task.options = msgspec.structs.replace(options, throttle=throttle)
    ref = options.ref or str(group.last)
    member = GroupMember(task.id, group.id, group.last, options.stage, ref, task.handler, task.after)
    if group.mode == "saga" and options.compensate is not None:
        member.compensation, member.priority, member.labels = options.compensate, task.priority, task.labels
        member.principal, member.compensation_lineage = task.principal, lineage_below(task)
    store.members.put(task.id, member)
    store.attach_member(member)


def activate_member(store: Store, task: Task) -> None:
    """Recheck what a group must do next, after one of its tasks has been submitted or retried."""
    assert task.options is not None
    group = store.groups.records.get(TaskId(task.options.group))
    if group is not None:
        store.group_index.refresh(group)


def end_member(store: Store, task: Task) -> None:
    """Record the outcome of an ended member in its group."""
    assert task.options is not None
    group = store.groups.records.get(TaskId(task.options.group))
    member = store.members.records.get(task.id)
    if group is None or member is None:
        return
    store.groups.touch(group.id)
    store.members.touch(task.id)
    member.outcome, member.attempt, member.peer = _OUTCOMES[task.state], task.attempt, task.peer
    member.end_seq, member.ran_ms = task.end_seq, _ran_ms(task)
    member.error = "" if task.error is None else f"{task.error.type}: {task.error.message}"[:ERROR_CHARS]
    if member.stage == COMPENSATION_STAGE:
        _count_compensation(store, group, member)
    else:
        _count(store, group, member, task)
    store.group_index.refresh(group)


def _count(store: Store, group: GroupRecord, member: GroupMember, task: Task) -> None:
    succeeded, failed = group.by_peer.get(task.peer, (0, 0))
    if task.state is SUCCEEDED:
        group.succeeded += 1
        group.ran_ms += member.ran_ms
        group.by_peer[task.peer] = (succeeded + 1, failed)
    elif task.state is FAILED:
        group.failed += 1
        if task.peer:
            group.by_peer[task.peer] = (succeeded, failed + 1)
    else:
        group.cancelled += 1
    if group.mode == "saga":
        _count_step(store, group, member, task)
    elif group.phase == "running" and exceeds_tolerance(group.failed, group.members, group.tolerance_percent):
        group.phase, group.outcome = "cancelling", "failed"
        group.cause = f"{group.failed} of {group.members} members failed; the last was {member.ref}: {member.error}"
        emit(store, group, "cancelling")


def _count_step(store: Store, group: GroupRecord, member: GroupMember, task: Task) -> None:
    if task.state is SUCCEEDED:
        before = member.saga_bytes
        member.result = task.result
        store.live_bytes += member.saga_bytes - before
        if member.saga_bytes and not before:
            store.group_index.add_result(member)
    if member.compensation is not None and (member.effects_unknown or may_have_effects(task)):
        member.compensation_state = "pending"
        store.group_index.add_uncompensated(member)
    if task.state is not SUCCEEDED and group.phase == "running":
        group.phase = "compensating"
        group.cause = f"step {member.ref} {_OUTCOME_TEXT[member.outcome]}" + (
            f": {member.error}" if member.error else ""
        )
        emit(store, group, "compensating")


_OUTCOME_TEXT = {"failed": "has failed", "cancelled": "was cancelled"}


def may_have_effects(task: Task) -> bool:
    """Return whether an ended saga step may have had side effects that need compensation.

    This is true if the step succeeded or was interrupted, for example by a timeout or a peer failure. A handler that
    raised an exception itself is assumed to have left no side effects.
    """
    if task.state is SUCCEEDED:
        return True
    if not task.started_attempts:
        return False
    was_lost = task.started_attempts > task.failures
    return was_lost or (task.error is not None and task.error.type in AMBIGUOUS_ERRORS)


def _count_compensation(store: Store, group: GroupRecord, member: GroupMember) -> None:
    step = store.members.records.get(member.compensates)
    if group.compensation_task != member.task or step is None:
        return
    if member.outcome == "succeeded":
        settle_step(store, step, "compensated")
        group.compensated += 1
        group.compensation_task = TaskId("")
        return
    group.phase = "parked"
    group.cause = f"step {step.ref} could not be compensated: {member.error or 'its compensation was cancelled'}"
    emit(store, group, "parked")


def settle_step(store: Store, step: GroupMember, state: str) -> None:
    """Mark a saga step as no longer needing compensation."""
    store.members.touch(step.task)
    step.compensation_state = state
    store.group_index.remove_uncompensated(step)


def revive_member(store: Store, task: Task) -> None:
    """Remove a member's outcome from the group's counts before a manual retry, and reopen the group."""
    assert task.options is not None
    group = store.groups.records.get(TaskId(task.options.group))
    member = store.members.records.get(task.id)
    if group is None or member is None:
        return
    store.groups.touch(group.id)
    store.members.touch(task.id)
    if member.outcome == "failed":
        group.failed -= 1
    elif member.outcome == "cancelled":
        group.cancelled -= 1
    member.outcome, member.error, member.end_seq = "", "", 0
    reopen(store, group)


def reopen(store: Store, group: GroupRecord) -> None:
    """Return a group to the `running` phase."""
    if group.phase == "running":
        return
    if group.phase == "ended":
        store.group_index.remove_ended(group)
    store.groups.touch(group.id)
    group.phase, group.outcome, group.cause = "running", "", ""
    group.ended_stamp = group.ended_elapsed = 0
    emit(store, group, "reopened")


def validate_member_retry(store: Store, task: Task) -> Refused | None:
    """Return a rejection if the task's group does not allow it to be retried."""
    group = store.groups.records.get(TaskId(task.options.group)) if task.options is not None else None
    if group is None:
        return None
    if group.mode == "saga":
        return reject("in_saga.task", task=task.id, group=group.id)
    if group.phase == "cancelling":
        return reject("group_cancelling", group=group.id)
    if is_being_evicted(group):
        return reject("group_purged.member", task=task.id, group=group.id)
    return None


def is_being_evicted(group: GroupRecord) -> bool:
    """Return whether an ended group is being deleted to free memory, in which case its records may be incomplete."""
    return group.phase == "ended" and not group.ended_elapsed


def record_member_failure(store: Store, task: Task, error: TaskError) -> None:
    """Flag a saga step as possibly having side effects if its attempt was interrupted, for example by a timeout.

    A separate flag is needed because a later attempt overwrites the task's error.
    """
    if error.type not in AMBIGUOUS_ERRORS:
        return
    member = store.members.records.get(task.id)
    if member is not None and member.compensation is not None and not member.effects_unknown:
        store.members.touch(task.id)
        member.effects_unknown = True


def record_failover(store: Store, task: Task) -> None:
    """Increment the failover count of the task's group, after a peer failure has interrupted the task."""
    assert task.options is not None
    group = store.groups.records.get(TaskId(task.options.group))
    if group is not None:
        store.groups.touch(group.id)
        group.failovers += 1


def emit(store: Store, group: GroupRecord, kind: str) -> None:
    store.events.append(
        GroupEvent(kind, group.id, group.namespace, group.name, group.phase, group.outcome, store.now.stamp)
    )


def _ran_ms(task: Task) -> int:
    started = wall_ms_of(task.started_stamp)
    return max(0, wall_ms_of(attempt_end_stamp(task, task.ended_stamp)) - started) if started else 0
