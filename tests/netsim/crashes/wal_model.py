"""A reference model of the write-ahead log, built from the bytes that a peer writes.

The model applies each record once, in write order, and ignores segment boundaries, torn writes and rewrites. Real
recovery is compared against it.
"""

from collections.abc import Iterator, Sequence

import msgspec

from quorate.consensus.protocol.ports import DiskOp, Write
from quorate.consensus.storage.wal import segment_number
from quorate.consensus.storage.wal_format import (
    ENTRY,
    INDEX,
    INDEX_TERM,
    RESET,
    SECTOR,
    TRUNCATE,
    VOTE,
    WalRecord,
    read_record,
)
from quorate.consensus.storage.wal_recovery import Entry


class WrittenRecord(msgspec.Struct, frozen=True):
    """The kind and payload of one WAL record."""

    kind: int
    payload: bytes


def records_written_by(ops: Sequence[DiskOp], old_segments: frozenset[int]) -> Iterator[WrittenRecord]:
    """Yield the WAL records that `ops` writes.

    Writes to `old_segments` are skipped, because they only rewrite records that already exist.
    """
    for op in ops:
        number = segment_number(op.name) if isinstance(op, Write) else None
        if number is not None and number not in old_segments and isinstance(op, Write):
            yield from _records(op, number)


def _records(write: Write, number: int) -> Iterator[WrittenRecord]:
    data = bytes(write.offset) + write.data
    offset = max(write.offset, SECTOR)
    while offset < len(data):
        record = read_record(data, number, offset)
        if not isinstance(record, WalRecord):
            raise AssertionError(
                f"the peer wrote an invalid record at offset {offset} of WAL segment {number}: {record}"
            )
        yield WrittenRecord(record.kind, record.payload)
        offset = record.end


class WalModel:
    """The Raft term, vote and log entries that result from applying a sequence of WAL records.

    `base` is the (index, term) of the entry just before the first stored entry.
    """

    def __init__(self) -> None:
        self.base = (1, 0)
        self.entries: list[Entry] = []
        self.term = 0
        self.vote: str | None = None

    def copy(self) -> "WalModel":
        clone = WalModel()
        clone.base, clone.entries, clone.term, clone.vote = self.base, list(self.entries), self.term, self.vote
        return clone

    def apply(self, record: WrittenRecord) -> None:
        payload = record.payload
        if record.kind == ENTRY:
            index, term = INDEX_TERM.unpack_from(payload)
            self.entries.append((payload[INDEX_TERM.size :], index, term))
        elif record.kind == TRUNCATE:
            index, term = INDEX_TERM.unpack_from(payload)
            del self.entries[max(index - self.base[0] - 1, 0) :]
            if index <= self.base[0]:
                self.base = (index - 1, term)
        elif record.kind == RESET:
            self.base = INDEX_TERM.unpack_from(payload)
            self.entries = []
        elif record.kind == VOTE:
            (self.term,) = INDEX.unpack_from(payload)
            self.vote = payload[INDEX.size :].decode() or None

    @property
    def last_index(self) -> int:
        return self.entries[-1][1] if self.entries else self.base[0]

    def term_at(self, index: int) -> int | None:
        """Return the term of the log entry at `index`, or None if this model does not know that entry's term."""
        position = index - self.base[0]
        if position == 0:
            return self.base[1]
        return self.entries[position - 1][2] if 0 < position <= len(self.entries) else None

    def entries_after(self, index: int) -> list[Entry]:
        return self.entries[index - self.base[0] :]
