"""What a data folder says at start.

Laws:
- The newest snapshot that is whole, and the journal after it, together are everything this disk ever acknowledged.
- If the journal does not reach back to a whole snapshot, entries are missing in between: refused, with the way out.
- Nothing is written here: what is to be cleaned up is handed on and written with the first batch.
"""

from collections.abc import Iterator

import msgspec

from quorate.consensus.protocol.members import RaftConfig, initial_config
from quorate.consensus.protocol.ports import Disk, DiskOp, Remove
from quorate.consensus.raft.core.identity import DiskIdentity
from quorate.consensus.storage.snapshot import (
    INCOMING,
    InvalidSnapshotError,
    SnapshotHeader,
    check_snapshot,
    read_snapshot,
    snapshot_index,
    snapshot_name,
)
from quorate.consensus.storage.wal_recovery import RECOVERY_ADVICE, CorruptWalError, RecoveredLog, recover


class MissingSnapshotError(Exception):
    """The log begins after entries that no whole snapshot covers."""


class StartupRecovery(msgspec.Struct, frozen=True):
    """`kind`: "fresh" (not founded yet), "restarted" (its log goes on), "learner" (its disk does not vote yet) or
    "removed" (it is no member any more, and knows it).
    """

    kind: str
    snapshot_index: int
    """0: none."""
    snapshot_chunks: Iterator[bytes]
    last_index: int
    incarnation: int
    dropped_tail_bytes: int
    """Of a torn tail, which nobody was told of."""
    warning: str
    """Damage that the rest of the folder makes good; "" if there is none."""


class DataDirContents(msgspec.Struct):
    log: RecoveredLog
    snapshot: SnapshotHeader | None
    snapshot_bytes: int
    config: RaftConfig
    reset: bool
    """The journal does not continue the snapshot: the log begins anew after it."""
    cleanup: list[DiskOp]
    warning: str


def read_data_dir(disk: Disk, identity: DiskIdentity, *, fresh: bool) -> DataDirContents:
    """Raises DamagedJournal, ForeignJournal, MissingSnapshot, OSError."""
    names = disk.names()
    litter: list[DiskOp] = [Remove(name) for name in names if name.endswith(".tmp") or name.startswith(INCOMING)]
    snapshot, size, bad = _newest_valid_snapshot(disk, names)
    log = recover(disk, identity.cluster, identity.disk, snapshot.index if snapshot else 1, identity.flushed)
    if identity.founding and not fresh and not log.tail.segments:
        raise CorruptWalError("journal", 0, "the folder was in use and has no journal any more")
    if log.base_index > (snapshot.index if snapshot else 1):
        found = f"; {bad}" if bad else ""
        raise MissingSnapshotError(
            f"the log begins after entry {log.base_index} and the newest whole snapshot covers "
            f"{snapshot.index if snapshot else 'nothing'}{found}. {RECOVERY_ADVICE}"
        )
    if snapshot is None:
        return DataDirContents(log, None, 0, initial_config(identity.disks), reset=False, cleanup=litter, warning=bad)
    covered = {snapshot_name(snapshot.index)}
    litter += [Remove(name) for name in names if snapshot_index(name) is not None and name not in covered]
    if _continues(log, snapshot):
        return DataDirContents(log, snapshot, size, snapshot.config, reset=False, cleanup=litter, warning=bad)
    log.base_index, log.base_term, log.entries = snapshot.index, snapshot.term, []
    return DataDirContents(log, snapshot, size, snapshot.config, reset=True, cleanup=litter, warning=bad)


def _newest_valid_snapshot(disk: Disk, names: list[str]) -> tuple[SnapshotHeader | None, int, str]:
    """And what was wrong with a newer one."""
    bad = ""
    for name in sorted((name for name in names if snapshot_index(name) is not None), reverse=True):
        try:
            header, size = check_snapshot(disk, name)
        except InvalidSnapshotError as error:
            bad = bad or f"{name} is damaged: {error}"
            continue
        return header, size, bad
    return None, 0, bad


def _continues(log: RecoveredLog, snapshot: SnapshotHeader) -> bool:
    """The log holds the snapshot's last entry, so that what follows it is worth keeping."""
    if log.base_index == snapshot.index:
        return log.base_term == snapshot.term
    place = snapshot.index - log.base_index - 1
    return place < len(log.entries) and log.entries[place][2] == snapshot.term


def snapshot_chunks(disk: Disk, folder: DataDirContents) -> Iterator[bytes]:
    return read_snapshot(disk, snapshot_name(folder.snapshot.index)) if folder.snapshot else iter(())
