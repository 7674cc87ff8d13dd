"""Load the snapshot and the write-ahead log at startup.

Invariants:

- The newest valid snapshot and the log after it contain everything that this disk has acknowledged.
- A gap between the snapshot and the log prevents startup.
- This module writes nothing. It returns cleanup operations for the first flush.
"""

from collections.abc import Iterator

import msgspec

from quorate.consensus.protocol.codec import DECODE_ERRORS
from quorate.consensus.protocol.failpoints import NO_FAILPOINTS, Failpoints
from quorate.consensus.protocol.members import directory_of, initial_config
from quorate.consensus.protocol.ports import Disk, DiskOp, Remove
from quorate.consensus.raft.core.identity import DiskIdentity, origin
from quorate.consensus.raft.core.log import CONFIG, RaftLog, decode_config
from quorate.consensus.raft.core.state import RaftState
from quorate.consensus.storage.snapshot import (
    INCOMING,
    InvalidSnapshotError,
    SnapshotHeader,
    check_snapshot,
    read_snapshot,
    snapshot_index,
    snapshot_name,
)
from quorate.consensus.storage.wal import WriteAheadLog
from quorate.consensus.storage.wal_format import StateDigest
from quorate.consensus.storage.wal_recovery import RECOVERY_ADVICE, CorruptWalError, RecoveredLog, recover


class MissingSnapshotError(Exception):
    """No valid snapshot covers the entries before the start of the log."""


class StartupRecovery(msgspec.Struct, frozen=True):
    """A summary of what a peer found in its data directory.

    `kind` is "fresh" (not bootstrapped), "restarted", "learner", "removed", "recovered" or "restored".
    """

    kind: str
    snapshot_index: int
    """The index of the loaded snapshot, or 0."""
    snapshot_chunks: Iterator[bytes]
    last_index: int
    incarnation: int
    warning: str
    """A description of corruption that did not prevent recovery, or ""."""
    last_digest: StateDigest | None = None


class DataDirContents(msgspec.Struct):
    log: RecoveredLog
    snapshot: SnapshotHeader | None
    snapshot_bytes: int
    reset: bool
    """Whether the log must be discarded, because it conflicts with the snapshot or ends before the snapshot's index.
    """
    temporary: list[DiskOp]
    """The removals of unfinished files. They precede all other writes, because those files may have filled the disk."""
    cleanup: list[DiskOp]
    warning: str

    @property
    def covered_index(self) -> int:
        """The index after which the log must be replayed."""
        return self.snapshot.index if self.snapshot else self.log.base_index

    def open_log(
        self, identity: DiskIdentity, state: RaftState, segment_bytes: int, failpoints: Failpoints = NO_FAILPOINTS
    ) -> RaftLog:
        """Return the log, ready for further entries."""
        base = self.log.base_index, self.log.base_term
        wal = WriteAheadLog(identity.cluster, directory_of(identity.disk), segment_bytes, self.log.tail, failpoints)
        if self.reset:
            wal.reset(*base)
        config = self.snapshot.config if self.snapshot else initial_config(identity.disks)
        return RaftLog(wal, state, base, self.log.entries, config)

    def summarize(self, disk: Disk, identity: DiskIdentity, last_index: int) -> StartupRecovery:
        kinds = {"": "learner", "voter": "restarted", "nonvoter": "restarted"}
        kind = origin(identity) or (kinds.get(identity.role, identity.role) if identity.bootstrap_id else "fresh")
        index = self.snapshot.index if self.snapshot else 0
        chunks = read_snapshot(disk, snapshot_name(index)) if index else iter(())
        digest = self.log.digests[-1] if self.log.digests else None
        return StartupRecovery(kind, index, chunks, last_index, identity.incarnation, self.warning, digest)


def read_data_dir(disk: Disk, identity: DiskIdentity, *, fresh: bool) -> DataDirContents:
    """Load the newest valid snapshot and the log. See `Raft.open` for the exceptions."""
    names = disk.names()
    temporary: list[DiskOp] = [Remove(name) for name in names if name.endswith(".tmp") or name.startswith(INCOMING)]
    cleanup: list[DiskOp] = []
    snapshot, size, warning = _newest_valid_snapshot(disk, names)
    covered = snapshot.index if snapshot else 1
    log = recover(disk, identity.cluster, directory_of(identity.disk), covered, identity.flushed)
    if identity.bootstrap_id and not fresh and not log.tail.segments:
        raise CorruptWalError("wal-*", 0, "all write-ahead log segments are missing")
    if log.base_index > covered:
        found = f"; {warning}" if warning else ""
        raise MissingSnapshotError(
            f"the log starts after entry {log.base_index}, but the newest valid snapshot covers "
            f"{(snapshot.index if snapshot else 'nothing')}{found}. {RECOVERY_ADVICE}"
        )
    _check_configs(log)
    if identity.quarantine is not None:
        log.digests.clear()  # They describe a wrong state. The quarantine record has the one that a replay must reach.
    reset = False
    if snapshot is not None:
        cleanup += [Remove(name) for name in names if snapshot_index(name) not in (None, snapshot.index)]
        if reset := not _continues(log, snapshot):
            log.base_index = snapshot.index
            log.base_term = snapshot.term
            log.entries = []
    return DataDirContents(log, snapshot, size, reset, temporary, cleanup, warning)


def _check_configs(log: RecoveredLog) -> None:
    for command, index, _ in log.entries:
        if command[:1] == CONFIG:
            try:
                decode_config(command, index)
            except DECODE_ERRORS as error:
                raise CorruptWalError("wal-*", 0, f"the configuration in entry {index} is invalid: {error}") from None


def _newest_valid_snapshot(disk: Disk, names: list[str]) -> tuple[SnapshotHeader | None, int, str]:
    """Return the header and size of the newest valid snapshot, and a warning if a newer one is corrupt."""
    warning = ""
    for name in sorted((name for name in names if snapshot_index(name) is not None), reverse=True):
        try:
            header, size = check_snapshot(disk, name)
        except InvalidSnapshotError as error:
            warning = warning or f"{name} is corrupt: {error}"
            continue
        return header, size, warning
    return None, 0, warning


def _continues(log: RecoveredLog, snapshot: SnapshotHeader) -> bool:
    """Return whether the log contains the snapshot's last entry, so that later entries remain valid."""
    if log.base_index == snapshot.index:
        return log.base_term == snapshot.term
    position = snapshot.index - log.base_index - 1
    return position < len(log.entries) and log.entries[position][2] == snapshot.term
