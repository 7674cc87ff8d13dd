"""Take snapshots and compact the log.

Invariants:

- A snapshot captures the state at one applied index. It is written in chunks while entries continue to be applied, then
  flushed and renamed.
- The pause after each chunk is proportional to the time it took, so other work continues at nearly full speed.
- A snapshot is due once the log after the previous one would take long to replay, or is larger than that snapshot.
- A snapshot never fills the disk, because a failed write stops the peer. One that does not fit is tried again later.
- Older snapshots, segments and entries are deleted only after the new snapshot is durable. A snapshot is never deleted
  during its transfer, and the log after it is retained unless sending the newest snapshot would be cheaper.
"""

from collections.abc import Callable
from math import inf
from typing import Protocol

from quorate.consensus.protocol.ports import Remove, Rename, Sync, Write
from quorate.consensus.raft.core.context import RaftComponent, RaftCore
from quorate.consensus.storage.snapshot import SnapshotHeader, SnapshotWriter, snapshot_name

PAUSE_FACTOR = 4
"""How long to pause after encoding a snapshot chunk, as a multiple of the time that the encoding took.

With a factor of 4, taking a snapshot uses a fifth of the peer's time.
"""
MAX_PAUSE_S = 0.1
"""The longest pause between two snapshot chunks.

The pause is proportional to the time that the last chunk took, so without a limit one process stall would delay the
snapshot for much longer.
"""
CHUNKS_PER_WRITE = 4
"""The number of chunks per disk write. Log flushes wait for these writes, so they must be few and small."""
SMALL_SNAPSHOT_BYTES = 4 * 1024 * 1024
"""After a larger snapshot, the number of entries until the next one grows in proportion to the size.

A stream of small entries would otherwise rewrite a large state every `snapshot_entries` entries.
"""
FIRST_INDEX = 2
"""The index of the first entry that a leader appends."""
MAX_POSTPONED_ENTRIES = 500_000
MAX_POSTPONED_BYTES = 256 * 1024 * 1024
"""How far the log may grow beyond the point at which a postponed snapshot was due."""
LOG_RESERVE_BYTES = 16 * 1024 * 1024
"""The disk space that a snapshot leaves free, so that the log can record the commands that make the state smaller.

Once the log has used some of it, only a snapshot can free space again. A snapshot may therefore always use half of the
free space.
"""
NO_ROOM_RETRY_S = 10.0


class SnapshotSource(Protocol):
    """A consistent view of the state at the index at which the snapshot began."""

    def chunk(self, limit_bytes: int) -> bytes | None:
        """Return the next chunk of about `limit_bytes`, or None at the end.

        An empty chunk means that the snapshot must not be completed yet.
        """

    def close(self) -> None:
        """Give up the view before its end, so that the state stops copying records and another snapshot can begin."""


class _PendingSnapshot:
    def __init__(self, header: SnapshotHeader, source: SnapshotSource, now: float, free_bytes: int) -> None:
        self.free_bytes_at_start = free_bytes
        self.header = header
        self.source = source
        self.writer = SnapshotWriter()
        self.name = f"{snapshot_name(header.index)}.tmp"
        self.unwritten = [self.writer.begin(header)]
        self.next_at = now
        """The earliest time for the next chunk."""


class Compaction(RaftComponent):
    def __init__(
        self, core: RaftCore, begin_snapshot: Callable[[], SnapshotSource], needed: Callable[[], list[int]]
    ) -> None:
        """Create the compactor. `needed` returns the indexes of the snapshots that are being sent to followers."""
        super().__init__(core)
        self._begin_snapshot = begin_snapshot
        self._needed = needed
        self.in_progress: _PendingSnapshot | None = None
        self.should_postpone: Callable[[], bool] = lambda: False
        """Returns whether a snapshot that is due must wait, because the state may be wrong."""
        self.on_no_room: Callable[[], None] = lambda: None
        """Called when a snapshot is discarded because it does not fit on the disk."""
        self.retry_at = inf
        """When to try again after that, or infinity if no snapshot is waiting for room."""
        self.lacks_room = False
        """Whether a snapshot did not fit, and none has been stored since. This stays set during the next try."""
        self._requested = False
        self._is_written = True
        self._drop_due = True
        self.newest = (0, 0, 0)
        """The index, term and size of the newest durable snapshot."""
        self._superseded: dict[int, int] = {}
        """For each older snapshot that has not been deleted yet, the number of WAL bytes written when it began."""
        self._newest_began = 0
        self._written_before = 0
        self._began_index = 1
        """The index of the latest snapshot, which may not be durable yet."""
        self.extra_entries = 0.0
        """The work of the entries after that index, in entries and apart from their number. `apply` adds to it."""
        self._due_index = self._due_bytes = 0
        """The applied index, plus `extra_entries`, and the number of WAL bytes at which the next snapshot is due."""
        self._held: list[int] = []
        """Snapshots that a backup is reading."""
        self._rotation = (0, 0)
        """The latest argument of `erase`, and the last log index at the time when it began a new segment."""

    def on_open(self, header: SnapshotHeader | None, size: int, backlog_bytes: int) -> None:
        """Record the snapshot found at startup and the size of the log after it."""
        self._written_before = self._newest_began = -backlog_bytes
        if header is not None:
            self.newest = (header.index, header.term, size)
            self._began_index = header.index
        self._plan()

    def wake_at(self) -> float:
        """Return when the next chunk is due, or infinity while the previous write is being flushed."""
        pending = self.in_progress
        return pending.next_at if pending is not None and self._is_written else inf

    def hold(self, index: int) -> Callable[[], None]:
        """Protect a snapshot from deletion until the returned function is called."""
        self._held.append(index)

        def release() -> None:
            self._held.remove(index)
            self._drop_due = True

        return release

    def request_snapshot(self) -> None:
        """Start a snapshot in the next step, even if the log has not grown enough to trigger one."""
        self._requested = True
        self._plan()

    def step(self) -> None:
        if self.retry_at < inf and self._clock.monotonic() >= self.retry_at:
            self.retry_at = inf
            self._due_index = 0
        if self.in_progress is None:
            applied = self._state.applied_index
            is_due = applied + self.extra_entries >= self._due_index or self._log.wal.written_bytes >= self._due_bytes
            if is_due and applied > max(self.newest[0], 1) and self._log.has(applied) and self._may_start():
                self._start()
        elif self._is_written and self._clock.monotonic() >= self.in_progress.next_at:
            self._write_chunk(self.in_progress)
        if self._drop_due:
            self._drop()

    def _may_start(self) -> bool:
        return self.retry_at == inf and (self._requested or not self.should_postpone())

    @property
    def is_overdue(self) -> bool:
        """Whether the log has grown so long that no snapshot can be postponed any further."""
        late_entries = self._state.last_index - max(self._due_index, self.newest[0])
        late_bytes = self._log.wal.written_bytes - self._due_bytes
        return late_entries > MAX_POSTPONED_ENTRIES or late_bytes > MAX_POSTPONED_BYTES

    def _plan(self) -> None:
        size = self.newest[2]
        entries = self._settings.snapshot_entries * max(size, SMALL_SNAPSHOT_BYTES) // SMALL_SNAPSHOT_BYTES
        self._due_index = 0 if self._requested else self._began_index + entries
        self._due_bytes = self._written_before + max(size, self._settings.snapshot_bytes)

    def _start(self) -> None:
        index = self._state.applied_index
        header = SnapshotHeader(self._state.cluster, index, self._log.term_at(index), self._log.config_at(index))
        now = self._clock.monotonic()
        free_bytes = self._state.disk.free_bytes()
        self.in_progress = _PendingSnapshot(header, self._begin_snapshot(), now, free_bytes)
        self._state.busy = True
        self._written_before = self._log.wal.written_bytes
        self._began_index = index
        self.extra_entries = 0.0
        self._requested = False
        self._plan()
        self._failpoints.hit("snapshot.begin")

    def _write(self, pending: _PendingSnapshot) -> None:
        data = b"".join(pending.unwritten)
        pending.unwritten = []
        self._gate.write([Write(pending.name, pending.writer.size - len(data), data)])
        self._is_written = False
        self._gate.when_durable(self._written)

    def _written(self) -> None:
        self._is_written = True

    def _write_chunk(self, pending: _PendingSnapshot) -> None:
        started = self._clock.monotonic()
        chunk = pending.source.chunk(self._settings.snapshot_step_bytes)
        if not self._has_room(pending, len(chunk or b"")):
            self.abandon()
            self.retry_at = started + NO_ROOM_RETRY_S
            self.lacks_room = True
            self.on_no_room()
            return
        if chunk is None:
            self._end(pending)
            return
        if not chunk:
            pending.next_at = started + MAX_PAUSE_S
            return
        self._failpoints.hit("snapshot.chunk")
        pending.unwritten.append(pending.writer.chunk(chunk))
        if len(pending.unwritten) >= CHUNKS_PER_WRITE:
            self._write(pending)
        now = self._clock.monotonic()
        pending.next_at = now + min(MAX_PAUSE_S, PAUSE_FACTOR * (now - started))

    def _has_room(self, pending: _PendingSnapshot, chunk_bytes: int) -> bool:
        # The disk caches its free space, so the current figure may not include this snapshot's latest writes.
        free_bytes = min(
            pending.free_bytes_at_start - pending.writer.size,
            self._state.disk.free_bytes() - sum(map(len, pending.unwritten)),
        )
        return free_bytes - chunk_bytes >= min(LOG_RESERVE_BYTES, pending.free_bytes_at_start // 2)

    def _end(self, pending: _PendingSnapshot) -> None:
        pending.unwritten.append(pending.writer.end())
        self._write(pending)
        header = pending.header
        size = pending.writer.size
        self._failpoints.hit("snapshot.rename")
        self._gate.write([Sync(pending.name), Rename(pending.name, snapshot_name(header.index))])
        self.in_progress = None
        self._gate.when_durable(lambda: self._on_taken(header, size))

    def _on_taken(self, header: SnapshotHeader, size: int) -> None:
        self._failpoints.hit("snapshot.taken")
        self._state.counters.snapshots_taken += 1
        self.on_durable(header, size)

    def cancel(self) -> None:
        """Discard the snapshot in progress and any request for one, because the state is wrong."""
        self._requested = False
        self._began_index = max(self.newest[0], 1)
        self._plan()
        self.abandon()

    def abandon(self) -> None:
        """Discard the snapshot in progress, for example because the leader's snapshot has replaced the state."""
        if self.in_progress is not None:
            self.in_progress.source.close()
            self._gate.write([Remove(self.in_progress.name)])
            self.in_progress = None

    # --- deleting old data

    def on_durable(self, header: SnapshotHeader, size: int) -> None:
        """Record that a local or received snapshot is on disk."""
        if header.index < self.newest[0]:  # A local and a received snapshot can become durable in either order.
            self._superseded[header.index] = self._newest_began
            self._drop_due = True
        if header.index <= self.newest[0]:
            return
        if self.newest[0]:
            self._superseded[self.newest[0]] = self._newest_began
        if header.index > self._began_index:  # The leader has sent it.
            self._began_index = header.index
            self.extra_entries = 0.0
        self._newest_began = self._written_before
        self.newest = (header.index, header.term, size)
        self.lacks_room = False
        self._plan()
        self._drop_due = True

    def _drop(self) -> None:
        """Delete the unused snapshots, entries and segments that the newest snapshot covers."""
        sending = self._needed()
        in_use = [*sending, *self._held]
        self._drop_due = bool(in_use)
        for index in [index for index in self._superseded if index not in in_use]:
            self._failpoints.hit("snapshot.drop")
            del self._superseded[index]
            self._gate.write([Remove(snapshot_name(index))])
        catching_up = [index for index in sending if self._is_worth_replaying(index)]
        floor = self._compaction_floor(min([self.newest[0], self._state.applied_index, *catching_up]))
        if floor > self._log.base_index:
            self._trim(floor)

    def _trim(self, floor: int) -> None:
        self._failpoints.hit("compaction.trim")
        self._state.forks.keep_anchors(floor)
        self._log.compact_to(floor)
        if removals := self._log.wal.drop_to(floor):
            self._gate.write(removals)

    def erase(self, index: int) -> bool:
        """Take the next step toward deleting every segment and snapshot with data from before an applied index.

        Call this repeatedly until it returns True. The deletions are then queued, but may not be durable yet.
        """
        if self._rotation[0] != index or self._rotation[1] > self._state.last_index:  # The log may have been truncated.
            self._log.wal.rotate()
            self._rotation = (index, self._state.last_index)
        boundary = self._rotation[1]
        if min(self.newest[0], self._state.applied_index) < boundary:
            if self.in_progress is None and self._state.applied_index >= boundary:
                self.request_snapshot()
            return False
        if any(older < index for older in self._superseded):
            return False  # A follower or a backup may be reading it.
        self._trim(max(boundary, self._log.base_index))
        return True

    def _is_worth_replaying(self, index: int) -> bool:
        """Return whether to retain the log after a snapshot for the follower that is receiving that snapshot.

        Without this limit, a slow or frozen follower would keep the leader from freeing any of its log.
        """
        replay_bytes = self._newest_began - self._superseded.get(index, self._newest_began)
        return replay_bytes <= 2 * max(self.newest[2], self._settings.keep_bytes)

    def _compaction_floor(self, covered: int) -> int:
        """Return the last index to discard, retaining some entries for slightly lagging followers.

        The first entry is never retained, so a member with an empty log gets the snapshot instead of a long replay.
        """
        lowest = max(covered - self._settings.keep_entries, self._log.base_index, min(covered, FIRST_INDEX))
        remaining_bytes = self._settings.keep_bytes
        for index in range(min(covered, self._state.last_index), lowest, -1):
            remaining_bytes -= len(self._log.entry(index)[0])
            if remaining_bytes < 0:
                return index
        return lowest
