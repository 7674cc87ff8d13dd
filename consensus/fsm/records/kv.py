"""Key-value and checkpoint records, and their in-memory indexes, which are rebuilt on restore."""

from bisect import insort
from collections.abc import Iterator
from itertools import islice, takewhile
from typing import Protocol

import msgspec
from sortedcontainers import SortedList

from quorate.consensus.fsm.records.blobs import BlobIndex
from quorate.consensus.fsm.records.sorted_index import SortedIndex, UniqueSortedIndex
from quorate.scheduling.model.effects import SavedCheckpoint
from quorate.scheduling.model.task import Count, HlcTimestamp, Instant, TaskId
from quorate.scheduling.model.types import FencingToken, KvVersion

ValueKey = tuple[str, str]
"""The (namespace, key) of an entry."""


class KvRecord(msgspec.Struct, array_like=True, gc=False):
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


class SortedStrings(Protocol):
    """The methods used from `sortedcontainers.SortedList`, which has no type annotations."""

    def add(self, value: str, /) -> None: ...
    def remove(self, value: str, /) -> None: ...
    def irange(self, minimum: str | None, maximum: str | None, inclusive: tuple[bool, bool], /) -> Iterator[str]: ...
    def __len__(self) -> int: ...


class KvIndex:
    """Sorted keys, expiry times and total size of the key-value entries."""

    def __init__(self) -> None:
        self.size = 0
        self._keys: dict[str, SortedStrings] = {}
        self.expiring: UniqueSortedIndex[tuple[int, ValueKey]] = UniqueSortedIndex()
        """(expiry time, key) of each entry that has a TTL."""
        self.by_lease: dict[str, list[ValueKey]] = {}
        """Sorted keys of the entries that each session or attempt owns."""
        self.orphans: UniqueSortedIndex[ValueKey] = UniqueSortedIndex()
        """Entries whose session has ended and that await deletion."""

    def add(self, value: KvRecord) -> None:
        self.size += value.size
        if value.until:
            self.expiring.add((value.until, value.address))
        if value.session:
            insort(self.by_lease.setdefault(value.session, []), value.address)
        keys = self._keys.get(value.namespace)
        if keys is None:
            keys = self._keys[value.namespace] = SortedList()
        keys.add(value.key)

    def remove(self, value: KvRecord) -> None:
        """Remove an entry from the index. Call this before deleting the record."""
        self.size -= value.size
        if value.until:
            self.expiring.discard((value.until, value.address))
        if value.session:
            self.orphans.discard(value.address)
            owned = self.by_lease[value.session]
            owned.remove(value.address)
            if not owned:
                del self.by_lease[value.session]
        keys = self._keys[value.namespace]
        keys.remove(value.key)
        if not keys:
            del self._keys[value.namespace]

    def keys_in(self, namespace: str) -> int:
        return len(self._keys.get(namespace, ()))

    def select(self, namespace: str, prefix: str, after: str, limit: int) -> list[str]:
        """Return up to `limit` keys that start with `prefix` and sort after `after`."""
        keys = self._keys.get(namespace)
        if keys is None:
            return []
        # Start after the cursor or at the prefix, whichever is later.
        found = keys.irange(after, None, (False, True)) if after >= prefix else keys.irange(prefix, None, (True, True))
        return list(islice(takewhile(lambda key: key.startswith(prefix), found), limit))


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
