"""The record of a task's checkpoints, and what is derived from all of them: their size, and which of ended tasks go
first.
"""

import msgspec

from quorate.consensus.fsm.records.sorted_index import SortedIndex
from quorate.scheduling.model.effects import SavedCheckpoint
from quorate.scheduling.model.task import Count, Instant, TaskId


class TaskCheckpoints(msgspec.Struct, array_like=True, gc=False):
    task: TaskId
    last: Count = 0
    """The number given last."""
    saved: list[SavedCheckpoint] = []
    """The last few, oldest first."""
    chosen: Count = 0
    """Attempts granted after `chosen_at` begin from this one; 0: from the newest."""
    chosen_at: Count = 0
    """The greatest fence when it was chosen."""
    final: Count = 0
    """The one that was committed with the result."""
    until_elapsed: Instant = 0
    """The task has ended, and they go then; 0: it lives."""
    resumable: bool = True
    """Another attempt may come."""

    @property
    def size(self) -> int:
        return sum([len(saved.state) for saved in self.saved])


class CheckpointIndex:
    """Derived, never stored."""

    def __init__(self) -> None:
        self.size = 0
        self.ended: SortedIndex[tuple[int, TaskId]] = SortedIndex()
        """(when they go, task) of those whose task has ended."""
        self._ended_sizes: dict[TaskId, int] = {}

    def add(self, kept: TaskCheckpoints) -> None:
        self.size += kept.size
        if kept.until_elapsed:
            self.ended.add((kept.until_elapsed, kept.task))
            self._ended_sizes[kept.task] = kept.size

    def remove(self, kept: TaskCheckpoints) -> None:
        self.size -= kept.size
        if kept.until_elapsed:
            self.ended.remove((kept.until_elapsed, kept.task))
            del self._ended_sizes[kept.task]

    def evictable_bytes(self, count: int) -> int:
        """What the `count` that go first take together."""
        return sum([self._ended_sizes[self.ended[n][1]] for n in range(min(count, len(self.ended)))])
