"""In-memory indexes of the unfinished tasks by their unique keys, relatives and holds. They are rebuilt on restore.

Each `adjust` method adds a task if `change` is 1, and removes it if `change` is -1. Only `Store` calls them.
"""

from array import array
from bisect import bisect_left, insort
from collections.abc import Iterator, Mapping
from typing import Any

from quorate.consensus.fsm.records.sorted_index import Groups, LargeGroups
from quorate.scheduling.model.lifecycle import RETRIED_HOLDS, is_held
from quorate.scheduling.model.task import Lineage, Task, TaskId, UniqueKey, unique_key_of

PARKED_REASONS = frozenset({"needs_intervention", "quarantined", "journal_full", "deadlocked", *RETRIED_HOLDS})
"""The reasons for which the cluster, rather than a client, holds a task."""


class UniqueKeys:
    """The unfinished tasks that have each unique key.

    A task is identified by its sequence number, `seq`. Its `key_turn` orders it among the tasks that wait for the key,
    and is 0 if it does not wait.

    Invariant: a task with a unique key is in `waiting` if it has a `key_turn`, and otherwise in `holders`.
    """

    def __init__(self) -> None:
        self.holders: Groups[UniqueKey, int] = Groups()
        """The `seq` of the tasks that have each key now.

        A key has two holders while a debounced task waits for the previous one, while a task's result is committed
        with a new task that has the same key, or if a result from a minority partition revives an ended task.
        """
        self.waiting: LargeGroups[UniqueKey, tuple[int, int]] = LargeGroups()
        """The `key_turn` and `seq` of the tasks that wait until their key has no holder."""

    def adjust(self, task: Task, change: int) -> None:
        """Add a task to the waiters or the holders of its unique key, if it has one, or remove it."""
        key = unique_key_of(task)
        if key is None:
            return
        if task.key_turn:
            self.waiting.adjust(key, (task.key_turn, task.seq), change)
        else:
            self.holders.adjust(key, task.seq, change)

    def iter_seqs(self, key: UniqueKey) -> Iterator[int]:
        """Yield the `seq` of the holders of a key, and then that of the waiting tasks in their order."""
        yield from self.holders.get(key, ())
        for _, seq in self.waiting.get(key, ()):
            yield seq

    def find_next_holder(self, key: UniqueKey) -> int | None:
        """Return the `seq` of the first task that waits for a key, if the key has no holder."""
        if key in self.holders or key not in self.waiting:
            return None
        _, seq = self.waiting[key][0]
        return seq


class TaskGraph:
    """For any task, which may have ended, the sorted `seq` of the unfinished tasks that refer to it.

    Invariant: a task without such tasks has no entry, so `task in graph.dependents` says whether it is still needed.
    """

    def __init__(self, tasks: Mapping[TaskId, Task]) -> None:
        self._tasks = tasks
        self.dependents: dict[TaskId, array[int]] = {}
        """The `seq` of the tasks that depend on each task. An array is smaller than a list, which helps long chains."""
        self.children: LargeGroups[TaskId, int] = LargeGroups()
        """The `seq` of the unfinished tasks, by the ID of their parent."""
        self.descendants: LargeGroups[TaskId, int] = LargeGroups()
        """The `seq` of the unfinished tasks, by the ID of their root."""

    def adjust_lineage(self, lineage: Lineage, seq: int, change: int) -> None:
        self.children.adjust(lineage.parent, seq, change)
        self.descendants.adjust(lineage.root, seq, change)

    def adjust_dependent(self, task: Task, change: int) -> None:
        """Add a task to the sorted dependents of each of its dependencies if `change` is 1, or remove it if -1."""
        for dependency in task.after:
            seqs = self.dependents.get(dependency)
            if seqs is None:
                # This is the first dependent. Reusing the ID string of the dependency's own record saves memory.
                unfinished = self._tasks.get(dependency)
                shared_id = dependency if unfinished is None else unfinished.id
                self.dependents[shared_id] = array("q", (task.seq,))
            elif change > 0 and seqs[-1] < task.seq:
                seqs.append(task.seq)
            elif change > 0:
                insort(seqs, task.seq)  # A retried task keeps its old `seq`.
            elif len(seqs) > 1:
                del seqs[bisect_left(seqs, task.seq)]
            else:
                del self.dependents[dependency]


class HeldTasks:
    """The `reason` of held tasks: by namespace if they are parked, and by root if they have a parent or a schedule.

    Invariant: no group is empty, so both indexes are empty while nothing is held.
    """

    def __init__(self) -> None:
        self.parked: dict[str, dict[TaskId, str]] = {}
        """The tasks that the cluster has held for one of the `PARKED_REASONS`, by namespace."""
        self.by_root: dict[str, dict[TaskId, str]] = {}
        """The tasks that have a parent or a schedule, by the ID of their root. These may keep other work waiting."""

    def adjust(self, task: Task, change: int) -> None:
        """Update the indexes for a task that enters a state (`change` is 1) or leaves one (-1).

        A task is added only if it is held in the new state. Its *root* is its topmost ancestor, which `lineage` names.
        """
        reason = task.reason if change > 0 and is_held(task) else None  # `set_in_group` removes the task for None.
        # A task that leaves its state is removed from `parked` whatever its current reason is.
        if change < 0 or task.reason in PARKED_REASONS:
            set_in_group(self.parked, task.namespace, task.id, reason)
        if task.lineage is not None:
            set_in_group(self.by_root, task.lineage.root, task.id, reason)
        elif task.schedule:  # The run of a schedule is its own root.
            set_in_group(self.by_root, task.id, task.id, reason)


def set_in_group(index: dict[str, dict[TaskId, Any]], group: str, task: TaskId, value: object) -> None:
    """Set a task's value in a group, or remove it if `value` is None. Empty groups are deleted."""
    if value is not None:
        index.setdefault(group, {})[task] = value
        return
    tasks = index.get(group)
    if tasks:
        tasks.pop(task, None)
        if not tasks:
            del index[group]
