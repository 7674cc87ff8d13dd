"""Deliberate bugs in backups, and in the copy of the history that a new peer fetches."""

from collections.abc import Iterator, Sequence
from itertools import takewhile
from typing import Any

from msgspec.structs import replace

from quorate.consensus.admin import backup
from quorate.consensus.admin.backup import BackupService, BackupStream
from quorate.consensus.protocol.messages import HistoryReply
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.compaction import Compaction
from quorate.consensus.replica.blobs import BlobStore
from quorate.consensus.replica.history import HistoryBackfill
from quorate.scheduling.model.history import HistoryRow
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher, override_instance_attribute


def _skip_verification_of_rows(patch: Patcher) -> None:
    """The checker must find a missing row by itself, even if the verification misses it."""
    patch.setattr(backup._RowAudit, "describe_missing", always(""))


def end_backup_at_empty_page(patch: Patcher) -> None:
    """Take a page whose rows all await their deletion for the end of the history."""
    read_pages = BackupStream._history

    def mutated(self: BackupStream) -> Iterator[Sequence[HistoryRow]]:
        return takewhile(bool, read_pages(self))

    patch.setattr(BackupStream, "_history", mutated)
    _skip_verification_of_rows(patch)


def back_up_live_history(patch: Patcher) -> None:
    """Read the history as it is during the download, without the rows that were retried, replaced or purged since."""
    read_pages = BackupStream._history

    def mutated(self: BackupStream) -> Iterator[Sequence[HistoryRow]]:
        self._capture.history = self._replica.ports.history.open_view()
        yield from read_pages(self)

    patch.setattr(BackupStream, "_history", mutated)
    _skip_verification_of_rows(patch)


def end_backfill_at_empty_page(patch: Patcher) -> None:
    """Let a peer that copies the history take a page whose rows all await their deletion for the end."""
    on_reply = HistoryBackfill.on_reply

    def mutated(self: HistoryBackfill, peer: PeerId, message: HistoryReply) -> None:
        is_empty = message.upto_end and not message.rows
        on_reply(self, peer, replace(message, upto_end=self._target) if is_empty else message)

    patch.setattr(HistoryBackfill, "on_reply", mutated)


def delete_blobs_during_backup(patch: Patcher) -> None:
    """Delete the file of a blob that a purge has released, although a backup has yet to read it."""
    override_instance_attribute(patch, BlobStore, "backups", property(always(0), always(None)))


def back_up_no_blobs(patch: Patcher) -> None:
    """Leave the large values out of a backup."""
    patch.setattr(BackupStream, "_blob_chunks", always(()))


def delete_snapshot_during_backup(patch: Patcher) -> None:
    """Delete a snapshot while a backup is reading it."""
    patch.setattr(Compaction, "hold", always(always(None)))


def back_up_outdated_snapshot(patch: Patcher) -> None:
    """Use the latest existing snapshot as the backup, even if it is older than the backup request."""
    advance = BackupService._advance

    def use_any_snapshot(service: BackupService, request: Any, now: float) -> object:
        service.capture_pending()
        request.capture.index = service._replica.raft.compaction.newest[0] or request.capture.index
        return advance(service, request, now)

    patch.setattr(BackupService, "_advance", use_any_snapshot)
