"""Create and verify backups. A backup consists of a snapshot, the task history and the blobs at one log index.

Invariants:

- The history and the list of blobs are captured in the step in which the snapshot begins, before another entry is
  applied. Later purges, retries and expiry do not change the backup.
- A backup fails if it cannot read a blob that its state refers to, unless the cluster has lost that blob.
- A backup keeps the peer from freeing disk space, so it fails before the disk is full.
- Verification does not trust the peer's history. It compares the rows with the totals in the replicated state.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from copy import copy
from dataclasses import dataclass
from math import inf
from operator import attrgetter

import msgspec

from quorate.consensus.fsm import SnapshotRestore, StateMachine
from quorate.consensus.fsm.history.retention import footprint_of
from quorate.consensus.protocol.commands import Refused
from quorate.consensus.protocol.messages import BlobChunk
from quorate.consensus.replica.replica import Replica
from quorate.consensus.storage import backup_format
from quorate.consensus.storage.backup_format import VERSION, AbortedBackupError, BackupHeader, InvalidBackupError
from quorate.consensus.storage.snapshot import InvalidSnapshotError, SnapshotHeader, SnapshotParser, snapshot_name
from quorate.conversion.blobs import BlobHash, BlobId, namespace_of, size_of
from quorate.scheduling.model.history import HistoryRow

MAX_OPEN_BACKUPS = 4
"""The maximum number of backups that can be pending or streaming at once."""
MAX_HELD_BYTES = 1024 * 1024 * 1024
"""How much disk space a backup may keep the history from freeing, in addition to twice the size of the history.

A large history takes longer to download, and an erasure rewrites all of it.
"""
DISK_RESERVE_BYTES = 256 * 1024 * 1024
"""The space above `free_space_floor_bytes` at which a backup fails, unless it began with less than twice as much."""
CHECK_INTERVAL_S = 0.25
SLICE_BYTES = 256 * 1024

_TOO_MANY = Refused("overloaded", "cannot create a backup, because too many are in progress; retry later")
TIMED_OUT = Refused("overloaded", "cannot create a backup, because the snapshot timed out; retry later")
_NO_ROOM = Refused(
    "disk_full",
    "cannot create a backup, because this peer's data disk has no room for a snapshot; free some space or use another "
    "peer",
)
_last_seq_of = attrgetter("last_seq")


# --- verification


class BackupContents(msgspec.Struct, frozen=True):
    """The contents of a verified backup."""

    header: BackupHeader
    snapshot: SnapshotHeader
    machine: StateMachine
    ended_tasks: int
    """The number of finished tasks in the history at the time of the backup."""
    lost_blobs: list[BlobId]
    """The blobs to which the state refers, but of which the backup has no intact copy."""
    missing: str
    """Describes the blobs and the rows of the history that the backup lacks. It is empty if the backup is complete."""

    @property
    def live_tasks(self) -> int:
        return len(self.machine.tasks)

    @property
    def schedules(self) -> int:
        return len(self.machine.schedules.records)


class _RowAudit:
    """Compares the rows of a backup with the blocks in which its state counts them (see `retention.py`)."""

    def __init__(self, machine: StateMachine) -> None:
        self.machine = machine
        self.tasks = 0
        self._last_end = 0
        floor = machine.deletion_floor()
        # A block counts all its rows until the last one expires, whereas peers delete them one by one.
        self._unseen = {
            share.id: [copy(block) for block in share.blocks if block.from_age > floor.age_of(share.is_failure)]
            for share in machine.history_shares.values()
        }
        """Copies of the blocks without expired rows. Each row is subtracted from the totals of its block."""

    def add(self, row: HistoryRow) -> None:
        end_seq = row.end_seq
        if not self._last_end < end_seq <= self.machine.end_seq or self.machine.is_purged(end_seq):
            raise InvalidBackupError(f"row {end_seq} of the history does not belong to the state in the backup")
        self._last_end = end_seq
        footprint = footprint_of(row)
        self.tasks += footprint.tasks
        blocks = self._unseen.get((row.is_failure, row.namespace), [])
        position = bisect_left(blocks, end_seq, key=_last_seq_of)
        if position < len(blocks) and blocks[position].first_seq <= end_seq:
            blocks[position].tasks -= footprint.tasks
            blocks[position].size_bytes -= footprint.size_bytes

    def describe_missing(self) -> str:
        """Describe the rows that were not added, or return "". Sizes also reveal the rows that are not tasks."""
        incomplete = [block for blocks in self._unseen.values() for block in blocks if block.size_bytes > 0]
        if tasks := sum([max(0, block.tasks) for block in incomplete]):
            return f"{tasks:,} of the finished tasks"
        return "journals or idempotency keys of finished tasks" if incomplete else ""


def verify_backup(file: backup_format.Readable, *, allow_incomplete: bool = False) -> BackupContents:
    """Check every byte of a backup and rebuild its state as a peer would, which proves that it can be restored.

    Raises:
        InvalidBackupError: The file is truncated or corrupt. Unless `allow_incomplete` is set, the same applies if it
            lacks a row of the history or a blob.
    """
    parts = backup_format.read(file)
    header = next(parts, None)
    if not isinstance(header, BackupHeader):
        raise InvalidBackupError("the backup has no header")
    snapshot, machine = _read_state(header, parts)
    audit = _RowAudit(machine)
    digest = BlobHash("")
    intact = set[BlobId]()
    for part in parts:
        if isinstance(part, list):
            for row in part:
                audit.add(row)
        elif isinstance(part, BlobChunk):
            digest = digest if part.offset else BlobHash(namespace_of(part.blob))
            digest.update(part.data)
            if digest.blob == part.blob:
                intact.add(part.blob)
        else:
            raise InvalidBackupError("the backup is corrupt: its snapshot is longer than its header states")
    lost = [blob for blob in sorted(machine.blobs.records.keys() - intact) if blob in machine.blobs.references]
    lost_text = f"{len(lost):,} of the large values" if lost else ""
    missing = " and ".join(filter(None, [audit.describe_missing(), lost_text]))
    if missing and not allow_incomplete:
        raise InvalidBackupError(f"the backup lacks {missing}")
    return BackupContents(header, snapshot, machine, audit.tasks, lost, missing)


def _read_state(header: BackupHeader, parts: Iterator[backup_format.BackupPart]) -> tuple[SnapshotHeader, StateMachine]:
    """Consume the parts that hold the snapshot, and return its header and its state."""
    parser = SnapshotParser()
    restore = SnapshotRestore()
    remaining_bytes = header.state_bytes
    try:
        while remaining_bytes > 0 and isinstance(part := next(parts, None), bytes):
            remaining_bytes -= len(part)
            for chunk in parser.feed(part):
                restore.feed(chunk)
        return parser.finish(), restore.finish()
    except InvalidSnapshotError as error:
        origin = f"Quorate {header.quorate_version} wrote it at log index {header.index}"
        raise InvalidBackupError(f"the snapshot inside the backup is invalid: {error} ({origin})") from error


# --- creation


class _Capture:
    """The history and the list of blobs at the applied index. Raises OSError if the history cannot be read."""

    def __init__(self, replica: Replica) -> None:
        machine = replica.machine
        members = replica.raft.config.members.keys()
        self.index = replica.raft.applied_index
        self.wall_ms = replica.ports.clock.wall_ms()
        self.end_seq = machine.end_seq
        self.floor = machine.deletion_floor()
        self.blobs = sorted(machine.blobs.records)
        """The registered blobs. Those without references are uploads that a later request may use."""
        self.needed_blobs = {
            blob
            for blob, record in machine.blobs.records.items()
            if blob in machine.blobs.references and not members.isdisjoint(record.holders)
        }
        self.history_bytes = machine.history.ordinary.size_bytes + machine.history.failures.size_bytes
        self.history = replica.ports.history.open_view()


class BackupStream:
    """A backup that is ready to stream. Read it once and then close it."""

    def __init__(self, replica: Replica, capture: _Capture, on_closed: Callable[["BackupStream"], None]) -> None:
        self._replica = replica
        self._capture = capture
        raft = replica.raft
        index, _, size = raft.compaction.newest
        version = replica.settings.version
        self.header = BackupHeader(VERSION, version, raft.cluster, raft.me, capture.wall_ms, index, size, raft.lineage)
        self.next_blob = ""
        """The blob that the reader must fetch and verify when `chunks` has yielded an empty chunk."""
        self.failure = ""
        """Why the backup cannot be completed, or "" if it can."""
        self._min_free_bytes = _choose_min_free_bytes(replica)
        self._is_reading_history = True
        self._resources = ExitStack()
        self._resources.callback(on_closed, self)
        self._resources.callback(raft.compaction.hold(index))
        self._resources.callback(capture.history.close)

    def close(self) -> None:
        """Release the snapshot, the history and the blobs, so that the peer may delete them. This is idempotent."""
        self._resources.close()

    def chunks(self) -> Iterator[bytes]:
        """Yield the bytes of the backup file.

        If the backup cannot be completed, the last chunk says why, and `failure` is set.
        """
        try:
            for chunk in backup_format.write(self.header, self._state(), self._history(), self._blob_chunks()):
                yield chunk
                if self.failure:
                    break
        except OSError as error:
            self._fail(f"a file cannot be read ({error})")
        except AbortedBackupError as error:
            self._fail(str(error))
        if self.failure:
            yield backup_format.encode_failure(self.failure)

    def check(self) -> None:
        """Fail and close the backup if it endangers the peer, or if the peer's state has turned out to be wrong."""
        replica = self._replica
        held_bytes = self._capture.history.held_bytes() if self._is_reading_history else 0
        if replica.divergence.quarantined:
            self._fail("the peer was quarantined; use another peer")
        elif held_bytes > MAX_HELD_BYTES + 2 * self._capture.history_bytes:
            self._fail(
                f"this or another download is so slow that the peer has had to keep {held_bytes:,} bytes of later "
                "changes to its history; save the backup closer to the peer, or at a quieter time"
            )
        # Once the view is closed, the history needs room to copy the held changes into its database.
        elif replica.ports.disk.free_bytes() - held_bytes < self._min_free_bytes:
            self._fail("the peer's data disk is nearly full; free some space or use another peer")

    def _fail(self, reason: str) -> None:
        self.failure = reason
        self.close()

    def _state(self) -> Iterator[bytes]:
        for offset in range(0, self.header.state_bytes, SLICE_BYTES):
            size = min(SLICE_BYTES, self.header.state_bytes - offset)
            yield self._replica.ports.disk.read_at(snapshot_name(self.header.index), offset, size)

    def _history(self) -> Iterator[Sequence[HistoryRow]]:
        capture = self._capture
        page_bytes = min(SLICE_BYTES, self._replica.settings.history_page_bytes)
        after_end = 0
        while after_end < capture.end_seq:
            page = capture.history.read_page(after_end, capture.end_seq, page_bytes)
            yield list(filter(capture.floor.retains, page.rows))
            after_end = page.upto_end
        self._is_reading_history = False
        capture.history.close()

    def _blob_chunks(self) -> Iterator[BlobChunk]:
        replica = self._replica
        for blob in self._capture.blobs:
            self.next_blob = blob
            yield BlobChunk(blob, 0, b"")
            if blob in replica.blobs.local:
                for offset in range(0, size_of(blob), SLICE_BYTES):
                    yield BlobChunk(blob, offset, replica.ports.blobs.files.read(blob, offset, SLICE_BYTES))
            elif blob in self._capture.needed_blobs and not replica.blobs.is_unheld(blob):
                advice = "try again, preferably on a voter, because voters store every value"
                raise AbortedBackupError(f"it could not fetch the large value {blob}; {advice}")


def _choose_min_free_bytes(replica: Replica) -> int:
    """Return the free disk space below which a backup that begins now fails. A nearly full disk still allows one."""
    free_bytes = replica.ports.disk.free_bytes()
    floor_bytes = replica.settings.free_space_floor_bytes
    if free_bytes <= floor_bytes:
        return free_bytes // 2
    return floor_bytes + min(DISK_RESERVE_BYTES, (free_bytes - floor_bytes) // 2)


BackupCallback = Callable[[BackupStream | Refused], None]


@dataclass(eq=False)
class _Request:
    deadline: float
    reply: BackupCallback
    capture: _Capture | Refused | None = None
    """What was captured when the awaited snapshot began, or why that failed. It is None until then."""

    def drop_capture(self) -> None:
        if isinstance(self.capture, _Capture):
            self.capture.history.close()
        self.capture = None


class BackupService:
    """Prepares a snapshot for each backup, and watches the backups that are being downloaded."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._requests: list[_Request] = []
        self._streams: list[BackupStream] = []
        self._check_at = inf

    def request(self, deadline: float, reply: BackupCallback) -> None:
        """Request a backup of the state at the applied index or a later one.

        Complete a linearizable read first. The backup then has every acknowledged write, and the history is not ahead
        of the state, as it can be after a restart.
        """
        if len(self._requests) + len(self._streams) >= MAX_OPEN_BACKUPS:
            reply(_TOO_MANY)
            return
        self._requests.append(_Request(deadline, reply))
        self._on_changed()

    def capture_pending(self) -> None:
        """Capture the history and the blobs for the waiting requests. The state must equal a snapshot."""
        for request in self._requests:
            if request.capture is None and self._replica.history_complete:
                try:
                    request.capture = _Capture(self._replica)
                except OSError as error:
                    request.capture = Refused("history_incomplete", f"cannot create a backup: {error.strerror}")

    def step(self, now: float) -> None:
        for request in list(self._requests):
            if (outcome := self._advance(request, now)) is not None:
                self._requests.remove(request)
                self._on_changed()
                request.reply(outcome)
        if self._requests:
            self._replica.ticker.request_tick()
        if now >= self._check_at:
            for stream in list(self._streams):
                stream.check()
            self._check_at = now + CHECK_INTERVAL_S if self._streams or self._requests else inf

    def _advance(self, request: _Request, now: float) -> BackupStream | Refused | None:
        """Return the outcome of a request, or take the next step toward it."""
        raft = self._replica.raft
        newest_index = raft.compaction.newest[0]
        if isinstance(request.capture, _Capture) and request.capture.index < newest_index:
            request.drop_capture()  # The leader's snapshot has replaced the awaited one.
        if newest_index == raft.applied_index:
            self.capture_pending()  # The state has not changed since that snapshot.
        capture = request.capture
        if isinstance(capture, Refused):
            return capture
        if capture is not None and capture.index == newest_index:
            self._streams.append(BackupStream(self._replica, capture, self._on_closed))
            return self._streams[-1]
        if raft.compaction.retry_at < inf or now >= request.deadline:
            request.drop_capture()
            return TIMED_OUT if now >= request.deadline else _NO_ROOM
        if capture is None and raft.compaction.in_progress is None and self._replica.history_complete:
            raft.compaction.request_snapshot()
        return None

    def _on_closed(self, stream: BackupStream) -> None:
        self._streams.remove(stream)
        self._on_changed()

    def _on_changed(self) -> None:
        self._replica.blobs.backups = len(self._requests) + len(self._streams)
        self._check_at = min(self._check_at, self._replica.now() + CHECK_INTERVAL_S)
        self._replica.ticker.request_tick()

    def wake_at(self) -> float:
        return self._check_at
