"""In-memory index of task groups.

Invariant: the index is derived only from stored records, so a restored state has the same pending work.
"""

from collections.abc import Iterator, Mapping

from quorate.consensus.fsm.records.groups import GroupMember, GroupRecord, WorkItem
from quorate.consensus.fsm.records.sort_keys import SortedInts, with_seq
from quorate.consensus.fsm.records.sorted_index import SortedIndex
from quorate.scheduling.model.task import State, TaskId

NO_MEMBERS: SortedInts = SortedIndex()


class GroupIndex:
    def __init__(self) -> None:
        self.by_seq: dict[int, GroupRecord] = {}
        self.seqs: SortedInts = SortedIndex()
        self.parked: dict[TaskId, GroupRecord] = {}
        """The sagas that need intervention because a compensation has failed."""
        self.keys: dict[tuple[str, str], TaskId] = {}
        self.members: dict[TaskId, list[TaskId]] = {}
        """Task IDs of each group, ordered by member number."""
        self.live: dict[TaskId, SortedInts] = {}
        """Sequence numbers of each group's unfinished tasks."""
        self.states: dict[TaskId, dict[State, int]] = {}
        """Number of unfinished tasks in each state, per group."""
        self.uncompensated: dict[TaskId, SortedInts] = {}
        """For each saga, the completion sequence numbers of the steps that a rollback would compensate."""
        self.by_end: dict[int, TaskId] = {}
        """Maps the completion sequence number (`end_seq`) of each saga step that may need undoing to its task ID."""
        self.results: dict[TaskId, SortedInts] = {}
        """For each saga, the numbers of the steps whose results or compensation arguments are retained."""
        self.waiting: dict[TaskId, SortedInts] = {}
        """For each group with a work queue, the IDs of the items that are waiting for a worker."""
        self.taken: dict[TaskId, int] = {}
        """Maps each worker task to the ID of the work queue item that it is processing."""
        self.due: SortedInts = SortedIndex()
        """Sequence numbers of the groups that have pending housekeeping work."""
        self._due: set[int] = set()
        self.ended: SortedInts = SortedIndex()
        """Ended groups, sorted by end time and then by `seq`."""
        self.ended_members = 0
        self.ended_with_items: SortedInts = SortedIndex()
        """The ended groups whose work queues still contain unprocessed items."""

    def live_of(self, group: TaskId) -> SortedInts:
        return self.live.get(group, NO_MEMBERS)

    def attach(self, group: GroupRecord) -> None:
        self.by_seq[group.seq] = group
        self.seqs.add(group.seq)
        if group.key:
            self.keys[group.namespace, group.key] = group.id

    def detach(self, group: GroupRecord) -> None:
        del self.by_seq[group.seq]
        self.seqs.remove(group.seq)
        if group.key:
            del self.keys[group.namespace, group.key]

    def attach_member(self, member: GroupMember) -> None:
        self.members.setdefault(member.group, []).append(member.task)
        if member.compensation_state == "pending":
            self.add_uncompensated(member)
        if member.saga_bytes:
            self.add_result(member)

    def add_result(self, member: GroupMember) -> None:
        self.results.setdefault(member.group, SortedIndex()).add(member.number)

    def remove_result(self, member: GroupMember) -> None:
        """Remove a step's result from the index. Call this before changing the record."""
        results = self.results[member.group]
        results.remove(member.number)
        if not results:
            del self.results[member.group]

    def last_with_result(self, group: TaskId) -> TaskId:
        """Return the last step of a saga whose result is retained."""
        return self.members[group][self.results[group][-1] - 1]

    def add_uncompensated(self, member: GroupMember) -> None:
        self.uncompensated.setdefault(member.group, SortedIndex()).add(member.end_seq)
        self.by_end[member.end_seq] = member.task

    def remove_uncompensated(self, member: GroupMember) -> None:
        steps = self.uncompensated[member.group]
        steps.remove(member.end_seq)
        del self.by_end[member.end_seq]
        if not steps:
            del self.uncompensated[member.group]

    def last_uncompensated(self, group: TaskId) -> TaskId | None:
        steps = self.uncompensated.get(group)
        return self.by_end[steps[-1]] if steps else None

    def begin(self, group: TaskId, seq: int) -> None:
        self.live.setdefault(group, SortedIndex()).add(seq)

    def end(self, group: TaskId, seq: int) -> None:
        live = self.live[group]
        live.remove(seq)
        if not live:
            del self.live[group]

    def enter(self, group: TaskId, state: State) -> None:
        states = self.states.setdefault(group, {})
        states[state] = states.get(state, 0) + 1

    def leave(self, group: TaskId, state: State) -> None:
        states = self.states[group]
        states[state] -= 1
        if not states[state]:
            del states[state]
            if not states:
                del self.states[group]

    def add_item(self, item: WorkItem) -> None:
        if item.worker:
            self.taken[item.worker] = item.number
        else:
            self.waiting.setdefault(item.group, SortedIndex()).add(item.number)

    def remove_item(self, item: WorkItem) -> None:
        """Remove an item from the index. Call this before changing the record."""
        if item.worker:
            del self.taken[item.worker]
            return
        waiting = self.waiting[item.group]
        waiting.remove(item.number)
        if not waiting:
            del self.waiting[item.group]

    def add_ended(self, group: GroupRecord) -> None:
        sort_key = with_seq(group.ended_elapsed, group.seq)
        self.ended.add(sort_key)
        if group.id in self.waiting:
            self.ended_with_items.add(sort_key)
        self.ended_members += len(self.members.get(group.id, ()))

    def remove_ended(self, group: GroupRecord) -> None:
        sort_key = with_seq(group.ended_elapsed, group.seq)
        self.ended.remove(sort_key)
        if group.id in self.waiting:
            self.ended_with_items.remove(sort_key)
        self.ended_members -= len(self.members.get(group.id, ()))

    def newest(self, below: int) -> Iterator[GroupRecord]:
        return (self.by_seq[seq] for seq in self.seqs.irange(None, below - 1, reverse=True))

    def refresh(self, group: GroupRecord) -> None:
        """Add a group to the housekeeping queue if it needs an action, and remove it otherwise.

        Call this after any change to the group or its unfinished members.
        """
        if group.phase == "parked":
            self.parked[group.id] = group
        else:
            self.parked.pop(group.id, None)
        is_queued = group.seq in self._due
        if bool(self.next_action(group)) is not is_queued:
            (self.due.remove if is_queued else self.due.add)(group.seq)
            (self._due.discard if is_queued else self._due.add)(group.seq)

    def finish_restore(self, groups: Mapping[TaskId, GroupRecord], members: Mapping[TaskId, GroupMember]) -> None:
        """Complete the index after a restore, which loads records in arbitrary order."""
        for group in groups.values():
            self.members.get(group.id, []).sort(key=lambda task: members[task].number)
            if group.phase == "ended":
                self.add_ended(group)
            self.refresh(group)

    def next_action(self, group: GroupRecord) -> str:
        """Return what housekeeping must do next for a group, or "" if there is nothing to do.

        `cancel` cancels one member, `compensate` undoes one saga step, `end` ends the group, and `drop` deletes the
        data of one step that an ended saga no longer needs.
        """
        match group.phase:
            case "ended":
                return "drop" if group.id in self.results else ""
            case "parked":
                return ""
            case "running":
                return "" if group.id in self.live or group.open else "end"
            case "cancelling":
                return "cancel" if group.id in self.live else "end"
            case _:
                if group.compensation_task:
                    return ""
                if group.id in self.live:
                    return "cancel"
                return "compensate" if group.id in self.uncompensated else "end"
