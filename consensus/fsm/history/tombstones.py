"""Expiry of tombstones, the records of recently ended tasks.

A tombstone keeps an ended task in the replicated state for commands whose history lookup preceded the task's end.

Invariant: a tombstone is deleted only when it has expired, no unfinished or staged task needs it, and all dependents
have been notified. A peer that searched its history before the task ended would then miss the task entirely, so the
deletion raises `lookup_floor`, and commands based on such a search are rejected.
"""

from collections.abc import Callable
from typing import Any

from quorate.consensus.fsm.history.archive import RECENT_MS
from quorate.consensus.fsm.records.core import NotifyState, Tombstone
from quorate.consensus.fsm.store.store import Store
from quorate.scheduling.model.task import TaskId

TOMBSTONE_MS = RECENT_MS
MIN_TOMBSTONE_MS = 2_000
"""How long an ended task stays in the replicated state while the tombstones exceed `Limits.tombstone_bytes`."""
IDLE_DELAY_MS = 300_000
"""How long an expired tombstone waits for another log entry before the leader appends one only to delete it."""


def _lifetime_reduction_ms(store: Store) -> int:
    """Return how much earlier than usual the recent rows expire, because they exceed their size limit."""
    return TOMBSTONE_MS - MIN_TOMBSTONE_MS if store.history.recent_bytes > store.bounds.tombstone_bytes else 0


def expire(store: Store, _item: object) -> bool:
    """Let the oldest tombstone expire, and return whether it was deleted.

    A tombstone that another task still needs only leaves the expiry queue. `drop_if_unused` deletes it later.

    Housekeeping performs a limited number of steps per log entry, and counts this call only if it returns True. A peer
    that restores a snapshot queues the needed tombstones again, and so makes calls that the other peers do not. If
    those counted, it would reach the limit sooner, and its state would diverge.
    """
    tombstone = store.history.pop_oldest_tombstone()
    if tombstone.until_elapsed > store.now.elapsed:
        # The tombstones exceed their size limit, so this one expires early. Record that, because a peer that restores a
        # snapshot rebuilds the queue from the records.
        store.history.tombstones.touch(tombstone.id)
        tombstone.until_elapsed = store.now.elapsed
    if not is_unused(store, tombstone):
        return False
    drop(store, tombstone)
    return True


def next_expiry(store: Store, _item: object) -> int | None:
    """Return the cluster monotonic time at which the next tombstone expires, or None if there is none."""
    until = store.history.find_next_tombstone_expiry()
    return None if until is None else max(0, until - _lifetime_reduction_ms(store))


def next_removal(store: Store, timer: tuple[int, object]) -> int:
    """Return when a recent record or the copy of an archive expires. These follow the rules of tombstones."""
    return max(0, timer[0] - _lifetime_reduction_ms(store))


def when_idle(next_due: Callable[[Store, Any], int | None], store: Store, item: object) -> int | None:
    """Return the cluster monotonic time (ms) at which an idle leader appends an entry for an expiry of this module.

    `next_due` returns the time at which the item expires. Any log entry after that time removes it, so an entry of its
    own is needed only in an idle cluster, and is delayed by up to `IDLE_DELAY_MS`.

    The delay keeps a cluster from writing to disk after every burst of tasks. It does not apply while the tombstones
    exceed their size limit. It is shortened if the history's retention period is shorter, because a task remains
    visible for as long as it has a tombstone.
    """
    due = next_due(store, item)
    if due is None or _lifetime_reduction_ms(store):  # The reduction is 0 unless the size limit is exceeded.
        return due
    return due + min(IDLE_DELAY_MS, max(0, store.bounds.history_ms - TOMBSTONE_MS))


def drop_if_unused(store: Store, task: TaskId) -> None:
    """Delete an ended task's record (tombstone) if it has expired and no dependent task needs it."""
    tombstone = store.history.tombstones.records.get(task)
    if tombstone is not None and is_unused(store, tombstone):
        drop(store, tombstone)


def is_unused(store: Store, tombstone: Tombstone) -> bool:
    """Return whether a tombstone has expired, and no dependent or staged task needs it."""
    if tombstone.notify_state is NotifyState.PENDING or tombstone.id in store.graph.dependents:
        return False
    # Housekeeping creates staged tasks, and cannot search the history for their dependencies and keys.
    staging = store.staging.index
    if tombstone.id in staging.needed or staging.has_key(tombstone.namespace, tombstone.key):
        return False
    return tombstone.until_elapsed <= store.now.elapsed


def drop(store: Store, tombstone: Tombstone) -> None:
    """Delete a tombstone, and reject from now on the commands whose history lookup preceded the task's end."""
    store.history.tombstones.drop(tombstone.id)
    store.now.lookup_floor = max(store.now.lookup_floor, tombstone.index)
