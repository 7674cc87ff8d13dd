"""Deliberate bugs in the storage of large values."""

from collections.abc import Callable, Collection, Sequence

from quorate.consensus.replica.blobs import BlobStore
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def register_unflushed_blob(patch: Patcher) -> None:
    """Count the accepting peer as a holder of a blob that it has written but not flushed."""

    def adopt(store: BlobStore, blobs: Sequence[str], then: Callable[[Collection[str]], object]) -> None:
        store.local.update(blobs)
        then(blobs)

    patch.setattr(BlobStore, "_adopt", adopt)


def promote_peer_without_blobs(patch: Patcher) -> None:
    """Make a replaced peer a voter as soon as it has the log."""
    patch.setattr(BlobStore, "allows_voters", always(True))


def keep_unregistered_blob_files(patch: Patcher) -> None:
    """Delete a blob from the registry, but not from the disk."""
    patch.setattr(BlobStore, "_remove_later", lambda _self, _blob, **_options: None)
