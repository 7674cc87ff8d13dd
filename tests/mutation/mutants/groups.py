"""Deliberate bugs in task groups: sagas, member counters and work queues."""

from collections.abc import Mapping

from msgspec.structs import replace

from quorate.consensus.fsm import dispatch
from quorate.consensus.fsm.records.groups import GroupMember, GroupRecord, WorkItem
from quorate.consensus.fsm.records.sorted_index import SortedIndex
from quorate.consensus.fsm.store.group_index import GroupIndex
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import group_members, groups, submit, transitions, work_queues
from quorate.consensus.protocol.commands import Applied
from quorate.consensus.protocol.commands.groups import ResumeSaga
from quorate.scheduling.model.options import Throttle
from quorate.scheduling.model.task import State, Task, TaskId
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher

# --- sagas ---


def compensate_in_forward_order(patch: Patcher) -> None:
    """Compensate saga steps in execution order instead of reverse order."""

    def first_uncompensated(self: GroupIndex, group: TaskId) -> TaskId | None:
        uncompensated = self.uncompensated.get(group)
        return self.by_end[uncompensated[0]] if uncompensated else None

    patch.setattr(GroupIndex, "last_uncompensated", first_uncompensated)


def compensate_in_parallel(patch: Patcher) -> None:
    """Start all compensations at once."""
    undo_one = groups._compensate_one

    def undo_all(store: Store, group: GroupRecord) -> None:
        while (uncompensated := store.group_index.last_uncompensated(group.id)) is not None:
            undo_one(store, group)
            group_members.settle_step(store, store.members.records[uncompensated], "compensated")
        group.compensation_task = TaskId("")

    patch.setattr(groups, "_compensate_one", undo_all)


def compensate_before_cancelling(patch: Patcher) -> None:
    """Start compensating before the running steps are cancelled."""
    work_of = GroupIndex.next_action

    def mutated(self: GroupIndex, group: GroupRecord) -> str:
        work = work_of(self, group)
        return (
            "compensate"
            if work == "cancel" and group.phase == "compensating" and group.id in self.uncompensated
            else work
        )

    patch.setattr(GroupIndex, "next_action", mutated)


def skip_interrupted_step_compensation(patch: Patcher) -> None:
    """Compensate only the saga steps that succeeded, and skip those that were interrupted while running."""

    def has_succeeded(task: Task) -> bool:
        return task.state is State.SUCCEEDED

    patch.setattr(group_members, "may_have_effects", has_succeeded)


def compensate_unstarted_steps(patch: Patcher) -> None:
    """Compensate steps that never started."""
    patch.setattr(group_members, "may_have_effects", always(True))


def ignore_failed_compensation(patch: Patcher) -> None:
    """Count a permanently failed compensation as successful."""
    count = group_members._count_compensation

    def mutated(store: Store, group: GroupRecord, member: GroupMember) -> None:
        member.outcome = "succeeded"
        count(store, group, member)

    patch.setattr(group_members, "_count_compensation", mutated)


def treat_saga_retry_as_resolve(patch: Patcher) -> None:
    """When an operator retries a failed saga compensation, mark it as resolved instead of running it again."""

    def assume(store: Store, command: ResumeSaga) -> Applied:
        return groups.resume_saga(store, replace(command, resolved=True))

    patch.setitem(dispatch.APPLY, ResumeSaga, assume)


# --- counts ---


def failure_tolerance_off_by_one(patch: Patcher) -> None:
    """Abort a task group when its failures equal the number allowed, instead of when they exceed it."""

    def is_reached(failed: int, of: int, tolerance_percent: int) -> bool:
        return failed > 0 and failed * 100 >= tolerance_percent * of

    patch.setattr(group_members, "exceeds_tolerance", is_reached)
    patch.setattr(groups, "exceeds_tolerance", is_reached)


def ignore_failure_tolerance(patch: Patcher) -> None:
    """Never abort a task group, however many of its tasks fail."""
    patch.setattr(group_members, "exceeds_tolerance", always(False))


def count_retried_member_twice(patch: Patcher) -> None:
    """Keep counting a task in its group's failed or cancelled total after the task is retried."""
    revive = group_members.revive_member

    def keep(store: Store, task: Task) -> None:
        group = store.groups.records.get(TaskId(task.options.group)) if task.options is not None else None
        before = (group.failed, group.cancelled) if group is not None else (0, 0)
        revive(store, task)
        if group is not None:
            group.failed, group.cancelled = before

    patch.setattr(submit, "revive_member", keep)


def add_children_to_finished_group(patch: Patcher) -> None:
    """Let child tasks join a group that has finished."""
    takes = group_members._accepts

    def mutated(group: GroupRecord, stage: str) -> bool:
        return stage == group_members.STAGE_OF_CHILD or takes(group, stage)

    patch.setattr(group_members, "_accepts", mutated)


def max_parallel_off_by_one(patch: Patcher) -> None:
    """Run one more task of a group at a time than `max_parallel` allows."""

    def mutated(key: str, running: int) -> Throttle:
        return Throttle(key, running + 1)

    patch.setattr(group_members, "Throttle", mutated)


def drop_pending_group_work_on_restore(patch: Patcher) -> None:
    """Do not rebuild the list of groups with pending work when a snapshot is restored."""
    settle_in = GroupIndex.finish_restore

    def mutated(self: GroupIndex, records: Mapping[TaskId, GroupRecord], of: Mapping[TaskId, GroupMember]) -> None:
        settle_in(self, records, of)
        for group in records.values():
            if group.seq in self._due:
                self.due.remove(group.seq)
                self._due.discard(group.seq)

    patch.setattr(GroupIndex, "finish_restore", mutated)


def count_the_cancelled_as_failed(patch: Patcher) -> None:
    """Count the cancelled tasks of a group as failed."""
    count = group_members._count

    def mutated(store: Store, group: GroupRecord, member: GroupMember, task: Task) -> None:
        count(store, group, member, task)
        if task.state is State.CANCELLED:
            group.cancelled, group.failed = group.cancelled - 1, group.failed + 1

    patch.setattr(group_members, "_count", mutated)


def never_end_a_group(patch: Patcher) -> None:
    """Leave a group running after all its members have finished."""
    work_of = GroupIndex.next_action

    def idle(self: GroupIndex, group: GroupRecord) -> str:
        work = work_of(self, group)
        return "" if work == "end" else work

    patch.setattr(GroupIndex, "next_action", idle)


def end_group_with_live_members(patch: Patcher) -> None:
    """End a cancelled group without waiting for its members."""
    work_of = GroupIndex.next_action

    def mutated(self: GroupIndex, group: GroupRecord) -> str:
        return "end" if group.phase == "cancelling" else work_of(self, group)

    patch.setattr(GroupIndex, "next_action", mutated)


# --- work queues ---


def never_requeue_work_item(patch: Patcher) -> None:
    """Do not requeue an unfinished work item when the worker task that took it stops running."""
    patch.setattr(transitions, "requeue_item", always(None))


def count_a_lost_item_as_done(patch: Patcher) -> None:
    """Mark a work item as done when its worker is lost."""
    patch.setattr(transitions, "requeue_item", work_queues.finish_item)


def count_an_item_twice(patch: Patcher) -> None:
    """Count every second completed work item twice."""
    finish = work_queues.finish_item

    def counted(store: Store, task: Task) -> None:
        held = work_queues._held_item(store, task)
        finish(store, task)
        if held is not None and held.number % 2 == 0:
            store.groups.records[held.group].items_done += 1

    patch.setattr(work_queues, "finish_item", counted)
    patch.setattr(transitions, "finish_item", counted)


def assign_work_item_twice(patch: Patcher) -> None:
    """Leave a work item in the queue while a worker holds it."""
    leave = GroupIndex.remove_item

    def stay(self: GroupIndex, item: WorkItem) -> None:
        if item.worker:
            self.taken[item.worker] = item.number
        self.waiting.setdefault(item.group, SortedIndex()).add(item.number)

    def leave_both(self: GroupIndex, item: WorkItem) -> None:
        if item.worker:
            del self.taken[item.worker]
        holder, item.worker = item.worker, TaskId("")
        leave(self, item)
        item.worker = holder

    patch.setattr(GroupIndex, "add_item", stay)
    patch.setattr(GroupIndex, "remove_item", leave_both)
