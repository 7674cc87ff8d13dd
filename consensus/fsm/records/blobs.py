"""The registry of blobs, and the index that counts the references to them."""

from collections import Counter
from collections.abc import Iterable, Mapping

import msgspec

from quorate.consensus.fsm.records.sorted_index import UniqueSortedIndex
from quorate.consensus.protocol.commands.resources import BlobName
from quorate.conversion.blobs import BlobId, find_blobs, namespace_of, size_of
from quorate.scheduling.model.types import Count, Instant


class BlobRecord(msgspec.Struct, array_like=True, gc=False):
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


class HistoryBlobs(msgspec.Struct, array_like=True, gc=False):
    """The blobs to which a finished task refers. The task itself is only in the history."""

    end_seq: Count
    ended_age: Instant
    blobs: list[BlobName]


class BlobIndex:
    """In-memory index of the blobs, rebuilt on restore."""

    def __init__(self, records: dict[BlobId, BlobRecord]) -> None:
        self.records = records
        self.references: Counter[BlobId] = Counter()
        self.unreferenced: UniqueSortedIndex[tuple[int, BlobId]] = UniqueSortedIndex()
        """(deletion time, ID) of each blob to which nothing refers."""
        self.history: UniqueSortedIndex[int] = UniqueSortedIndex()
        """The keys of the `HistoryBlobs` records."""
        self.history_bytes = 0
        """The size of the blobs to which finished tasks refer."""
        self._history_references: Counter[BlobId] = Counter()
        self.size_bytes = 0
        self._namespace_bytes: Counter[str] = Counter()

    def size_in(self, namespace: str) -> int:
        return self._namespace_bytes[namespace]

    def add(self, record: BlobRecord) -> None:
        self._count_size(record.id, 1)
        if record.id not in self.references:
            self.unreferenced.add((record.until_elapsed, record.id))

    def remove(self, record: BlobRecord) -> None:
        """Remove a blob from the index. Call this before changing the record."""
        self._count_size(record.id, -1)
        self.unreferenced.discard((record.until_elapsed, record.id))

    def _count_size(self, blob: BlobId, change: int) -> None:
        self.size_bytes += change * size_of(blob)
        _count(self._namespace_bytes, namespace_of(blob), change * size_of(blob))

    def count(self, stored: bytes, change: int) -> None:
        """Count the references in stored data if `change` is 1, or release them if it is -1."""
        self._count_blobs(find_blobs(stored), change)

    def count_history(self, row: HistoryBlobs, change: int) -> None:
        (self.history.add if change > 0 else self.history.discard)(row.end_seq)
        self._count_blobs(row.blobs, change)
        for blob in row.blobs:
            self.history_bytes += size_of(blob) * _count(self._history_references, blob, change)

    def _count_blobs(self, blobs: Iterable[BlobId], change: int) -> None:
        for blob in blobs:
            if _count(self.references, blob, change) and (record := self.records.get(blob)) is not None:
                update = self.unreferenced.discard if blob in self.references else self.unreferenced.add
                update((record.until_elapsed, blob))


def _count(counts: Counter[str], key: str, change: int) -> int:
    """Change a count. Return 1 if that adds the key, -1 if it deletes the key, and otherwise 0."""
    was_present = key in counts
    counts[key] += change
    if not counts[key]:
        del counts[key]
    return (key in counts) - was_present
