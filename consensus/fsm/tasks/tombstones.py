"""Expiry of tombstones, the records of recently ended tasks.

A tombstone keeps an ended task in the replicated state until every peer can find the task in its local history.

Invariant: a tombstone is deleted only when it has expired, no unfinished task depends on it, and all dependents have
been notified. A peer that searched its history before the task ended would then miss the task entirely, so the deletion
raises `lookup_floor`, and commands based on such a search are rejected.
"""

from quorate.consensus.fsm.records.core import NotifyState, Tombstone
from quorate.consensus.fsm.store.store import Store
from quorate.scheduling.model.task import TaskId


def next_expiry(store: Store) -> int | None:
    """Return the cluster monotonic time (ms) at which the next tombstone (record of an ended task) expires.

    Return None if there is none. The expiry queue can still list tasks that have since been retried or purged. These
    are skipped, because a peer that was restored from a snapshot does not list them, and all peers must agree on the
    time.
    """
    while store.tombstone_expiry:
        until, task, end_seq = store.tombstone_expiry[0]
        tombstone = store.tombstones.records.get(task)
        if tombstone is not None and tombstone.end_seq == end_seq:
            return until
        store.tombstone_expiry.popleft()
    return None


def drop_if_unused(store: Store, task: TaskId) -> None:
    """Delete an ended task's record (tombstone) if it has expired and no dependent task needs it."""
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
