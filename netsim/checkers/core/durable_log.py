"""What stands durable on each machine's disk, by its own reading of every batch that was flushed.

Laws:
- Only bytes that were synced count: what a peer believes, or holds in memory, is not asked.
- An entry is known by its index, its term and a fingerprint of its bytes.
"""

import struct
from collections.abc import Callable, Sequence

from quorate.consensus.protocol.ports import DiskOp, Remove, Rename, Write
from quorate.consensus.storage.snapshot import SnapshotParser, snapshot_index
from quorate.consensus.storage.wal import segment_name, segment_number
from quorate.consensus.storage.wal_format import (
    ENTRY,
    HEADER_BYTES,
    INDEX_TERM,
    RESET,
    SECTOR,
    TRUNCATE,
    SegmentHeader,
    WalRecord,
    read_header,
    read_record,
    record_bytes,
)
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World

FIRST_INDEX = 1
"""The log of every peer begins with an entry of this index that is nowhere written."""
UNCHANGED = 1 << 62
"""Beyond every log."""
SNAPSHOT_HEAD_BYTES = 4096
_LENGTH_KIND = struct.Struct("<I4xBB")
"""Of a record: length, kind, mask."""

EntryDigest = tuple[int, int]
"""(term, fingerprint)."""
AppendListener = Callable[["DurableLog", int, int, int], None]
"""Told (log, index, term, fingerprint) of every entry."""


class DurableLog:
    """Of one machine."""

    def __init__(
        self, machine: SimHost, appended: list[AppendListener], commands: dict[tuple[int, int], bytes]
    ) -> None:
        self.machine = machine
        self._commands = commands
        self.entries: dict[int, EntryDigest] = {}
        self.last = FIRST_INDEX
        self.base: tuple[int, int] = (FIRST_INDEX, 0)
        self.snapshots: dict[int, int] = {}
        """Term by index of the whole snapshots."""
        self.covered = FIRST_INDEX
        """Up to here a whole snapshot stands for the log. What the journal still has there counts no more: a log that
        ended otherwise is given up with the next flush."""
        self.wiped_logs: list[dict[int, EntryDigest]] = []
        """Of earlier disks, which were wiped."""
        self.changed_from = UNCHANGED
        """The lowest index that the last batches cut or wrote again; whoever looks resets it."""
        self._listeners = appended
        self._segment_bases: dict[int, int] = {}
        machine.disk.flush_listeners.append(self.on_flush)
        machine.disk.wipe_listeners.append(self.on_wipe)

    # --- asked by checkers

    def term_at(self, index: int) -> int | None:
        """None: not known from the log itself."""
        if index in self.snapshots:
            return self.snapshots[index]
        entry = self.entries.get(index)
        if entry is not None:
            return entry[0]
        return self.base[1] if self.base[0] == index else None

    def holds(self, index: int, term: int) -> bool:
        """That entry, or a whole snapshot that covers it."""
        entry = self.entries.get(index)
        return (entry is not None and entry[0] == term) or index <= self.covered

    def held_before_wipe(self, index: int, term: int) -> bool:
        """On a disk that was wiped since."""
        return any(index in lost and lost[index][0] == term for lost in self.wiped_logs)

    # --- following the disk

    def on_wipe(self) -> None:
        """What was there is lost."""
        self.wiped_logs.append(self.entries)
        self.entries, self.snapshots, self._segment_bases = {}, {}, {}
        self.last, self.base, self.covered = FIRST_INDEX, (FIRST_INDEX, 0), FIRST_INDEX

    def on_flush(self, ops: Sequence[DiskOp]) -> None:
        for op in ops:
            kind = type(op)
            if kind is Write:
                assert isinstance(op, Write)
                number = segment_number(op.name)
                if number is not None:
                    self._on_write(number, op)
            elif kind is Rename:
                assert isinstance(op, Rename)
                self._on_rename(op.new)
            elif kind is Remove:
                assert isinstance(op, Remove)
                self._on_remove(op.name)

    def _on_write(self, segment: int, write: Write) -> None:
        data, at = write.data, 0
        if write.offset == 0:
            header = read_header(data, segment)
            if isinstance(header, SegmentHeader):
                self._on_header(segment, header)
            at = SECTOR
        last_head = len(data) - HEADER_BYTES
        while at <= last_head:
            length, kind, mask = _LENGTH_KIND.unpack_from(data, at)
            if kind in (ENTRY, TRUNCATE, RESET):
                payload_at = at + HEADER_BYTES
                payload = data[payload_at : payload_at + length] if not mask else _unmask(write, segment, at)
                index, term = INDEX_TERM.unpack_from(payload)
                if kind == ENTRY:
                    self._append(index, term, payload[INDEX_TERM.size :])
                else:
                    self._truncate_or_reset(kind, index, term)
            at += record_bytes(length)

    def _append(self, index: int, term: int, command: bytes) -> None:
        if index <= self.last:
            self._truncate(index)
        fingerprint = hash(command)
        self._commands.setdefault((index, term), command)
        for tell in self._listeners:
            tell(self, index, term, fingerprint)
        self.entries[index] = (term, fingerprint)
        self.last = index

    def _truncate_or_reset(self, kind: int, index: int, term: int) -> None:
        if kind == TRUNCATE:
            self._truncate(index)
            if index <= self.base[0]:
                self.base = (index - 1, term)
        else:
            self._truncate(0)
            self.base, self.last = (index, term), index

    def _truncate(self, index: int) -> None:
        self.changed_from = min(self.changed_from, index)
        for void in [i for i in self.entries if i >= index] if index == 0 else range(index, self.last + 1):
            self.entries.pop(void, None)
        self.last = min(self.last, index - 1)

    def _rescan_files(self) -> None:
        """What a process had done of a batch before it died: renamed snapshots, removed segments."""
        names = self.machine.disk.files
        for name in names:
            index = snapshot_index(name)
            if index is not None and index not in self.snapshots:
                self._on_rename(name)
        for segment in [number for number in self._segment_bases if segment_name(number) not in names]:
            self._on_remove(segment_name(segment))

    def _on_header(self, segment: int, header: SegmentHeader) -> None:
        """A new segment says where the log stands: what is beyond was a torn tail."""
        if segment not in self._segment_bases:
            self._rescan_files()
            if header.last_index < self.last:
                self._truncate(header.last_index + 1)
        if not self.entries:
            self.base, self.last = (header.last_index, header.last_term), header.last_index
        self._segment_bases[segment] = header.last_index

    def _on_rename(self, name: str) -> None:
        index = snapshot_index(name)
        if index is None or name not in self.machine.disk.files:
            return
        parser = SnapshotParser()
        parser.feed(self.machine.disk.read_at(name, 0, SNAPSHOT_HEAD_BYTES))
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
            upto = min(later)
            for gone in [i for i in self.entries if i <= upto]:
                del self.entries[gone]


def _unmask(write: Write, segment: int, at: int) -> bytes:
    """A record that was written under a mask, read at its place."""
    found = read_record(bytes(write.offset) + write.data, segment, write.offset + at)
    return found.payload if isinstance(found, WalRecord) else bytes(INDEX_TERM.size)


class DurableLogs:
    """Of all machines. `appended` is told of every entry before it counts as there."""

    def __init__(self, world: World) -> None:
        self.append_listeners: list[AppendListener] = []
        self.commands: dict[tuple[int, int], bytes] = {}
        """What was flushed anywhere, by index and term; whoever reads it takes it away."""
        self.by_host = {
            machine.id: DurableLog(machine, self.append_listeners, self.commands) for machine in world.hosts.values()
        }
