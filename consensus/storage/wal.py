"""The write-ahead log (WAL), stored in append-only segment files.

Invariants:

- Each change to the Raft log, term or vote is one record. Records are written in order and never modified.
- A commit record follows the entries that it covers, so it is never recovered without them.
- `take()` returns the next batch of disk operations, and `flushed()` reports that this batch is durable. The two calls
  alternate.
- After a restart, new records go into a new segment, whose header says where the previous segment ends.
"""

import functools

import msgspec

from quorate.consensus.protocol.bounds import WalPosition
from quorate.consensus.protocol.failpoints import NO_FAILPOINTS, Failpoints
from quorate.consensus.protocol.ports import Create, DiskOp, Remove, Write
from quorate.consensus.storage.files import file_number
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
    SegmentHeader,
    StateDigest,
    encode_header,
    encode_record,
    position,
    record_bytes,
)

PREFIX = "wal-"


@functools.lru_cache(maxsize=4)
def segment_name(number: int) -> str:
    return f"{PREFIX}{number:016x}"


segment_number = functools.partial(file_number, PREFIX)
"""Returns the number of a segment file, or None for any other file."""


class Segment(msgspec.Struct, frozen=True):
    number: int
    last_index: int
    """The index of the last log entry when this segment was created. Older segments hold no valid entry after it."""


class WalTail(msgspec.Struct, frozen=True):
    """The recovered end of the WAL, from which writing continues."""

    segments: tuple[Segment, ...]
    end: int
    """The offset at which the records of the last segment end."""
    next_number: int
    last_index: int
    last_term: int
    term: int
    vote: str | None
    mark: WalPosition
    """The position up to which the previous process is known to have flushed."""
    rewrites: tuple[Write, ...]
    """Writes that repeat data found at startup, because it may be only in the page cache and not on disk."""
    stale: tuple[str, ...]
    """Files left over from a torn write or an interrupted deletion."""


EMPTY = WalTail((), 0, 1, 1, 0, 0, None, 0, (), ())
"""An empty WAL. PySyncObj starts every log with an implicit entry at index 1, term 0."""


class WriteAheadLog:
    """Turns log changes into disk operations. The caller executes them."""

    def __init__(
        self, cluster: str, disk: str, segment_bytes: int, tail: WalTail, failpoints: Failpoints = NO_FAILPOINTS
    ) -> None:
        self._hit = failpoints.hit
        self._cluster = cluster
        self._disk = disk
        self._segment_bytes = segment_bytes
        self.segments = list(tail.segments)
        self._last_index = tail.last_index
        self._last_term = tail.last_term
        self.term = tail.term
        self.vote = tail.vote
        self.mark = tail.mark
        """The position up to which the write-ahead log is known to be flushed."""
        self.taken = tail.mark
        """The position up to which `take()` has handed out records for writing."""
        self._ops: list[DiskOp] = [*tail.rewrites, *(Remove(name) for name in tail.stale)]
        self._buffer: list[bytes] = []
        self._buffer_at = 0
        self._number = self.segments[-1].number if self.segments else 0
        self._offset = tail.end
        self._capacity = 0
        self._preallocated = 0
        self._next_number = tail.next_number
        self.written_bytes = 0
        """The total size of the records written since startup."""
        self.pending = True
        """Whether any records are waiting for `take()`."""
        self._begin_segment(0)

    # --- records

    def append(self, index: int, term: int, command: bytes) -> None:
        self._hit("wal.append")
        self._put(ENTRY, INDEX_TERM.pack(index, term) + command)
        self._last_index = index
        self._last_term = term

    def truncate(self, index: int, term_before: int) -> None:
        """Discard the entries from `index` onwards. `term_before` is the term of the preceding entry."""
        self._hit("wal.truncate")
        self._put(TRUNCATE, INDEX_TERM.pack(index, term_before))
        self._last_index = index - 1
        self._last_term = term_before

    def reset(self, index: int, term: int) -> None:
        """Discard all entries and continue after `index`, which a snapshot covers."""
        self._hit("wal.reset")
        self._put(RESET, INDEX_TERM.pack(index, term))
        self._last_index = index
        self._last_term = term

    def save_hard_state(self, term: int, vote: str | None) -> None:
        if vote is None:
            self._hit("term.save")
        else:
            self._hit("vote.save")
        self._put(VOTE, INDEX.pack(term) + (vote or "").encode())
        self.term = term
        self.vote = vote

    def save_commit(self, index: int, digest: StateDigest | None = None) -> None:
        """Record that the entries up to `index` are committed, and the result of those that are applied."""
        self._put(COMMIT, INDEX.pack(index) + (DIGEST.pack(*digest) if digest else b""))

    def _put(self, kind: int, payload: bytes) -> None:
        size = record_bytes(len(payload))
        if self._offset + size > self._capacity:
            self._hit("wal.rotate")
            self._begin_segment(size)
        at = position(self._number, self._offset)
        self._buffer.append(encode_record(kind, payload, at, self.mark))
        self._offset += size
        self.written_bytes += size
        self.pending = True

    def rotate(self) -> None:
        """Begin a new segment, so that all earlier records can be deleted once a snapshot covers them."""
        self._begin_segment(0)
        self.pending = True

    def _begin_segment(self, first_record_bytes: int) -> None:
        self._close_buffer()
        number = self._next_number
        self._capacity = max(self._segment_bytes, SECTOR + first_record_bytes)
        header = SegmentHeader(
            cluster=self._cluster,
            disk=self._disk,
            segment=number,
            previous=self._number,
            previous_end=self._offset,
            size=self._capacity,
            mark=self.mark,
            last_index=self._last_index,
            last_term=self._last_term,
            term=self.term,
            vote=self.vote,
        )
        if self._preallocated != number or self._capacity != self._segment_bytes:
            self._ops.append(Create(segment_name(number), self._capacity))
        self._buffer = [encode_header(header)]
        self._buffer_at = 0
        self._offset = SECTOR
        self._number = number
        self._next_number = number + 1
        self.segments.append(Segment(number, self._last_index))

    def _close_buffer(self) -> None:
        if self._buffer:
            self._ops.append(Write(segment_name(self._number), self._buffer_at, b"".join(self._buffer)))
            self._buffer = []
        self._buffer_at = self._offset

    # --- flushing

    def take_now(self) -> list[DiskOp]:
        """Return the pending disk operations early, so that the caller can queue its own writes after them.

        Unlike `take()`, this does not mark the end of a batch to flush.
        """
        self._close_buffer()
        self.pending = False
        ops = self._ops
        self._ops = []
        return ops

    def take(self) -> list[DiskOp]:
        """Return the pending disk operations and end the batch that the next `flushed()` call confirms."""
        ops = self.take_now()
        self.taken = position(self._number, self._offset)
        return ops

    def flushed(self) -> None:
        """Record that the batch returned by the last `take()` is durable."""
        self.mark = self.taken

    def preallocate(self) -> list[DiskOp]:
        """Create and zero-fill the next segment once the current one is half full."""
        if self._preallocated == self._next_number or self._offset < self._segment_bytes // 2:
            return []
        self._hit("wal.preallocate")
        self._preallocated = self._next_number
        return [Create(segment_name(self._preallocated), self._segment_bytes)]

    def drop_to(self, index: int) -> list[DiskOp]:
        """Return operations that delete the segments with no entries after `index`."""
        # After a truncation, a segment can begin at a lower index than the one before it.
        obsolete = max([at for at, segment in enumerate(self.segments) if segment.last_index <= index], default=0)
        if obsolete:
            self._hit("wal.trim")
        dropped = self.segments[:obsolete]
        self.segments = self.segments[obsolete:]
        return [Remove(segment_name(segment.number)) for segment in dropped]
