"""Stubs of ended tasks: how long they stay.

Law: a stub goes when its time has passed *and* nobody live depends on it *and* its dependants have been told. With it
goes the right of submissions that looked into history before it ended (`lookup_floor`).
"""

from quorate.consensus.fsm.records.core import NotifyState, Tombstone
from quorate.consensus.fsm.store.store import Store
from quorate.scheduling.model.task import TaskId


def next_expiry(store: Store) -> int | None:
    """Elapsed ms at which the next stub may go. Passes over what is live again or forgotten: a restored state has no
    such places in its line."""
    while store.tombstone_expiry:
        until, task, end_seq = store.tombstone_expiry[0]
        stub = store.tombstones.records.get(task)
        if stub is not None and stub.end_seq == end_seq:
            return until
        store.tombstone_expiry.popleft()
    return None


def drop_if_unused(store: Store, task: TaskId) -> None:
    """Drop the stub of `task`, if there is one and nothing keeps it."""
    stub = store.tombstones.records.get(task)
    if stub is not None and is_unused(store, stub):
        drop(store, stub)


def is_unused(store: Store, stub: Tombstone) -> bool:
    return (
        stub.notify_state is NotifyState.COMPLETE
        and stub.until_elapsed <= store.now.elapsed
        and stub.id not in store.dependants
    )


def drop(store: Store, stub: Tombstone) -> None:
    store.tombstones.drop(stub.id)
    store.detach_tombstone(stub)
    store.now.lookup_floor = max(store.now.lookup_floor, stub.index)
