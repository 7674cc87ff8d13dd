"""Checkpoint records, and an index of their total size and expiry order."""

import msgspec

from quorate.consensus.fsm.records.blobs import BlobIndex
from quorate.consensus.fsm.records.sorted_index import SortedIndex
from quorate.scheduling.model.effects import SavedCheckpoint
from quorate.scheduling.model.task import Count, Instant, TaskId
from quorate.scheduling.model.types import FencingToken


class TaskCheckpoints(msgspec.Struct, array_like=True, gc=False):
    task: TaskId
    last: Count = 0
    """Number of the most recently saved checkpoint."""
    saved: list[SavedCheckpoint] = []
    """Retained checkpoints, oldest first."""
    chosen: Count = 0
    """The checkpoint from which an operator chose to resume, by number. 0 selects the newest checkpoint.

    The choice applies only to attempts that start after it was made.
    """
    chosen_at: FencingToken = 0
    """The latest fencing token when an operator chose a checkpoint. Attempts with a higher token started later."""
    final: Count = 0
    """Number of the checkpoint committed with the task's result."""
    until_elapsed: Instant = 0
    """Cluster monotonic time (ms) at which the checkpoints expire, or 0 while the task is unfinished."""
    resumable: bool = True
    """Whether the task can still have another attempt."""

    @property
    def size(self) -> int:
        return sum([len(saved.state) for saved in self.saved])


class CheckpointIndex:
    """In-memory index of checkpoints, rebuilt on restore."""

    def __init__(self, blobs: BlobIndex) -> None:
        self._blobs = blobs
        self.size = 0
        self.ended: SortedIndex[tuple[int, TaskId]] = SortedIndex()
        """(expiry time, task ID) for each ended task that has checkpoints."""
        self._ended_sizes: dict[TaskId, int] = {}

    def add(self, record: TaskCheckpoints) -> None:
        self.size += record.size
        self._blobs.count(b"".join([saved.state for saved in record.saved]), 1)
        if record.until_elapsed:
            self.ended.add((record.until_elapsed, record.task))
            self._ended_sizes[record.task] = record.size

    def remove(self, record: TaskCheckpoints) -> None:
        self.size -= record.size
        self._blobs.count(b"".join([saved.state for saved in record.saved]), -1)
        if record.until_elapsed:
            self.ended.remove((record.until_elapsed, record.task))
            del self._ended_sizes[record.task]

    def evictable_bytes(self, count: int) -> int:
        """Return the total checkpoint size of the `count` ended tasks that expire first."""
        return sum([self._ended_sizes[self.ended[n][1]] for n in range(min(count, len(self.ended)))])
