"""Start a new cluster from a surviving peer's data, from a backup or from the copy for a rollback.

Invariants:
- All input is validated before anything is written.
- A restore does not replace a cluster that is known to have a quorum.
- No peer starts from an interrupted restore.
- The new cluster gets a new ID, so it cannot be confused with any earlier cluster.
"""

import errno
import secrets
import sqlite3
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import TypeVar, cast

from quorate.consensus.admin import restore as admin_restore
from quorate.consensus.admin.backup import BackupContents, verify_backup
from quorate.consensus.compatibility.startup import describe_writer, verify_data_dir
from quorate.consensus.fsm.recovery import LATEST_MS
from quorate.consensus.protocol.messages import BlobChunk
from quorate.consensus.protocol.ports import Disk
from quorate.consensus.raft.core.identity import DiskIdentity
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.storage import backup_format
from quorate.node.admin import reachability, rollback_copy
from quorate.node.config import ClusterConfig
from quorate.node.config.files import read_disk_identity
from quorate.node.disk import blobs
from quorate.node.disk.directory import LockedDirectory
from quorate.node.history.damage import find_unreadable_row
from quorate.node.history.database import FILE_NAME, HistoryError, open_for_writing
from quorate.node.history.writer import HistoryBatch, HistoryWriter
from quorate.node.system.build import BUILD, RUNTIME
from quorate.node.system.data_directory import LOCK_NAME, DirectoryReader
from quorate.scheduling.model.hlc import EARLIEST_PLAUSIBLE_MS

T = TypeVar("T")


class RestoreError(Exception):
    """The recovery or restore is not possible. The data directory is unchanged."""


def read_last_entry(config: ClusterConfig, peer_id: str) -> tuple[int, int, tuple[str, ...]]:
    """Return the term and index of a stopped peer's last log entry, and the voters at that position.

    Recovering the peer with the highest (term, index) loses the least data. Raises RestoreError, DirectoryInUseError or
    a storage error.
    """
    with closing(LockedDirectory(config.peer(peer_id).data)) as directory:
        return admin_restore.last_entry(directory, _require_identity(config, peer_id))


def recover(config: ClusterConfig, peer_id: str) -> None:
    """Force a new cluster with this peer as its only voter. Raises the same errors as `read_last_entry`."""
    wall_ms = _plausible_wall_ms()
    with closing(LockedDirectory(config.peer(peer_id).data)) as directory:
        rollback_copy.check_finished(config.peer(peer_id).data)
        identity = _require_identity(config, peer_id)
        verify_history = partial(find_unreadable_row, config.peer(peer_id).data / FILE_NAME)
        verify_data_dir(directory, _offline_settings(config, peer_id), is_recovery=True, verify_history=verify_history)
        _force_new_cluster(directory, identity, wall_ms)


def _force_new_cluster(directory: LockedDirectory, identity: DiskIdentity, wall_ms: int) -> None:
    for batch in admin_restore.force_new_cluster(directory, identity, secrets.token_hex(16), wall_ms):
        directory.submit(0, batch)


def verify_rollback_copy(config: ClusterConfig) -> float:
    """Check that this build can roll a lone peer back, and return the Unix time at which the copy was made.

    Raises:
        RestoreError: There is no copy, or another build has written it.
    """
    if not config.is_lone:
        raise RestoreError("only a lone peer keeps a copy for a rollback; see `quorate docs operations/upgrades`")
    (peer,) = config.peers
    copy = peer.data / rollback_copy.DIRECTORY_NAME
    if not (writer := rollback_copy.find_writer(copy)):
        raise RestoreError(f"{peer.data} has no copy from before an upgrade; restore a backup instead")
    if writer != BUILD:
        raise RestoreError(f"this is Quorate {BUILD}; run the command with Quorate {writer}, which wrote the copy")
    reader = cast(Disk, DirectoryReader(copy))  # The verification never writes.
    verify_data_dir(reader, _offline_settings(config, peer.id), is_recovery=True)
    return copy.stat().st_mtime


def roll_back(config: ClusterConfig) -> None:
    """Replace a lone peer's data with the copy from before its last upgrade. Raises the same errors as `recover`.

    The result is a new cluster, so that its fencing tokens are higher than those that were issued after the upgrade.
    """
    peer = config.peers[0]
    wall_ms = _plausible_wall_ms()
    with closing(LockedDirectory(peer.data)) as directory:
        verify_rollback_copy(config)
        with rollback_copy.put_back(peer.data):
            _force_new_cluster(directory, _require_identity(config, peer.id), wall_ms)


def _offline_settings(config: ClusterConfig, peer_id: str) -> PeerSettings:
    """Return the settings that identify a stopped peer and this build. They need no plugins."""
    return PeerSettings(me=peer_id, voters=(peer_id,), cluster=config.group_name(peer_id), build=BUILD, runtime=RUNTIME)


def _plausible_wall_ms() -> int:
    wall_ms = time.time_ns() // 1_000_000
    if not EARLIEST_PLAUSIBLE_MS <= wall_ms < LATEST_MS:
        raise RestoreError(
            f"this host's clock is set to {time.strftime('%Y-%m-%d', time.gmtime(wall_ms // 1000))}; correct it first, "
            "because the new cluster's fencing tokens are derived from the current time"
        )
    return wall_ms


def _require_identity(config: ClusterConfig, peer_id: str) -> DiskIdentity:
    identity = read_disk_identity(config, peer_id)
    if identity is None or not identity.bootstrap_id:
        fix = "run the recovery on a peer that still has its data from the old cluster"
        raise RestoreError(f"{config.peer(peer_id).data} contains no cluster data; {fix}")
    return identity


def restore(config: ClusterConfig, peer_id: str, file: Path, *, allow_incomplete: bool = False) -> BackupContents:
    """Verify a backup and restore it into a peer's data directory.

    The other peers then join with empty directories.

    Raises:
        InvalidBackupError: The backup is truncated or corrupt.
        RestoreError: The backup is incomplete or from another shard, the cluster still has a quorum, the data directory
            is not empty, or the clock is obviously wrong.
        DirectoryInUseError: The peer is running.
        OSError: A file cannot be read or written.
    """
    with file.open("rb") as stream:
        backup = verify_backup(stream, allow_incomplete=True)
    if backup.missing and not allow_incomplete:
        raise RestoreError(f"the backup lacks {backup.missing}; use another one, or add --allow-incomplete")
    _require_same_shard(config, peer_id, backup)
    _require_no_quorum(config, peer_id)
    data = config.peer(peer_id).data
    wall_ms = _plausible_wall_ms()
    with closing(LockedDirectory(data)) as directory:
        if names := sorted(path.name for path in data.iterdir() if path.is_file() and path.name != LOCK_NAME):
            raise RestoreError(f"{data} is not empty (found {names[0]}); move its files aside or use another peer")
        identity = DiskIdentity(
            cluster=config.group_name(peer_id),
            peer=peer_id,
            disk=secrets.token_hex(16),
            incarnation=wall_ms << 6,
            bootstrap_id="",
            disks={},
            role="",
            config_index=0,
            flushed=0,
            lineage=backup.header.lineage,
            writer=describe_writer(_offline_settings(config, peer_id)),
        )
        peer_ids = [peer.id for peer in config.group_of(peer_id)]
        state = _read_parts(file, bytes)
        nonce = secrets.token_hex(16)
        batches = admin_restore.restore_from_backup(backup.snapshot, state, identity, peer_ids, nonce, wall_ms)
        try:
            directory.submit(0, next(batches))  # From here on, a peer cannot take the directory for an empty one.
            _restore_blobs(data, file)
            _restore_history(data, file, backup)
            for batch in batches:
                directory.submit(0, batch)
        except (OSError, sqlite3.Error, HistoryError) as error:
            problem = f"the restore is incomplete ({error}); empty this directory before you repeat it"
            raise OSError(errno.EIO, problem, str(data)) from error
    return backup


def _require_no_quorum(config: ClusterConfig, peer_id: str) -> None:
    """Reject a restore that would supersede a working cluster, and with it all writes since the backup."""
    prober = reachability.Prober(config, peer_id)
    for peer in config.group_of(peer_id):
        with suppress(reachability.ProbeError):
            if peer.id != peer_id and prober.probe_http(peer).has_quorum:
                raise RestoreError(
                    f"peer {peer.id} is running in a cluster that has a quorum, and a restore would discard all of its "
                    f"writes since the backup. To repair only {peer_id}, start it with an empty data directory. To "
                    "return the whole cluster to the backup, stop all peers first"
                )


def _require_same_shard(config: ClusterConfig, peer_id: str, backup: BackupContents) -> None:
    """Reject the backup of another shard. The name of the cluster may differ, so that a backup can be tested."""
    record = backup.machine.shards.local
    default = config.default_shard or ""
    # An unsharded cluster can have become the default shard since the backup.
    saved = (default, default) if record is None else (record.name, record.default)
    if saved != (config.shard_of(peer_id), default):
        source = "an unsharded cluster" if record is None else f"shard {saved[0]!r} (default shard {saved[1]!r})"
        target = f"in shard {config.shard_of(peer_id)!r} (default shard {default!r})" if default else "in no shard"
        raise RestoreError(
            f"the backup is from {source}, but peer {peer_id!r} is {target}; restore it on a peer of "
            + ("the default shard" if record is None else "its own shard")
        )


def _restore_blobs(data: Path, file: Path) -> None:
    """Restore the blobs. A corrupt one is left out, which fails only the tasks that need it."""
    directory = blobs.BlobDirectory(data / blobs.DIRECTORY_NAME)
    directory.prepare()
    for part in _read_parts(file, BlobChunk):
        directory.receive(part.blob, part.offset, part.data)


def _restore_history(data: Path, file: Path, backup: BackupContents) -> None:
    last_end = backup.machine.end_seq
    with closing(HistoryWriter(open_for_writing(data / FILE_NAME))) as writer:
        for rows in filter(None, _read_parts(file, list)):
            writer.execute(HistoryBatch(rows, [], 0))
        writer.execute(HistoryBatch([], [(1, last_end)] if last_end else [], backup.snapshot.index))


def _read_parts(file: Path, kind: type[T]) -> Iterator[T]:
    with file.open("rb") as stream:
        yield from (part for part in backup_format.read(stream) if isinstance(part, kind))
