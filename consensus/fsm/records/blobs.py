"""The registry of blobs, and the index that counts the references to them."""

from collections.abc import Hashable, Iterable, Mapping
from itertools import chain
from typing import TypeVar

import msgspec

from quorate.consensus.fsm.records.sorted_index import Counts, LargeGroups, SortedIndex, SortedSet
from quorate.consensus.protocol.bounds import Index
from quorate.consensus.protocol.commands.resources import BlobName
from quorate.conversion.blobs import BlobId, find_blobs, namespace_of, size_of
from quorate.scheduling.model.footprint import Footprint
from quorate.scheduling.model.types import Count, Instant, TaskId

K = TypeVar("K", bound=Hashable)


class BlobRecord(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    id: BlobName
    index: Index
    """The log index at which the blob was registered."""
    holders: dict[str, str] = {}
    """The peers that have a flushed copy, each with the ID of the disk that it is on."""
    uploads: Count = 0
    """The number of uploads that no command has used yet."""
    until_elapsed: Instant = 0
    """The cluster monotonic time (ms) until which those uploads keep the blob without a reference."""
    awaited: dict[str, str] = {}
    """The voters that must copy a new blob. It is empty once a majority of them has."""

    def count_copies(self, voters: Mapping[str, str]) -> int:
        """Return how many of the voters, given with their disk IDs, hold the blob."""
        return sum([voters.get(peer) == disk for peer, disk in self.holders.items()])


class HistoryBlobs(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """The blobs to which a named record, or a finished task and its archive, refer. These are only in the history."""

    rows: tuple[Footprint, ...]
    """The row of the record or task, followed by those of the task's archive."""
    ended_age: Instant
    blobs: list[BlobName]
    task: TaskId

    @property
    def end_seq(self) -> int:
        return self.rows[0].last_seq


class BlobPool:
    """The blobs to which one pool of the history refers. The failures are one pool, and the other rows another."""

    def __init__(self) -> None:
        self.rows: SortedIndex[int] = SortedIndex()
        """The numbers (`end_seq`) of the history rows that refer to blobs. `by_namespace` groups them by namespace."""
        self.by_namespace: LargeGroups[str, int] = LargeGroups()
        self.references: Counts[BlobId] = Counts()
        self.size_bytes = 0
        """The total size of the blobs in `references`. Each blob counts once."""
        self.namespace_bytes: Counts[str] = Counts()
        """The size of the blobs to which the rows of each namespace refer."""
        self._namespace_references: Counts[tuple[str, BlobId]] = Counts()
        """The references by (namespace, blob), so that `namespace_bytes` counts a blob once per namespace."""

    def adjust(self, record: HistoryBlobs, change: int) -> None:
        """Add or remove the references of one row. A blob's size counts once, however many rows refer to it."""
        namespace = record.rows[0].namespace
        self.rows.adjust(record.end_seq, change)
        self.by_namespace.adjust(namespace, record.end_seq, change)
        for blob in record.blobs:
            # `_count_distinct` returns 1 for the first reference, -1 when the last is removed, and otherwise 0.
            self.size_bytes += size_of(blob) * _count_distinct(self.references, blob, change)
            if _count_distinct(self._namespace_references, (namespace, blob), change):
                self.namespace_bytes.adjust(namespace, change * size_of(blob))


def _count_distinct(counts: Counts[K], key: K, change: int) -> int:
    """Adjust a count, and return by how much the number of distinct keys has changed."""
    was_counted = key in counts
    counts.adjust(key, change)
    return (key in counts) - was_counted


class BlobIndex:
    """In-memory index of the blobs, rebuilt on restore."""

    def __init__(self) -> None:
        self.records: dict[BlobId, BlobRecord] = {}
        """The records of the `blobs` table."""
        self.references: Counts[BlobId] = Counts()
        """The number of all references to each blob, including those from the history."""
        self._users: dict[BlobId, Counts[str]] = {}
        """The references to each blob, by the task ID or the schedule that has them."""
        self.unreferenced: SortedSet[tuple[int, BlobId]] = SortedSet()
        """(deletion time, ID) of each blob to which nothing refers."""
        self.ordinary = BlobPool()
        """The references from the history's ordinary pool. `failures` has those from its pool of failures."""
        self.failures = BlobPool()
        self.size_bytes = 0
        """The size of all registered blobs, referenced or not. `_namespace_bytes` splits it by namespace."""
        self._namespace_bytes: Counts[str] = Counts()

    def pool_of(self, is_failure: bool) -> BlobPool:
        return self.failures if is_failure else self.ordinary

    def size_in(self, namespace: str) -> int:
        return self._namespace_bytes.get(namespace, 0)

    def users_of(self, blobs: Iterable[BlobId], limit: int | None = None) -> list[str]:
        """Return up to `limit` users of the blobs. A user is a task ID, or `schedule:NAME` for a schedule."""
        found: set[str] = set()
        for user in chain.from_iterable(self._users.get(blob, ()) for blob in blobs):
            if len(found) == limit:
                break
            found.add(user)
        return sorted(found)

    def adjust(self, record: BlobRecord, change: int) -> None:
        """Add or remove a registered blob. One without references is due for deletion when its uploads expire."""
        self.size_bytes += change * size_of(record.id)
        self._namespace_bytes.adjust(namespace_of(record.id), change * size_of(record.id))
        self.unreferenced.include((record.until_elapsed, record.id), change > 0 and record.id not in self.references)

    def count(self, user: str, stored: bytes, change: int) -> None:
        """Count the references in stored data if `change` is 1, or release them if it is -1."""
        self._count_blobs(user, find_blobs(stored), change)

    def count_history(self, row: HistoryBlobs, change: int) -> None:
        """Count or release the references of a row in the history."""
        self.pool_of(row.rows[0].is_failure).adjust(row, change)
        self._count_blobs(row.task, row.blobs, change)

    def _count_blobs(self, user: str, blobs: Iterable[BlobId], change: int) -> None:
        """Add (`change` is 1) or remove (-1) a reference to each blob from `user`, which is a task or a schedule.

        A blob is listed in `unreferenced`, with its deletion time, for as long as it has no references.
        """
        for blob in blobs:
            self.references.adjust(blob, change)
            self._users.setdefault(blob, Counts()).adjust(user, change)
            if blob not in self.references:
                del self._users[blob]
            # A restore counts the references before it loads the blobs. `BlobIndex.adjust` then indexes each blob.
            if blob in self.records:
                self.unreferenced.include((self.records[blob].until_elapsed, blob), blob not in self.references)
