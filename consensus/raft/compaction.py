"""Taking snapshots, and dropping what they cover.

Laws:
- The cut is the state at one applied index; it is walked in slices beside applying, written aside, flushed, renamed.
- After each slice the peer rests from it for a multiple of the time it took: the rest of its work goes on at nearly
  full speed, however large the state and however slow the machine.
- Only when the new file is durable are older files, segments and entries dropped, and never what a transfer still
  needs.
"""

from collections.abc import Callable
from typing import Protocol

from quorate.consensus.protocol.ports import Remove, Rename, Sync, Write
from quorate.consensus.raft.core.context import RaftContext
from quorate.consensus.storage.snapshot import SnapshotHeader, SnapshotWriter, snapshot_name
from quorate.consensus.storage.wal import WriteAheadLog

PAUSE_FACTOR = 4
"""So many times as long as a slice took, the next one waits: a snapshot has a fifth of the peer's time."""
MAX_PAUSE_S = 0.1
"""A slice that seems to have taken long was held up by others; the snapshot must end all the same."""
CHUNKS_PER_WRITE = 4
"""What else is to be flushed waits for each write beside it: few of them, and none of them large."""
NEVER = float("inf")


class SnapshotSource(Protocol):
    """A consistent cut of the state at the index at which it was begun."""

    def chunk(self, limit_bytes: int) -> bytes | None:
        """The next slice of about that size; None: that was all."""


class _PendingSnapshot:
    def __init__(self, header: SnapshotHeader, walk: SnapshotSource, now: float) -> None:
        self.header = header
        self.source = walk
        self.writer = SnapshotWriter()
        self.name = f"{snapshot_name(header.index)}.tmp"
        self.unwritten = [self.writer.begin(header)]
        self.next_at = now
        """When the next slice is due, once what was written is durable."""


class Compaction:
    def __init__(
        self,
        core: RaftContext,
        journal: WriteAheadLog,
        begin_walk: Callable[[], SnapshotSource],
        needed: Callable[[], list[int]],
    ) -> None:
        """`needed`: indexes of the snapshots that are being sent."""
        self._cluster = core.cluster
        self._settings = core.settings
        self._monotonic = core.clock.monotonic
        self._state = core.state
        self._log = core.log
        self._wal = journal
        self._gate = core.gate
        self._counters = core.counters
        self._failpoints = core.failpoints
        self._begin_snapshot = begin_walk
        self._needed = needed
        self.in_progress: _PendingSnapshot | None = None
        self._requested = False
        self._is_written = True
        self._drop_due = True
        self.newest = (0, 0, 0)
        """Index, term and size of the newest durable snapshot."""
        self._superseded: list[int] = []
        """Older ones that a transfer held when they were superseded."""
        self._written_before = 0
        self._due_index = self._due_bytes = 0
        """When the next one is due: by the last applied entry, by all that was written to the journal."""
        self._held: list[int] = []
        """Snapshots that somebody reads here."""

    def on_open(self, header: SnapshotHeader | None, size: int, backlog_bytes: int) -> None:
        """What was found at start: the newest snapshot, and how much log lies after it."""
        self._written_before = -backlog_bytes
        if header is not None:
            self.newest = (header.index, header.term, size)
        self._plan()

    @property
    def log_bytes(self) -> int:
        """Journal written since the last snapshot, or since the start."""
        return self._wal.written_bytes - self._written_before

    def wake_at(self) -> float:
        """When the next slice is due; not before the last write is on the disk."""
        taking = self.in_progress
        return taking.next_at if taking is not None and self._is_written else NEVER

    def hold(self, index: int) -> Callable[[], None]:
        """Keep that snapshot until what this returns is called."""
        self._held.append(index)

        def release() -> None:
            self._held.remove(index)
            self._drop_due = True

        return release

    def request_snapshot(self) -> None:
        """Take one at the next step, whatever the sizes."""
        self._requested = True
        self._plan()

    def step(self) -> None:
        if self.in_progress is None:
            if self._state.applied_index >= self._due_index or self._wal.written_bytes >= self._due_bytes:
                self._start_if_advanced()
        elif self._is_written and self._monotonic() >= self.in_progress.next_at:
            self._write_chunk(self.in_progress)
        if self._drop_due:
            self._drop()

    def _plan(self) -> None:
        index, _, size = self.newest
        self._due_index = 0 if self._requested else (index or 1) + self._settings.snapshot_entries
        self._due_bytes = self._written_before + max(size, self._settings.snapshot_bytes)

    def _start_if_advanced(self) -> None:
        applied = self._state.applied_index
        if applied > max(self.newest[0], 1) and self._log.has(applied):
            self._start()

    def _start(self) -> None:
        index = self._state.applied_index
        header = SnapshotHeader(self._cluster, index, self._log.term_at(index), self._log.config_at(index))
        self.in_progress = _PendingSnapshot(header, self._begin_snapshot(), self._monotonic())
        self._state.busy = True
        self._written_before = self._wal.written_bytes
        self._requested = False
        self._plan()
        self._failpoints.hit("snapshot.begin")

    def _write(self, taking: _PendingSnapshot) -> None:
        data = b"".join(taking.unwritten)
        taking.unwritten = []
        self._gate.write([Write(taking.name, taking.writer.size - len(data), data)])
        self._is_written = False
        self._gate.when_durable(self._written)

    def _written(self) -> None:
        self._is_written = True

    def _write_chunk(self, taking: _PendingSnapshot) -> None:
        begun = self._monotonic()
        chunk = taking.source.chunk(self._settings.snapshot_step_bytes)
        if chunk is None:
            self._end(taking)
            return
        self._failpoints.hit("snapshot.chunk")
        taking.unwritten.append(taking.writer.chunk(chunk))
        if len(taking.unwritten) >= CHUNKS_PER_WRITE:
            self._write(taking)
        now = self._monotonic()
        taking.next_at = now + min(MAX_PAUSE_S, PAUSE_FACTOR * (now - begun))

    def _end(self, taking: _PendingSnapshot) -> None:
        taking.unwritten.append(taking.writer.end())
        self._write(taking)
        header, size = taking.header, taking.writer.size
        self._failpoints.hit("snapshot.rename")
        self._gate.write([Sync(taking.name), Rename(taking.name, snapshot_name(header.index))])
        self.in_progress = None
        self._gate.when_durable(lambda: self._on_taken(header, size))

    def _on_taken(self, header: SnapshotHeader, size: int) -> None:
        self._failpoints.hit("snapshot.taken")
        self._counters.snapshots_taken += 1
        self.on_durable(header, size)

    def abandon(self) -> None:
        """The state was replaced while we walked it."""
        if self.in_progress is not None:
            self._gate.write([Remove(self.in_progress.name)])
            self.in_progress = None

    # --- dropping -----------------------------------------------------------------------------------------------------

    def on_durable(self, header: SnapshotHeader, size: int) -> None:
        """A snapshot stands on the disk: taken here, or received."""
        if header.index <= self.newest[0]:
            return
        if self.newest[0]:
            self._superseded.append(self.newest[0])
        self.newest = (header.index, header.term, size)
        self._plan()
        self._drop_due = True

    def _drop(self) -> None:
        """What the newest snapshot covers and nobody needs any more."""
        in_use = [*self._needed(), *self._held]
        self._drop_due = bool(in_use)
        for index in [index for index in self._superseded if index not in in_use]:
            self._failpoints.hit("snapshot.drop")
            self._superseded.remove(index)
            self._gate.write([Remove(snapshot_name(index))])
        floor = self._compaction_floor(min([self.newest[0], self._state.applied_index, *in_use]))
        if floor <= self._log.base_index:
            return
        self._failpoints.hit("compaction.trim")
        self._log.compact_to(floor)
        removals = self._wal.drop_to(floor)
        if removals:
            self._gate.write(removals)

    def _compaction_floor(self, covered: int) -> int:
        """The last entry that may go although a peer that lags a little might ask for it."""
        lowest = max(covered - self._settings.keep_entries, self._log.base_index)
        room = self._settings.keep_bytes
        for index in range(min(covered, self._state.last_index), lowest, -1):
            room -= len(self._log.entry(index)[0])
            if room < 0:
                return index
        return lowest
