"""What is derived from the records of groups: found by key, by member, by what is to be done next.

Law: derived, never stored; `follow` decides from the stored records alone, so a restored state has the same work.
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
        self.keys: dict[tuple[str, str], TaskId] = {}
        self.members: dict[TaskId, list[TaskId]] = {}
        """Of each group, by number; after a restore sorted at the end."""
        self.live: dict[TaskId, SortedInts] = {}
        """Of each group the `seq` of its live tasks."""
        self.states: dict[TaskId, dict[State, int]] = {}
        """How many of them are in which state."""
        self.uncompensated: dict[TaskId, SortedInts] = {}
        """Of each saga the `end_seq` of the steps that would have to be undone."""
        self.by_end: dict[int, TaskId] = {}
        """The steps among them."""
        self.results: dict[TaskId, SortedInts] = {}
        """Of each saga the numbers of the steps whose results are kept."""
        self.waiting: dict[TaskId, SortedInts] = {}
        """Of each bag the numbers of the items that nobody holds."""
        self.taken: dict[TaskId, int] = {}
        """By worker, the number of the item that its attempt holds."""
        self.due: SortedInts = SortedIndex()
        """`seq` of the groups that have work to be done now."""
        self._due: set[int] = set()
        self.ended: SortedInts = SortedIndex()
        """Groups in the order in which they ended: elapsed time, then `seq`."""
        self.ended_members = 0
        self.ended_with_items: SortedInts = SortedIndex()
        """In the same order those of them with items left in their bags."""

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
        if member.compensation_state == "owed":
            self.add_uncompensated(member)
        if member.result:
            self.add_result(member)

    def add_result(self, member: GroupMember) -> None:
        self.results.setdefault(member.group, SortedIndex()).add(member.number)

    def remove_result(self, member: GroupMember) -> None:
        """The reverse, before the record changes."""
        results = self.results[member.group]
        results.remove(member.number)
        if not results:
            del self.results[member.group]

    def last_with_result(self, group: TaskId) -> TaskId:
        """The last step whose result is kept. Members are numbered from 1."""
        return self.members[group][self.results[group][-1] - 1]

    def add_uncompensated(self, member: GroupMember) -> None:
        self.uncompensated.setdefault(member.group, SortedIndex()).add(member.end_seq)
        self.by_end[member.end_seq] = member.task

    def remove_uncompensated(self, member: GroupMember) -> None:
        owed = self.uncompensated[member.group]
        owed.remove(member.end_seq)
        del self.by_end[member.end_seq]
        if not owed:
            del self.uncompensated[member.group]

    def last_uncompensated(self, group: TaskId) -> TaskId | None:
        owed = self.uncompensated.get(group)
        return self.by_end[owed[-1]] if owed else None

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
        """The reverse, before the record changes."""
        if item.worker:
            del self.taken[item.worker]
            return
        waiting = self.waiting[item.group]
        waiting.remove(item.number)
        if not waiting:
            del self.waiting[item.group]

    def add_ended(self, group: GroupRecord) -> None:
        place = with_seq(group.ended_elapsed, group.seq)
        self.ended.add(place)
        if group.id in self.waiting:
            self.ended_with_items.add(place)
        self.ended_members += len(self.members.get(group.id, ()))

    def remove_ended(self, group: GroupRecord) -> None:
        place = with_seq(group.ended_elapsed, group.seq)
        self.ended.remove(place)
        if group.id in self.waiting:
            self.ended_with_items.remove(place)
        self.ended_members -= len(self.members.get(group.id, ()))

    def newest(self, below: int) -> Iterator[GroupRecord]:
        return (self.by_seq[seq] for seq in self.seqs.irange(None, below - 1, reverse=True))

    def refresh(self, group: GroupRecord) -> None:
        """Whether it has work to be done now; asked after every change of its record or of its live members."""
        waits = group.seq in self._due
        if bool(self.next_action(group)) is not waits:
            (self.due.remove if waits else self.due.add)(group.seq)
            (self._due.discard if waits else self._due.add)(group.seq)

    def finish_restore(self, groups: Mapping[TaskId, GroupRecord], members: Mapping[TaskId, GroupMember]) -> None:
        """After a restore, in which records came in any order."""
        for group in groups.values():
            self.members.get(group.id, []).sort(key=lambda task: members[task].number)
            if group.phase == "ended":
                self.add_ended(group)
            self.refresh(group)

    def next_action(self, group: GroupRecord) -> str:
        """What is to be done next: `cancel` a member, `undo` a step, `end`, `drop` a result that no compensation
        needs any more, or nothing ("")."""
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
                return "undo" if group.id in self.uncompensated else "end"
