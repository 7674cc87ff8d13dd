"""The records of key-value entries and checkpoints."""

import msgspec

from quorate.scheduling.model.effects import SavedCheckpoint
from quorate.scheduling.model.task import Count, HlcTimestamp, Instant, TaskId
from quorate.scheduling.model.types import FencingToken, KvVersion

ValueKey = tuple[str, str]
"""The (namespace, key) of an entry."""


class KvRecord(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    namespace: str
    key: str
    value: bytes
    """The value, encoded as JSON."""
    version: KvVersion
    stamp: HlcTimestamp
    task: str
    """ID of the task that wrote the entry, or "" if a client wrote it."""
    principal: str
    until: Instant = 0
    """The age of the cluster (ms) at which the entry expires, or 0 if it has no TTL."""
    session: str = ""
    """The client session or task attempt that owns the key, if any. The key is deleted when its owner ends."""

    @property
    def address(self) -> ValueKey:
        return self.namespace, self.key

    @property
    def size(self) -> int:
        """Bytes counted towards the storage limit. Always positive."""
        return len(self.key) + len(self.value) + 1


class TaskCheckpoints(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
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
    resumable: bool = True
    """Whether the task can still have another attempt."""
    is_closed: bool = False
    """Whether the task has ended. The record is then a copy from its archive, and does not count against the limit."""

    @property
    def size(self) -> int:
        return sum([len(saved.state) for saved in self.saved])
