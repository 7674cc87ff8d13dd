"""Deliberate bugs in the storage of large values."""

from collections.abc import Callable, Collection, Sequence

from quorate.consensus.fsm.history import purge, retention
from quorate.consensus.fsm.resources import blobs as registry
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.replica.blob_scrubber import BlobScrubber
from quorate.consensus.replica.blobs import BlobStore
from quorate.scheduling.model.footprint import Footprint
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def register_unflushed_blob(patch: Patcher) -> None:
    """Count the accepting peer as a holder of a blob that it has written but not flushed."""

    def adopt(store: BlobStore, blobs: Sequence[str], then: Callable[[Collection[str]], object]) -> None:
        store.local.update(blobs)
        then(blobs)

    patch.setattr(BlobStore, "_adopt", adopt)


def propose_with_one_blob_copy(patch: Patcher) -> None:
    """Propose a command as soon as its blobs are registered, before other voters have flushed them."""
    patch.setattr(BlobStore, "_is_durable", lambda self, blob: blob in self._replica.machine.blobs.records)
    patch.setattr(registry, "majority_of", always(1))


def delete_blobs_of_finished_tasks(patch: Patcher) -> None:
    """Delete the blobs of a finished task, although the task is still in the history."""
    patch.setattr(retention, "retain_blobs", always(None))


def promote_peer_without_blobs(patch: Patcher) -> None:
    """Make a replaced peer a voter as soon as it has the log."""
    patch.setattr(BlobStore, "allows_voters", always(True))


def keep_unregistered_blob_files(patch: Patcher) -> None:
    """Delete a blob from the registry, but not from the disk."""
    patch.setattr(BlobStore, "_remove_later", lambda _self, _blob, **_options: None)


def keep_blobs_of_purged_tasks(patch: Patcher) -> None:
    """Keep the references of a purged task until its retention period ends."""

    def delete_rows_only(store: Store, footprint: Footprint) -> None:
        references = store.history.blob_rows.records.get(footprint.last_seq)
        retention.delete_rows(store, footprint)
        if references is not None:
            store.history.blob_rows.put(references)

    patch.setattr(purge, "delete_rows", delete_rows_only)


def verify_blobs_only_when_read(patch: Patcher) -> None:
    """Never start the background check, so that a damaged copy stays until something reads it."""
    patch.setattr(BlobScrubber, "start", always(None))
