"""Replay the write-ahead log at startup.

Invariants:

- Flushed data is never discarded. An incomplete record counts as a torn write only if one of its sectors is missing and
  no later record or identity file reports it as flushed. Anything else is corruption and prevents startup.
- A torn write was never acknowledged, so it is discarded along with everything after it.
"""

import struct
from collections.abc import Iterator

import msgspec

from quorate.consensus.protocol.bounds import WalPosition
from quorate.consensus.protocol.ports import Disk, Write
from quorate.consensus.storage.wal import EMPTY, Segment, WalTail, segment_name, segment_number
from quorate.consensus.storage.wal_format import (
    COMMIT,
    DIGEST,
    ENTRY,
    INDEX,
    INDEX_TERM,
    RESET,
    SECTOR,
    TRUNCATE,
    VOTE,
    CorruptRecord,
    MissingRecord,
    SegmentHeader,
    StateDigest,
    WalRecord,
    highest_mark_after,
    position,
    read_header,
    read_record,
    segment_of,
)

Entry = tuple[bytes, int, int]
"""A (command, index, term) tuple, in PySyncObj's format."""

RECOVERY_ADVICE = (
    "The disk may contain acknowledged entries, so nothing is discarded automatically. If the other peers have a "
    "quorum, move the data directory aside and restart the peer to resynchronize it. Otherwise, see "
    "`quorate docs operations/recovery`. Never restore an image of one peer's disk: the peer would forget what it has "
    "acknowledged, which can lose tasks and grant a lock twice."
)


class CorruptWalError(Exception):
    """Flushed data is corrupt or missing. The message gives the file, the offset and recovery advice."""

    def __init__(self, name: str, offset: int, reason: str) -> None:
        super().__init__(f"{name} is corrupt at offset {offset}: {reason}. {RECOVERY_ADVICE}")


class ForeignWalError(Exception):
    """The files belong to another cluster or disk."""


class RecoveredLog(msgspec.Struct):
    base_index: int
    base_term: int
    """The term of the entry that precedes `entries`."""
    entries: list[Entry]
    tail: WalTail
    commit_index: int = 0
    """The highest index that the log records as committed. The previous process may have known of a higher one."""
    digests: list[StateDigest] = []


class _SegmentFile(msgspec.Struct):
    name: str
    number: int
    data: bytes
    header: SegmentHeader


def recover(disk: Disk, cluster: str, disk_id: str, covered: int, flushed: WalPosition) -> RecoveredLog:
    """Read the write-ahead log from disk.

    Args:
        disk: The data directory.
        cluster: The expected cluster name.
        disk_id: The expected disk ID.
        covered: The index of the newest valid snapshot, or 1.
        flushed: The log position that the identity file reports as flushed, or 0.

    Returns:
        The log. If older segments were lost, there is a gap between `covered` and its first entry, which the caller
        must treat as an error.

    Raises:
        CorruptWalError: Flushed data is corrupt or missing.
        ForeignWalError: A segment belongs to another cluster or disk.
    """
    names = [name for name in disk.names() if segment_number(name) is not None]
    files = {file.number: file for file in _read(disk, names)}
    for file in files.values():
        _check_owner(file, cluster, disk_id)
    chain = _newest_chain(files, covered, flushed)
    if not chain and not flushed:
        highest = max((segment_number(name) or 0 for name in names), default=0)
        tail = msgspec.structs.replace(EMPTY, next_number=highest + 1, stale=tuple(names))
        return RecoveredLog(EMPTY.last_index, EMPTY.last_term, [], tail)
    if not chain or chain[-1].number < segment_of(flushed):
        raise CorruptWalError(segment_name(segment_of(flushed)), 0, "a flushed segment is missing or empty")
    return _WalReplay(chain, names, flushed).run()


def _read(disk: Disk, names: list[str]) -> Iterator[_SegmentFile]:
    for name in names:
        number = segment_number(name)
        assert number is not None
        data = disk.read(name)
        header = read_header(data, number)
        if isinstance(header, CorruptRecord):
            raise CorruptWalError(name, 0, header.reason)
        if isinstance(header, SegmentHeader):
            yield _SegmentFile(name, number, data, header)
        elif not header.clean_end and highest_mark_after(data, number, SECTOR - 8) >= position(number, SECTOR):
            raise CorruptWalError(name, 0, "the segment header is missing")


def _newest_chain(files: dict[int, _SegmentFile], covered: int, flushed: WalPosition) -> list[_SegmentFile]:
    """Return the newest unbroken sequence of segments, oldest first.

    A crash during a write can leave a segment whose predecessor has no header. Such a segment was never flushed, so it
    is discarded.
    """
    left = dict(files)
    while left:
        chain = [left.pop(max(left))]
        while chain[0].header.previous in left:
            chain.insert(0, left.pop(chain[0].header.previous))
        missing = chain[0].header.previous
        is_whole = not missing or chain[0].header.last_index <= covered
        if is_whole or max(flushed, *map(_highest_mark, chain)) >= position(missing, SECTOR):
            return chain
    return []


def _highest_mark(file: _SegmentFile) -> WalPosition:
    return max(file.header.mark, highest_mark_after(file.data, file.number, SECTOR - 8))


def _check_owner(file: _SegmentFile, cluster: str, disk_id: str) -> None:
    header = file.header
    if (header.cluster, header.disk) != (cluster, disk_id):
        raise ForeignWalError(
            f"{file.name} belongs to disk {header.disk} of cluster {header.cluster!r}, but this directory "
            f"is disk {disk_id} of cluster {cluster!r}. Move the file back to its own data directory."
        )


class _WalReplay:
    def __init__(self, chain: list[_SegmentFile], names: list[str], flushed: WalPosition) -> None:
        self._chain = chain
        self._names = names
        first = chain[0].header
        self._base = (first.last_index, first.last_term)
        self._entries: list[Entry] = []
        self._term = first.term
        self._vote = first.vote
        self._commit_index = 0
        self._digests: list[StateDigest] = []
        self._proven = flushed
        self._bounds = {after.header.previous: after.header.previous_end for after in chain[1:]}

    def run(self) -> RecoveredLog:
        end = 0
        chain = []
        for file in self._chain:
            self._check_continues(file)
            chain.append(file)
            self._proven = max(self._proven, file.header.mark)
            end, complete = self._replay(file, self._bounds.get(file.number, len(file.data)))
            if not complete:
                self._check_never_flushed(file, end, self._chain[len(chain) :])
                break
        self._check_file_size(chain[-1])
        segments = tuple(Segment(file.number, file.header.last_index) for file in chain)
        keep = {file.name for file in chain}
        tail = WalTail(
            segments=segments,
            end=end,
            next_number=max(segment_number(name) or 0 for name in self._names) + 1,
            last_index=self._last()[0],
            last_term=self._last()[1],
            term=self._term,
            vote=self._vote,
            mark=self._proven,
            rewrites=tuple(self._rewrites(chain, end)),
            stale=tuple(name for name in self._names if name not in keep),
        )
        return RecoveredLog(*self._base, self._entries, tail, min(self._commit_index, tail.last_index), self._digests)

    def _rewrites(self, chain: list[_SegmentFile], end: int) -> Iterator[Write]:
        """Return operations that write again any data not known to be flushed.

        After a process is killed, such data can be readable from the page cache without being on disk.
        """
        for file in chain:
            upto = end if file is chain[-1] else self._bounds[file.number]
            start = max(self._proven - position(file.number, 0), 0)
            if start < upto:
                yield Write(file.name, start, file.data[start:upto])

    def _last(self) -> tuple[int, int]:
        return self._entries[-1][1:] if self._entries else self._base

    def _check_continues(self, file: _SegmentFile) -> None:
        header = file.header
        claimed = (header.last_index, header.last_term, header.term, header.vote)
        if claimed != (*self._last(), self._term, self._vote):
            raise CorruptWalError(file.name, 0, f"the segment header {claimed} does not match the previous segment")

    def _replay(self, file: _SegmentFile, bound: int) -> tuple[int, bool]:
        """Replay records up to `bound`. Return their end offset and whether the segment ended cleanly."""
        offset = SECTOR
        while offset < bound:
            found = read_record(file.data, file.number, offset)
            if isinstance(found, CorruptRecord):
                raise CorruptWalError(file.name, offset, found.reason)
            if isinstance(found, MissingRecord):
                return offset, found.clean_end and file.number not in self._bounds
            self._proven = max(self._proven, found.mark)
            try:
                self._apply_record(found)
            except (struct.error, ValueError) as error:
                raise CorruptWalError(file.name, offset, f"a record is invalid: {error}") from None
            offset = found.end
        return offset, True

    def _check_file_size(self, last: _SegmentFile) -> None:
        """Raise if a flushed segment is shorter than its preallocated size."""
        if len(last.data) < last.header.size and self._proven >= position(last.number, SECTOR):
            reason = f"the segment has {len(last.data)} bytes instead of {last.header.size}"
            raise CorruptWalError(last.name, len(last.data), reason)

    def _check_never_flushed(self, file: _SegmentFile, offset: int, later: list[_SegmentFile]) -> None:
        """Raise `CorruptWalError` if the incomplete record at `offset` is known to have been flushed."""
        mark = max(self._proven, highest_mark_after(file.data, file.number, offset), *map(_highest_mark, later))
        if mark > position(file.number, offset):
            raise CorruptWalError(file.name, offset, "flushed records are missing")

    def _apply_record(self, record: WalRecord) -> None:
        payload = record.payload
        last_index, _ = self._last()
        if record.kind == ENTRY:
            index, term = INDEX_TERM.unpack_from(payload)
            if index != last_index + 1:
                raise ValueError(f"log indexes are not consecutive: entry {index} follows entry {last_index}")
            self._entries.append((payload[INDEX_TERM.size :], index, term))
        elif record.kind == TRUNCATE:
            index, term_before = INDEX_TERM.unpack_from(payload)
            if index > last_index:
                raise ValueError(f"truncation at index {index} is past the last index {last_index}")
            del self._entries[max(index - self._base[0] - 1, 0) :]
            if index <= self._base[0]:  # The truncation reaches into a deleted segment.
                self._base = (index - 1, term_before)
        elif record.kind == RESET:
            self._base = INDEX_TERM.unpack_from(payload)
            self._entries.clear()
        elif record.kind == VOTE:
            (self._term,) = INDEX.unpack_from(payload)
            self._vote = payload[INDEX.size :].decode() or None
        elif record.kind == COMMIT:
            self._apply_commit(payload)
        else:
            raise ValueError(f"it has the unknown type {record.kind}")

    def _apply_commit(self, payload: bytes) -> None:
        (self._commit_index,) = INDEX.unpack_from(payload)
        if len(payload) == INDEX.size:
            return
        digest = StateDigest(*DIGEST.unpack_from(payload, INDEX.size))
        while self._digests and self._digests[-1].upto > digest.after:
            self._digests.pop()
        self._digests.append(digest)
