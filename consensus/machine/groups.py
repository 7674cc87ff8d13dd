"""Groups of tasks: taken in, cancelled, tried again, and what follows from the ends of their members.

Law: a group is taken in with its first tasks, all or none. What follows is done one step at a time, as derived work,
and each step follows from the stored records: the rest is cancelled newest first; a saga is undone in the reverse of
the order in which its steps ended, one compensation after the other; at last the group ends.
"""

from collections.abc import Callable
from typing import Any

from quorate.consensus.commands import Applied, Done, Found, Refused
from quorate.consensus.commands.groups import CancelGroup, CloseGroup, ResumeSaga, RetryGroup, SubmitGroup
from quorate.consensus.machine import moves
from quorate.consensus.machine.bags import drop_one, fill, refusal_of_items
from quorate.consensus.machine.configurations import refusal_of
from quorate.consensus.machine.group_records import Group, Member
from quorate.consensus.machine.members import is_going, settle_step, tell
from quorate.consensus.machine.order import SEQ_MASK
from quorate.consensus.machine.quoting import quoted
from quorate.consensus.machine.store import Store
from quorate.consensus.machine.submit import Plan, again_in_group, carry_out, examine, keep_found
from quorate.scheduling import ulid
from quorate.scheduling.group import MEMBERS_MAX, STAGE_OF_COMPENSATION, NewGroup, is_beyond, key_of_first
from quorate.scheduling.task import NewTask, Retry, State, TaskId, Terms

CAUSE_CHARS = 300
GROUPS_KEPT = 10_000
"""Of groups that have ended, the last so many, not longer than history is kept ..."""
MEMBERS_KEPT = 200_000
"""... and with so many members together."""

GROUPS_LIVE = 100_000
"""Groups that have not ended: an open or parked one may stay for ever, and has no live task that would be counted."""
MEMBERS_LIVE = 2_000_000
"""Members of these together."""

DONE = Done()


def submit_group(store: Store, command: SubmitGroup) -> Applied:
    new = command.group
    known = store.grouped.keys.get((new.namespace, new.key)) if new.key else None
    if known is not None:
        if store.groups.records[known].digest != new.digest:
            return Refused("key_reused", f"key {quoted(new.key)} belongs to group {known} with other contents", "key")
        return Done([known])
    refused = _malformed(store, command) or _forgotten(store, new) or _too_many(store, len(command.tasks))
    if refused is not None:
        return refused
    refused = refusal_of(store, new.config) if new.config else None
    if refused is not None:
        return refused
    plan = examine(store, command.tasks, command.looked_at, command.found, new.id)
    if isinstance(plan, Refused):
        return plan
    refused = refusal_of_items(store, command.items, 0)
    if refused is not None:
        return refused
    group = _open(store, new)
    fill(store, group, command.items)
    carry_out(store, plan)
    return Done([new.id])


def _malformed(store: Store, command: SubmitGroup) -> Refused | None:
    new = command.group
    if not ulid.is_task_id(new.id):
        return Refused("malformed", "the id of a group is a ULID", "id")
    if new.id in store.groups.records:
        return Refused("duplicate_id", f"there is a group {new.id} already", "id")
    if not 0 < len(command.tasks) <= MEMBERS_MAX:
        return Refused("malformed", f"a group has 1 to {MEMBERS_MAX:,} tasks", "tasks")
    if any(task.terms is None or task.terms.group != new.id for task in command.tasks):
        return Refused("malformed", "the tasks of a group name it", "tasks")
    if new.max_parallel and any(task.terms is not None and task.terms.throttle for task in command.tasks):
        return Refused("malformed", "the tasks of a group with max_parallel have no throttles of their own", "tasks")
    first, rest = command.tasks[0], command.tasks[1:]
    if first.key != key_of_first(new.key) or any(task.key for task in rest):
        return Refused("malformed", "tasks of a group have no keys, but for that of the group in the first", "tasks")
    if first.key and (first.digest, first.namespace) != (new.digest, new.namespace):
        return Refused("malformed", "the first task of a group with a key has its digest and namespace", "tasks")
    if command.items and new.mode != "worker_pool":
        return Refused("malformed", "only a worker pool has a bag of items", "items")
    return None


def _forgotten(store: Store, new: NewGroup) -> Refused | None:
    """The key of a group whose record is gone, while its first task is known."""
    known = store.keys.get((new.namespace, key_of_first(new.key))) if new.key else None
    if known is None:
        return None
    first = store.tasks.records.get(known) or store.ended.records[known]
    return refused_as_forgotten(new, known, first.digest)


def refused_as_forgotten(new: NewGroup, first: TaskId, digest: bytes) -> Refused:
    """`first`: the task that carries the key, `digest` the one it carries."""
    if digest != new.digest:
        detail = (
            f"key {quoted(new.key)} belongs to a group that has ended, with other contents; its first task was {first}"
        )
        return Refused("key_reused", detail, "key")
    detail = (
        f"key {quoted(new.key)} belongs to a group that has ended and is no longer told; its first task was {first}"
    )
    return Refused("group_forgotten", f"{detail}; nothing was done", "key")


def _too_many(store: Store, members: int) -> Refused | None:
    grouped = store.grouped
    if len(store.groups.records) - len(grouped.ended) >= GROUPS_LIVE:
        detail = f"{GROUPS_LIVE:,} groups have not ended; close those that are open, resolve those that are parked"
        return Refused("too_many_groups", detail)
    if len(store.members.records) - grouped.ended_members + members > MEMBERS_LIVE:
        detail = f"groups that have not ended would have more than {MEMBERS_LIVE:,} members; close those that are open"
        return Refused("too_many_groups", detail)
    return None


def _open(store: Store, new: NewGroup) -> Group:
    store.now.groups += 1
    group = Group(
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
    store.grouped.attach(group)
    tell(store, group, "submitted")
    return group


def cancel_group(store: Store, command: CancelGroup) -> Applied:
    group = store.groups.records.get(command.group)
    if group is None:
        return _not_found(command.group)
    if group.phase == "ended" and group.outcome not in ("cancelled", "undone"):
        return Refused("already_ended", f"group {group.id} has ended; its outcome is {group.outcome}")
    if group.phase != "running":
        return DONE
    store.groups.touch(group.id)
    group.cause = (command.reason or "cancelled")[:CAUSE_CHARS]
    if group.mode == "saga":
        group.phase = "undoing"
    else:
        group.phase, group.outcome = "cancelling", "cancelled"
    tell(store, group, group.phase)
    store.grouped.follow(group)
    return DONE


def close_group(store: Store, command: CloseGroup) -> Applied:
    group = store.groups.records.get(command.group)
    if group is None:
        return _not_found(command.group)
    store.groups.touch(group.id)
    group.open = False
    store.grouped.follow(group)
    return DONE


def retry_group(store: Store, command: RetryGroup) -> Applied:
    group = store.groups.records.get(command.group)
    if group is None:
        return _not_found(command.group)
    if group.mode == "saga":
        return Refused("in_saga", "a saga that was undone is not run again: submit it anew")
    if group.phase == "cancelling":
        return Refused("group_cancelling", f"group {group.id} is being cancelled; retry it when it has ended")
    if is_going(group):
        return _not_found(group.id)
    told = []
    for one in command.again:
        member = store.members.records.get(one.task)
        if member is None or member.group != group.id:
            told.append("not_found")
            continue
        outcome = again_in_group(store, one)
        told.append(outcome.reason if isinstance(outcome, Refused) else "")
    return Done(told)


def resume_saga(store: Store, command: ResumeSaga) -> Applied:
    group = store.groups.records.get(command.group)
    if group is None:
        return _not_found(command.group)
    if group.phase != "parked":
        return Refused("not_parked", f"group {group.id} does not wait for a person; it is {group.phase}")
    store.groups.touch(group.id)
    compensation = store.members.records[group.undoing]
    if command.resolved:
        settle_step(store, store.members.records[compensation.undoes], "resolved")
        group.resolved += 1
    group.phase, group.undoing = "undoing", TaskId("")
    tell(store, group, "resumed")
    store.grouped.follow(group)
    return DONE


def _not_found(group: TaskId) -> Refused:
    return Refused("not_found", f"there is no group {group}")


APPLY: dict[type, Callable[[Store, Any], Applied]] = {
    SubmitGroup: submit_group,
    CancelGroup: cancel_group,
    CloseGroup: close_group,
    RetryGroup: retry_group,
    ResumeSaga: resume_saga,
}


# --- what follows ---------------------------------------------------------------------------------


def follow_one(store: Store) -> bool:
    """One unit: the next step of the first group that has one. False: no group has."""
    if not store.grouped.following.head:
        return False
    group = store.grouped.by_seq[store.grouped.following.head[0]]
    match store.grouped.work_of(group):
        case "cancel":
            newest = store.grouped.live_of(group.id)[-1]
            moves.cancel(store, store.by_seq[newest], f"group {group.id}: {group.cause}")
        case "undo":
            _undo_one(store, group)
        case "drop":
            _drop_result(store, store.members.records[store.grouped.last_kept(group.id)])
        case _:
            _end(store, group)
    store.grouped.follow(group)
    return True


def _end(store: Store, group: Group) -> None:
    store.groups.touch(group.id)
    if group.phase == "undoing":
        group.outcome = "undone"
    elif group.phase == "running":
        beyond = is_beyond(group.failed, group.members, group.tolerance_percent)
        left = group.items - group.items_done
        group.outcome = "failed" if beyond or left else "done"
        if left and not beyond:
            group.cause = f"{left} items are left, and no worker"
    group.phase = "ended"
    group.ended_stamp, group.ended_elapsed = store.now.stamp, store.now.elapsed
    store.grouped.enter_ended(group)
    tell(store, group, "ended")


def _undo_one(store: Store, group: Group) -> None:
    """A compensation for the step that ended last among those still to be undone."""
    owed = store.grouped.last_owed(group.id)
    step = store.members.records[owed] if owed else None
    if step is None or step.undo is None:
        return
    undo = step.undo
    store.groups.touch(group.id)
    for need in undo.needs:
        _keep_result(store, need)
    nth = group.last + 1
    while (task := ulid.derived(group.id, nth)) in store.tasks.records or task in store.ended.records:
        nth += MEMBERS_MAX
    new = NewTask(
        task,
        undo.handler,
        undo.args,
        namespace=group.namespace,
        queue=undo.queue,
        priority=step.priority,
        after=undo.needs,
        run_after_failure=True,
        timeout_ms=undo.timeout_ms,
        retry=Retry(max=undo.retries),
        labels=step.labels or group.labels,
        principal=group.principal,
        terms=Terms(group=group.id, stage=STAGE_OF_COMPENSATION, ref=f"undo-{step.ref}"[:128]),
    )
    group.undoing = task
    carry_out(store, Plan(ids=[task], new={task: new}, after={task: undo.needs}))
    compensation = store.members.records[task]
    store.members.touch(task)
    compensation.undoes = step.task


def _keep_result(store: Store, need: TaskId) -> None:
    """What a compensation is handed: the state may have forgotten the step, its group has not."""
    if need in store.tasks.records or need in store.ended.records:
        return
    member: Member | None = store.members.records.get(need)
    state = State(member.fate) if member is not None and member.fate else State.CANCELLED
    keep_found(store, Found(need, state, member.result if member is not None else None))


def _drop_result(store: Store, step: Member) -> None:
    """Of a saga that has ended. Its task has it, for as long as history does."""
    store.members.touch(step.task)
    store.grouped.give_up(step)
    store.live_bytes -= len(step.result or b"")
    step.result = None


# --- what is forgotten ----------------------------------------------------------------------------


def forget_one(store: Store) -> bool:
    """One unit: an item or a member of the group that ended first, or the group when it has none left."""
    due = forget_due(store)
    if due is None or due > store.now.elapsed:
        return False
    pressing = _pressing(store)
    if pressing is not None:
        _begin_to_forget(store, pressing)
    group = store.grouped.by_seq[store.grouped.ended.head[0] & SEQ_MASK]
    if drop_one(store, group):
        return True
    store.grouped.leave_ended(group)
    members = store.grouped.members.get(group.id)
    if members:
        member = store.members.drop(members.pop())
        store.live_bytes -= len(member.result or b"")
        if member.result:
            store.grouped.give_up(member)
        if member.undo_state == "owed":
            store.grouped.settle(member)
        store.grouped.enter_ended(group)
        return True
    store.grouped.members.pop(group.id, None)
    store.groups.drop(group.id)
    store.grouped.detach(group)
    return True


def forget_due(store: Store) -> int | None:
    """Elapsed ms at which a group is forgotten; 0: there are too many, or their items take too much room."""
    grouped = store.grouped
    if not grouped.ended.head:
        return None
    if len(grouped.ended) > GROUPS_KEPT or grouped.ended_members > MEMBERS_KEPT or _pressing(store) is not None:
        return 0
    first = grouped.by_seq[grouped.ended.head[0] & SEQ_MASK]
    return first.ended_elapsed + store.bounds.history_ms if first.ended_elapsed else 0


def _pressing(store: Store) -> Group | None:
    """The group that ended first of those whose items stand in the way: they count as live bytes, and these are over
    half their limit."""
    bags = store.grouped.ended_bags
    if not bags or store.live_bytes * 2 <= store.bounds.live_bytes:
        return None
    group = store.grouped.by_seq[bags[0] & SEQ_MASK]
    return group if group.ended_elapsed else None


def _begin_to_forget(store: Store, group: Group) -> None:
    """It is the next to go, and goes whole, however much room its first items make."""
    store.grouped.leave_ended(group)
    store.groups.touch(group.id)
    group.ended_elapsed = 0
    store.grouped.enter_ended(group)
