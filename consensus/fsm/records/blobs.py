"""The registry of blobs, and the index that counts the references to them."""

from collections.abc import Iterable, Mapping
from itertools import chain

import msgspec

from quorate.consensus.fsm.records.sorted_index import Counts, SortedIndex, SortedSet
from quorate.consensus.protocol.commands.resources import BlobName
from quorate.conversion.blobs import BlobId, find_blobs, namespace_of, size_of
from quorate.scheduling.model.types import Count, Instant, TaskId


class BlobRecord(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    id: BlobName
    index: Count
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
    """The blobs to which a finished task, its journal or its checkpoints refer. The task is only in the history."""

    end_seq: Count
    ended_age: Instant
    blobs: list[BlobName]
    task: TaskId


class BlobIndex:
    """In-memory index of the blobs, rebuilt on restore."""

    def __init__(self) -> None:
        self.records: dict[BlobId, BlobRecord] = {}
        """The records of the `blobs` table."""
        self.references: Counts[BlobId] = Counts()
        self._users: dict[BlobId, Counts[str]] = {}
        """The references to each blob, by the task ID or the schedule that has them."""
        self.unreferenced: SortedSet[tuple[int, BlobId]] = SortedSet()
        """(deletion time, ID) of each blob to which nothing refers."""
        self.history: SortedIndex[int] = SortedIndex()
        """The keys of the `HistoryBlobs` records."""
        self.history_bytes = 0
        """The size of the blobs to which finished tasks refer."""
        self._history_references: Counts[BlobId] = Counts()
        self.size_bytes = 0
        self._namespace_bytes: Counts[str] = Counts()

    def size_in(self, namespace: str) -> int:
        return self._namespace_bytes.get(namespace, 0)

    def in_use(self) -> list[BlobRecord]:
        """Return the blobs to which anything other than the history refers."""
        history = self._history_references
        return [record for blob, record in self.records.items() if self.references.get(blob, 0) > history.get(blob, 0)]

    def users_of(self, blobs: Iterable[BlobId], limit: int | None = None) -> list[str]:
        """Return up to `limit` of the tasks that refer to the blobs, by ID, and the schedules, as `schedule NAME`."""
        found: set[str] = set()
        for user in chain.from_iterable(self._users.get(blob, ()) for blob in blobs):
            if len(found) == limit:
                break
            found.add(user)
        return sorted(found)

    def adjust(self, record: BlobRecord, change: int) -> None:
        self.size_bytes += change * size_of(record.id)
        self._namespace_bytes.adjust(namespace_of(record.id), change * size_of(record.id))
        self.unreferenced.include((record.until_elapsed, record.id), change > 0 and record.id not in self.references)

    def count(self, user: str, stored: bytes, change: int) -> None:
        """Count the references in stored data if `change` is 1, or release them if it is -1."""
        self._count_blobs(user, find_blobs(stored), change)

    def count_history(self, row: HistoryBlobs, change: int) -> None:
        self.history.adjust(row.end_seq, change)
        self._count_blobs(row.task, row.blobs, change)
        for blob in row.blobs:
            was_counted = blob in self._history_references
            self._history_references.adjust(blob, change)
            self.history_bytes += size_of(blob) * ((blob in self._history_references) - was_counted)

    def _count_blobs(self, user: str, blobs: Iterable[BlobId], change: int) -> None:
        for blob in blobs:
            self.references.adjust(blob, change)
            self._users.setdefault(blob, Counts()).adjust(user, change)
            if blob not in self.references:
                del self._users[blob]
            if blob in self.records:
                self.unreferenced.include((self.records[blob].until_elapsed, blob), blob not in self.references)
