"""Reconstruct each host's durable Raft log by parsing the batches that its disk has flushed.

Only synced bytes count; the peer's memory is never consulted. An entry is identified by its index, its term and a
fingerprint of its bytes.
"""

import struct
from collections.abc import Callable, Sequence

from quorate.consensus.protocol.ports import DiskOp, Remove, Rename, Write
from quorate.consensus.storage.snapshot import SnapshotParser, snapshot_index
from quorate.consensus.storage.wal import segment_name, segment_number
from quorate.consensus.storage.wal_format import (
    ENTRY,
    HEADER_BYTES,
    INDEX,
    INDEX_TERM,
    RESET,
    SECTOR,
    TRUNCATE,
    VOTE,
    SegmentHeader,
    WalRecord,
    read_header,
    read_record,
    record_bytes,
)
from quorate.netsim.world.host import SimHost

FIRST_INDEX = 1
"""Index of the implicit first entry of every log, which is never written to disk."""
UNCHANGED = 1 << 62
"""A sentinel that is greater than every log index."""
SNAPSHOT_HEAD_BYTES = 4096
_LENGTH_KIND = struct.Struct("<I4xBB")
"""The length, kind and mask fields of a WAL record header."""

EntryDigest = tuple[int, int]
"""The Raft term of a log entry and a hash of its bytes."""


class DurableLog:
    """The Raft log entries and snapshots that one simulated host has flushed to its disk."""

    def __init__(self, host: SimHost) -> None:
        self.host = host
        self.entries: dict[int, EntryDigest] = {}
        self.last = FIRST_INDEX
        self.base: tuple[int, int] = (FIRST_INDEX, 0)
        self.vote = (0, "")
        """The highest term on the disk, and the candidate that the peer voted for in it, or ""."""
        self.snapshots: dict[int, int] = {}
        """Maps the index of each complete snapshot to its term."""
        self.covered = FIRST_INDEX
        """The last index covered by a complete snapshot.

        WAL entries up to this index are ignored, because the next flush discards a log that conflicts with the
        snapshot.
        """
        self.wiped_logs: list[dict[int, EntryDigest]] = []
        """The log entries that this host lost when its disk was wiped, with one dictionary per wipe."""
        self.changed_from = UNCHANGED
        """The lowest index truncated or overwritten since `CommitTracker` last reset this value."""
        self.listeners: list[Callable[[DurableLog, int, int, bytes], None]] = []
        """Called with (log, index, term, command) for every flushed entry, before it is recorded."""
        self._segment_bases: dict[int, int] = {}
        host.disk.flush_listeners.append(self.on_flush)
        host.disk.wipe_listeners.append(self.on_wipe)
        host.disk.image_listeners.append(self.on_image)

    # --- Queries

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at `index`, or None if the disk does not record it."""
        if index in self.snapshots:
            return self.snapshots[index]
        entry = self.entries.get(index)
        if entry is not None:
            return entry[0]
        return self.base[1] if self.base[0] == index else None

    def holds(self, index: int, term: int) -> bool:
        """Return whether the disk holds the given log entry, either in the WAL or as part of a complete snapshot."""
        entry = self.entries.get(index)
        return (entry is not None and entry[0] == term) or index <= self.covered

    def held_before_wipe(self, index: int, term: int) -> bool:
        return any(index in lost and lost[index][0] == term for lost in self.wiped_logs)

    # --- Disk listeners

    def on_wipe(self) -> None:
        self.wiped_logs.append(self.entries)
        self.entries = {}
        self.snapshots = {}
        self._segment_bases = {}
        self.last = FIRST_INDEX
        self.base = (FIRST_INDEX, 0)
        self.covered = FIRST_INDEX
        self.vote = (0, "")

    def on_image(self) -> Callable[[], None]:
        tables = (dict(self.entries), dict(self.snapshots), dict(self._segment_bases))
        bounds = (self.last, self.base, self.covered, self.vote)

        def restore() -> None:
            self.entries, self.snapshots, self._segment_bases = dict(tables[0]), dict(tables[1]), dict(tables[2])
            self.last, self.base, self.covered, self.vote = bounds

        return restore

    def on_flush(self, ops: Sequence[DiskOp]) -> None:
        for op in ops:
            if isinstance(op, Write) and (number := segment_number(op.name)) is not None:
                self._on_write(number, op)
            elif isinstance(op, Rename):
                self._on_rename(op.new)
            elif isinstance(op, Remove):
                self._on_remove(op.name)

    def _on_write(self, segment: int, write: Write) -> None:
        data = write.data
        offset = 0
        if write.offset == 0:
            header = read_header(data, segment)
            if isinstance(header, SegmentHeader):
                self._on_header(segment, header)
            offset = SECTOR
        while offset + HEADER_BYTES <= len(data):
            length, kind, mask = _LENGTH_KIND.unpack_from(data, offset)
            payload_at = offset + HEADER_BYTES
            payload = data[payload_at : payload_at + length] if not mask else _unmask(write, segment, offset)
            if kind == ENTRY:
                index, term = INDEX_TERM.unpack_from(payload)
                self._append(index, term, payload[INDEX_TERM.size :])
            elif kind == TRUNCATE:
                index, term = INDEX_TERM.unpack_from(payload)
                self._truncate(index)
                if index <= self.base[0]:
                    self.base = (index - 1, term)
            elif kind == RESET:
                self._truncate(0)
                self.base = INDEX_TERM.unpack_from(payload)
                self.last = self.base[0]
            elif kind == VOTE:
                self.vote = max(self.vote, (INDEX.unpack_from(payload)[0], payload[INDEX.size :].decode()))
            offset += record_bytes(length)

    def _append(self, index: int, term: int, command: bytes) -> None:
        if index <= self.last:
            self._truncate(index)
        for listener in self.listeners:
            listener(self, index, term, command)
        self.entries[index] = (term, hash(command))
        self.last = index

    def _truncate(self, index: int) -> None:
        self.changed_from = min(self.changed_from, index)
        for dropped in list(self.entries) if index == 0 else range(index, self.last + 1):
            self.entries.pop(dropped, None)
        self.last = min(self.last, index - 1)

    def _rescan_files(self) -> None:
        """Rescan the disk for new snapshots and removed WAL segments.

        If a crash interrupts a batch of disk operations, some of them take effect without being reported to this class.
        """
        names = self.host.disk.files
        for name in names:
            index = snapshot_index(name)
            if index is not None and index not in self.snapshots:
                self._on_rename(name)
        for segment in [number for number in self._segment_bases if segment_name(number) not in names]:
            self._on_remove(segment_name(segment))

    def _on_header(self, segment: int, header: SegmentHeader) -> None:
        """Process the header of a WAL segment.

        The header records the last log index at the time the segment was created. Any entries seen beyond that index
        came from an incomplete write and are dropped.
        """
        self.vote = max(self.vote, (header.term, header.vote or ""))
        if segment not in self._segment_bases:
            self._rescan_files()
            if header.last_index < self.last:
                self._truncate(header.last_index + 1)
        if not self.entries:
            self.base = (header.last_index, header.last_term)
            self.last = header.last_index
        self._segment_bases[segment] = header.last_index

    def _on_rename(self, name: str) -> None:
        index = snapshot_index(name)
        if index is None or name not in self.host.disk.files:
            return
        parser = SnapshotParser()
        parser.feed(self.host.disk.read_at(name, 0, SNAPSHOT_HEAD_BYTES))
        if parser.header is not None:
            self.snapshots[parser.header.index] = parser.header.term
            self.covered = max(self.snapshots)

    def _on_remove(self, name: str) -> None:
        index = snapshot_index(name)
        if index is not None:
            self.snapshots.pop(index, None)
            self.covered = max(self.snapshots, default=FIRST_INDEX)
            return
        segment = segment_number(name)
        if segment is None or self._segment_bases.pop(segment, None) is None:
            return
        later = [begin for number, begin in self._segment_bases.items() if number > segment]
        if later and not any(number < segment for number in self._segment_bases):
            compacted_to = min(later)
            for compacted in [i for i in self.entries if i <= compacted_to]:
                del self.entries[compacted]


def _unmask(write: Write, segment: int, offset: int) -> bytes:
    """Return the payload of a WAL record, undoing the XOR mask that the WAL applies to avoid all-zero sectors."""
    found = read_record(bytes(write.offset) + write.data, segment, write.offset + offset)
    return found.payload if isinstance(found, WalRecord) else bytes(INDEX_TERM.size)
