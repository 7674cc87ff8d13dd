"""A peer's data folder as the beginning of a new cluster: after the loss of a majority, or from a copy.

Law: nothing is changed before everything was looked at. What it begins is told apart from every cluster there was
(`consensus/admin/restore.py`).
"""

import secrets
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec

from quorate.consensus.admin import restore as admin_restore
from quorate.consensus.admin.backup import BackupContents, verify_backup
from quorate.consensus.raft.core.identity import DiskIdentity, read_identity
from quorate.consensus.storage import backup_format
from quorate.node.config import ClusterConfig
from quorate.node.disk.offline import open_offline
from quorate.node.history.database import FILE_NAME, open_for_writing
from quorate.node.history.writer import HistoryBatch, HistoryWriter
from quorate.scheduling.model.task import Task


class RestoreError(Exception):
    """Nothing was changed. Says why."""


class LastLogEntry(msgspec.Struct, frozen=True):
    """What a folder holds. The greater (term, index), the less is lost."""

    term: int
    index: int


def read_last_entry(config: ClusterConfig, peer_id: str) -> LastLogEntry:
    """Raises NotPossible, FolderInUseError, and what reading a folder raises."""
    with open_offline(config.peer(peer_id).data) as folder:
        return LastLogEntry(
            *admin_restore.last_entry(folder, _require_identity(folder.names(), folder, config, peer_id))
        )


def recover(config: ClusterConfig, peer_id: str) -> None:
    """This peer goes on alone. Raises as `look_at`."""
    with open_offline(config.peer(peer_id).data) as folder:
        identity = _require_identity(folder.names(), folder, config, peer_id)
        for batch in admin_restore.force_new_cluster(folder, identity, secrets.token_hex(16)):
            folder.execute(batch)


def _require_identity(names: list[str], folder: object, config: ClusterConfig, peer_id: str) -> DiskIdentity:
    identity = read_identity(folder, config.cluster, peer_id) if names else None  # type: ignore[arg-type]  # a disk at rest
    if identity is None or not identity.founding:
        raise RestoreError(f"{config.peer(peer_id).data} holds nothing of a cluster; recover a peer that was in it")
    return identity


def restore(config: ClusterConfig, peer_id: str, file: Path) -> BackupContents:
    """The peer begins a new cluster with a copy; the others join with empty folders. Raises BadCopy, NotPossible,
    FolderInUseError, OSError.
    """
    with file.open("rb") as opened:
        found = verify_backup(opened)
    data = config.peer(peer_id).data
    with open_offline(data) as folder:
        if names := folder.names():
            raise RestoreError(f"{data} is not empty ({names[0]} is there): move it away, or restore another peer")
        identity = DiskIdentity(
            cluster=config.cluster,
            peer=peer_id,
            disk=secrets.token_hex(16),
            incarnation=time.time_ns() // 1_000_000 << 6,
            founding="",
            disks={},
            role="",
            config_index=0,
            flushed=0,
        )
        _restore_history(data, file, found)
        listed = [peer.id for peer in config.peers]
        with file.open("rb") as opened:
            state = (part.data for part in backup_format.read(opened) if isinstance(part, backup_format.BackupState))
            for batch in admin_restore.restore_from_backup(
                found.snapshot, state, identity, listed, secrets.token_hex(16)
            ):
                folder.execute(batch)
    return found


def _restore_history(data: Path, file: Path, found: BackupContents) -> None:
    """Of what had ended by the moment of the copy; what ended later is live in it."""
    last = found.machine.end_seq
    writing = HistoryWriter(open_for_writing(data / FILE_NAME))
    try:
        for rows in _read_history_pages(file):
            known = [row for row in rows if row.end_seq <= last]
            if known:
                writing.execute(HistoryBatch(known, [], 0))
        writing.execute(HistoryBatch([], [(1, last)] if last else [], found.snapshot.index))
    finally:
        writing.close()


def _read_history_pages(file: Path) -> Iterator[list[Task]]:
    with file.open("rb") as opened:
        yield from (part.rows for part in backup_format.read(opened) if isinstance(part, backup_format.BackupRows))
