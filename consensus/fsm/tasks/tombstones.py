"""Expiry of the tombstones of ended tasks.

A tombstone keeps an ended task in the replicated state until every peer can find the task in its local history.

Invariant: a tombstone is deleted only when it has expired, no unfinished task depends on it, and all dependents have
been notified. Deleting it raises `lookup_floor`, which invalidates history lookups made before the task ended.
"""

from quorate.consensus.fsm.records.core import NotifyState, Tombstone
from quorate.consensus.fsm.store.store import Store
from quorate.scheduling.model.task import TaskId


def next_expiry(store: Store) -> int | None:
    """Return the cluster time (ms) at which the next tombstone expires, or None.

    Leftover expiry times of retried or purged tasks are skipped. A peer that was restored from a snapshot does not have
    them, and all peers must compute the same result.
    """
    while store.tombstone_expiry:
        until, task, end_seq = store.tombstone_expiry[0]
        tombstone = store.tombstones.records.get(task)
        if tombstone is not None and tombstone.end_seq == end_seq:
            return until
        store.tombstone_expiry.popleft()
    return None


def drop_if_unused(store: Store, task: TaskId) -> None:
    """Delete the task's tombstone if it has expired and is no longer needed."""
    tombstone = store.tombstones.records.get(task)
    if tombstone is not None and is_unused(store, tombstone):
        drop(store, tombstone)


def is_unused(store: Store, tombstone: Tombstone) -> bool:
    return (
        tombstone.notify_state is NotifyState.COMPLETE
        and tombstone.until_elapsed <= store.now.elapsed
        and tombstone.id not in store.dependents
    )


def drop(store: Store, tombstone: Tombstone) -> None:
    store.tombstones.drop(tombstone.id)
    store.detach_tombstone(tombstone)
    store.now.lookup_floor = max(store.now.lookup_floor, tombstone.index)
