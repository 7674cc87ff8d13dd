"""Create and verify backups. A backup consists of a fresh snapshot, the task history and the blobs.

Invariant: a backup contains everything that this peer had applied when the backup was requested.
"""

from collections.abc import Callable, Iterator, Sequence

import msgspec

from quorate.consensus.fsm import SnapshotRestore, StateMachine
from quorate.consensus.fsm.snapshot import CorruptStateError
from quorate.consensus.protocol.messages import BlobChunk
from quorate.consensus.replica.replica import Replica
from quorate.consensus.storage import backup_format
from quorate.consensus.storage.snapshot import InvalidSnapshotError, SnapshotHeader, SnapshotParser, snapshot_name
from quorate.conversion.blobs import size_of
from quorate.scheduling.model.task import Task


class BackupContents(msgspec.Struct, frozen=True):
    """The contents of a verified backup."""

    header: backup_format.BackupHeader
    snapshot: SnapshotHeader
    machine: StateMachine
    ended_tasks: int
    """The number of finished tasks in the history at the time of the backup."""

    @property
    def live_tasks(self) -> int:
        return len(self.machine.tasks)

    @property
    def schedules(self) -> int:
        return len(self.machine.schedules.records)


def verify_backup(file: backup_format.Readable) -> BackupContents:
    """Check every byte of a backup and rebuild its state as a peer would, which proves that it can be restored.

    Raises:
        InvalidBackupError: The backup is incomplete or corrupt.
    """
    header: backup_format.BackupHeader | None = None
    parser, restore, end_seqs = SnapshotParser(), SnapshotRestore(), []
    try:
        for part in backup_format.read(file):
            if isinstance(part, backup_format.BackupHeader):
                header = part
            elif isinstance(part, backup_format.BackupState):
                for chunk in parser.feed(part.data):
                    restore.feed(chunk)
            elif isinstance(part, backup_format.BackupRows):
                end_seqs += [row.end_seq for row in part.rows]
        snapshot, machine = parser.finish(), restore.finish()
    except (InvalidSnapshotError, CorruptStateError) as error:
        raise backup_format.InvalidBackupError(f"the snapshot inside the backup is invalid: {error}") from error
    if header is None:
        raise backup_format.InvalidBackupError("the backup has no header")
    return BackupContents(header, snapshot, machine, sum(end <= machine.end_seq for end in end_seqs))


MAX_OPEN_BACKUPS = 4
"""The maximum number of backups that can be pending or streaming at once."""
SLICE_BYTES = 256 * 1024


class BackupStream:
    """A backup that is ready to stream. Read it once and then close it."""

    def __init__(self, replica: Replica, index: int, size: int, close: Callable[[], None]) -> None:
        self._replica = replica
        self._name = snapshot_name(index)
        settings, wall_ms = replica.settings, replica.ports.clock.wall_ms()
        self.header = backup_format.BackupHeader(
            backup_format.VERSION,
            settings.version,
            settings.group_name,
            settings.me,
            wall_ms,
            index,
            size,
            replica.raft.lineage,
        )
        self._close = close
        self._blobs = sorted(replica.blobs.local | replica.machine.blobs.records.keys())
        self.next_blob = ""
        """The blob that the reader must fetch and verify when `chunks` has yielded an empty chunk."""

    def close(self) -> None:
        """Release the snapshot file that this backup reads, so that log compaction may delete it."""
        self._close()

    def chunks(self) -> Iterator[bytes]:
        """Yield the bytes of the backup file. Reading can raise `OSError`."""
        return backup_format.write(self.header, self._state(), self._history(), self._blob_chunks())

    def _state(self) -> Iterator[bytes]:
        for offset in range(0, self.header.state_bytes, SLICE_BYTES):
            size = min(SLICE_BYTES, self.header.state_bytes - offset)
            yield self._replica.ports.disk.read_at(self._name, offset, size)

    def _blob_chunks(self) -> Iterator[BlobChunk]:
        replica = self._replica
        for blob in self._blobs:
            self.next_blob = blob
            yield BlobChunk(blob, 0, b"")
            record, members = replica.machine.blobs.records.get(blob), replica.raft.config.members
            # The backup omits only the blobs that are lost or unused. Reading any other one raises an error.
            is_needed = record and blob in replica.machine.blobs.references and members.keys() & record.holders
            for offset in range(0, size_of(blob) if is_needed or blob in replica.blobs.local else 0, SLICE_BYTES):
                yield BlobChunk(blob, offset, replica.ports.blobs.files.read(blob, offset, SLICE_BYTES))

    def _history(self) -> Iterator[Sequence[Task]]:
        """Yield the task history in pages.

        The pages can include tasks that ended after the snapshot was taken; a restore skips those tasks.
        """
        last, upto = self._replica.machine.history_floor()[0], self._replica.machine.end_seq
        while rows := self._replica.ports.history.rows_between(last, upto, SLICE_BYTES):
            yield rows
            last = rows[-1].end_seq


BackupCallback = Callable[[BackupStream | None], None]


class BackupService:
    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._pending: list[tuple[int, float, BackupCallback]] = []
        """The backup requests that wait for a snapshot: (log index that it must include, deadline, callback)."""
        self._open = 0

    def request(self, deadline: float, reply: BackupCallback) -> None:
        """Request a backup. `reply` receives None if too many backups are open or the deadline passes."""
        if len(self._pending) + self._open >= MAX_OPEN_BACKUPS:
            reply(None)
            return
        self._replica.blobs.backups += 1
        self._pending.append((self._replica.raft.applied_index, deadline, reply))
        self._replica.ticker.request_tick()

    def step(self, now: float) -> None:
        if not self._pending:
            return
        self._replica.ticker.request_tick()
        index, _, size = self._replica.raft.newest_snapshot
        waiting = []
        for request in self._pending:
            min_index, deadline, reply = request
            if index >= min_index:
                reply(self._open_stream(index, size))
            elif now >= deadline:
                self._replica.blobs.backups -= 1
                reply(None)
            else:
                waiting.append(request)
        self._pending = waiting
        if waiting and not self._replica.raft.taking_snapshot:
            self._replica.raft.snapshot_now()

    def _open_stream(self, index: int, size: int) -> BackupStream:
        release = self._replica.raft.hold_snapshot(index)
        self._open += 1

        def close() -> None:
            self._open -= 1
            self._replica.blobs.backups -= 1
            release()

        return BackupStream(self._replica, index, size, close)

    def wake_at(self) -> float:
        return min([deadline for _, deadline, _ in self._pending]) if self._pending else float("inf")
