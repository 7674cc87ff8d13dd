"""Create and verify backups. A backup consists of a fresh snapshot, the task history and the blobs.

Invariants:

- A backup contains everything that this peer had applied when the backup was requested. The exception is a row
  that leaves the history before it is streamed, as the row of a retried task does.
- A backup fails if it cannot read a blob that the state in its snapshot uses, unless the cluster has lost that blob.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial

import msgspec

from quorate.consensus.fsm import SnapshotRestore, StateMachine
from quorate.consensus.protocol.messages import BlobChunk
from quorate.consensus.replica.replica import Replica
from quorate.consensus.replica.ticker import Wait, WaitList
from quorate.consensus.storage import backup_format
from quorate.consensus.storage.backup_format import VERSION, BackupHeader, InvalidBackupError
from quorate.consensus.storage.snapshot import InvalidSnapshotError, SnapshotHeader, SnapshotParser, snapshot_name
from quorate.conversion.blobs import BlobHash, BlobId, namespace_of, size_of
from quorate.scheduling.model.history import HistoryRow
from quorate.scheduling.model.task import Task


class BackupContents(msgspec.Struct, frozen=True):
    """The contents of a verified backup."""

    header: BackupHeader
    snapshot: SnapshotHeader
    machine: StateMachine
    ended_tasks: int
    """The number of finished tasks in the history at the time of the backup."""
    lost_blobs: list[BlobId]
    """The blobs to which the state refers, but of which the backup has no intact copy."""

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
    header: BackupHeader | None = None
    parser = SnapshotParser()
    restore = SnapshotRestore()
    end_seqs = []
    digest = BlobHash("")
    intact = set[BlobId]()
    try:
        for part in backup_format.read(file):
            if isinstance(part, BackupHeader):
                header = part
            elif isinstance(part, bytes):
                for chunk in parser.feed(part):
                    restore.feed(chunk)
            elif isinstance(part, list):
                end_seqs += [row.end_seq for row in part if isinstance(row, Task)]
            else:
                digest = digest if part.offset else BlobHash(namespace_of(part.blob))
                digest.update(part.data)
                if digest.blob == part.blob:
                    intact.add(part.blob)
        snapshot = parser.finish()
        machine = restore.finish()
    except InvalidSnapshotError as error:
        origin = f" (Quorate {header.quorate_version} wrote it at log index {header.index})" if header else ""
        raise InvalidBackupError(f"the snapshot inside the backup is invalid: {error}{origin}") from error
    if header is None:
        raise InvalidBackupError("the backup has no header")
    lost = [blob for blob in sorted(machine.blobs.records.keys() - intact) if blob in machine.blobs.references]
    return BackupContents(header, snapshot, machine, sum(end <= machine.end_seq for end in end_seqs), lost)


MAX_OPEN_BACKUPS = 4
"""The maximum number of backups that can be pending or streaming at once."""
SLICE_BYTES = 256 * 1024


class BackupStream:
    """A backup that is ready to stream. Read it once and then close it."""

    def __init__(self, replica: Replica, needed_blobs: Mapping[int, set[BlobId]]) -> None:
        self._replica = replica
        raft = replica.raft
        version = replica.settings.version
        wall_ms = replica.ports.clock.wall_ms()
        index, _, size = raft.compaction.newest
        self.header = BackupHeader(VERSION, version, raft.cluster, raft.me, wall_ms, index, size, raft.lineage)
        self._release = raft.compaction.hold(index)
        self._needed = needed_blobs[index]
        self._blobs = sorted(self._needed | replica.blobs.local | replica.machine.blobs.records.keys())
        self.next_blob = ""
        """The blob that the reader must fetch and verify when `chunks` has yielded an empty chunk."""

    def close(self) -> None:
        """Release the snapshot file that this backup reads, so that log compaction may delete it."""
        self._replica.blobs.backups -= 1
        self._release()

    def chunks(self) -> Iterator[bytes]:
        """Yield the bytes of the backup file. Reading can raise `OSError`."""
        return backup_format.write(self.header, self._state(), self._history(), self._blob_chunks())

    def _state(self) -> Iterator[bytes]:
        for offset in range(0, self.header.state_bytes, SLICE_BYTES):
            size = min(SLICE_BYTES, self.header.state_bytes - offset)
            yield self._replica.ports.disk.read_at(snapshot_name(self.header.index), offset, size)

    def _blob_chunks(self) -> Iterator[BlobChunk]:
        replica = self._replica
        for blob in self._blobs:
            self.next_blob = blob
            yield BlobChunk(blob, 0, b"")
            record = replica.machine.blobs.records.get(blob)
            members = replica.raft.config.members
            # The backup omits only the blobs that are lost or unused. Reading any other one raises an error.
            is_used = blob in self._needed or (record is not None and blob in replica.machine.blobs.references)
            is_needed = is_used and (record is None or not members.keys().isdisjoint(record.holders))
            for offset in range(0, size_of(blob) if is_needed or blob in replica.blobs.local else 0, SLICE_BYTES):
                yield BlobChunk(blob, offset, replica.ports.blobs.files.read(blob, offset, SLICE_BYTES))

    def _history(self) -> Iterator[Sequence[HistoryRow]]:
        """Yield the task history in pages.

        The pages can include tasks that ended after the snapshot was taken; a restore skips those tasks.
        """
        last = 0
        upto = self._replica.machine.end_seq
        floor = self._replica.machine.deletion_floor()
        while rows := self._replica.ports.history.rows_between(last, upto, SLICE_BYTES):
            yield list(filter(floor.retains, rows))
            last = rows[-1].end_seq


BackupCallback = Callable[[BackupStream | None], None]


class BackupService(WaitList):
    """Holds each backup request until a snapshot includes the entries that were applied when it arrived."""

    def __init__(self, replica: Replica) -> None:
        super().__init__(replica.ticker)
        self._replica = replica
        self._needed: dict[int, set[BlobId]] = {}
        """The blobs in use at each log index whose snapshot a waiting request may get."""

    def request(self, deadline: float, reply: BackupCallback) -> None:
        """Request a backup. `reply` receives None if too many backups are open or the deadline passes."""
        replica = self._replica
        index = self._replica.raft.applied_index

        def time_out() -> None:
            replica.blobs.backups -= 1
            reply(None)

        if replica.blobs.backups >= MAX_OPEN_BACKUPS:
            reply(None)
            return
        replica.blobs.backups += 1
        is_ready = partial(self._has_snapshot, index)
        self.add(Wait(is_ready, deadline, lambda: reply(BackupStream(replica, self._needed)), time_out))
        self.record_needed_blobs()  # A snapshot of the current state may exist already.

    def record_needed_blobs(self) -> None:
        """Remember the blobs in use, because the registry can delete them before a backup has fetched them."""
        if self.waits:
            raft = self._replica.raft
            used = self._replica.machine.blobs.in_use()
            self._needed[raft.applied_index] = {blob.id for blob in used if raft.config.members.keys() & blob.holders}

    def _has_snapshot(self, index: int) -> bool:
        newest = self._replica.raft.compaction.newest[0]
        return newest >= index and newest in self._needed

    def step(self, now: float) -> None:
        super().step(now)
        if not self.waits:
            self._needed.clear()
        elif self._replica.raft.compaction.in_progress is None:
            self._replica.raft.compaction.request_snapshot()
