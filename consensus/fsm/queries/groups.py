"""Queries for task groups and their members."""

from collections.abc import Iterator, Mapping
from itertools import islice

from quorate.consensus.fsm.records.groups import GroupMember, GroupRecord, WorkItem
from quorate.consensus.fsm.store.store import Store
from quorate.scheduling.model.group import COMPENSATION_STAGE
from quorate.scheduling.model.task import State, Task, TaskId

NO_GROUP = TaskId("")


class GroupQueries:
    """Read-only view of task groups. Later log entries modify the returned records in place, so do not retain them."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def __len__(self) -> int:
        return len(self._store.groups.records)

    def get(self, group: TaskId) -> GroupRecord | None:
        return self._store.groups.records.get(group)

    def by_key(self, namespace: str, key: str) -> TaskId | None:
        """Return the ID of the group with this idempotency key, if the group is still retained."""
        return self._store.group_index.keys.get((namespace, key))

    def group_for_children(self, task: Task) -> TaskId:
        """Return the group to which tasks are added when the handler of `task` submits them.

        Tasks submitted by a saga compensation are not added to any group.
        """
        if task.options is None or task.options.stage == COMPENSATION_STAGE:
            return NO_GROUP
        return TaskId(task.options.group)

    def mode_of(self, task: Task) -> str:
        """Return the mode, such as `saga`, of the group that tasks submitted by `task` join, or "" if none."""
        group = self._store.groups.records.get(self.group_for_children(task))
        return "" if group is None else group.mode

    def work_queue_is_idle(self, worker: TaskId) -> bool:
        """Return whether a task in a `worker_pool` group would have to wait because its work queue is empty."""
        task = self._store.tasks.records.get(worker)
        group = self._store.groups.records.get(TaskId(task.options.group)) if task and task.options else None
        if group is None or not group.open or worker in self._store.group_index.taken:
            return False
        return group.id not in self._store.group_index.waiting

    def newest(self, below: int) -> Iterator[GroupRecord]:
        """Iterate over groups with `seq < below`, newest first."""
        return self._store.group_index.newest(below)

    def parked(self) -> Iterator[GroupRecord]:
        """Iterate over the sagas that need intervention, in no particular order."""
        return iter(self._store.group_index.parked.values())

    def member(self, task: TaskId) -> GroupMember | None:
        return self._store.members.records.get(task)

    def members(self, group: TaskId, above: int, limit: int) -> list[GroupMember]:
        """Return up to `limit` members with `number > above`. Members are numbered consecutively from 1."""
        tasks = self._store.group_index.members.get(group, [])
        return [self._store.members.records[task] for task in tasks[above : above + limit]]

    def unsuccessful(self, group: TaskId, limit: int) -> list[TaskId]:
        """Return up to `limit` members that failed or were cancelled."""
        records = self._store.members.records
        tasks = self._store.group_index.members.get(group, [])
        return list(islice((task for task in tasks if records[task].outcome in ("failed", "cancelled")), limit))

    def live_counts(self, group: TaskId) -> Mapping[State, int]:
        """Count the group's unfinished tasks by state, including compensations."""
        return self._store.group_index.states.get(group, {})

    def work_queue(self, group: TaskId) -> list[WorkItem]:
        """Return the unfinished items of the group's work queue, in order."""
        items = self._store.items.records
        return [items[address] for address in sorted(items) if address[0] == group]

    def running_by_peer(self, group: TaskId) -> dict[str, int]:
        running = {}
        for peer in sorted(self._store.running):
            held = self._store.running[peer].values()
            count = sum(task.options is not None and task.options.group == group for task in held)
            if count:
                running[peer] = count
        return running

    def pending_compensations(self, group: TaskId) -> list[GroupMember]:
        """Return the saga steps that a rollback would compensate, in compensation order."""
        ends = reversed(list(self._store.group_index.uncompensated.get(group, ())))
        return [self._store.members.records[self._store.group_index.by_end[end]] for end in ends]
