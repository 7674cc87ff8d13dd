"""Branches: how far each has been heard, and what became of it.

Law: one of which something is open is never forgotten; the others go with the history, or earlier when there are too
many.
"""

from quorate.consensus.fsm.records.conflicts import ReconciliationRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import PartitionEpisode, Refused

MAX_EPISODES = 1_000


def check_capacity(store: Store) -> Refused | None:
    """Whether there is room for another one. Those that are over make some."""
    if len(store.reconciliations.records) - len(store.conflict_index.closed_episodes) < MAX_EPISODES:
        return None
    return Refused("too_many_branches", f"{MAX_EPISODES:,} branches are being reconciled already")


def begin(store: Store, branch: PartitionEpisode) -> ReconciliationRecord:
    store.now.reconciled += 1
    record = ReconciliationRecord(branch, store.now.reconciled, store.now.stamp)
    store.reconciliations.put(record.key, record)
    store.conflict_index.add_episode(record)
    return record


def close_if_settled(store: Store, record: ReconciliationRecord) -> None:
    """All of it is told, and nothing of it open."""
    if record.uploaded_stamp and not record.open:
        store.reconciliations.touch(record.key)
        store.conflict_index.remove_episode(record)
        record.settled_stamp, record.until = store.now.stamp, store.now.elapsed + store.bounds.history_ms
        store.conflict_index.add_episode(record)


def add_open_conflict(store: Store, record: ReconciliationRecord) -> None:
    """Something of it is open, maybe anew: a peer that was killed before it heard that all was told may tell more."""
    record.open += 1
    if record.until:
        store.conflict_index.remove_episode(record)
        record.settled_stamp = record.until = 0
        store.conflict_index.add_episode(record)


def expire_one(store: Store) -> bool:
    """One unit of derived work: the branch that is the next to go."""
    due = next_expiry(store)
    if due is None or due > store.now.elapsed:
        return False
    record = store.reconciliations.records[store.conflict_index.closed_episodes.head[0][2]]
    store.conflict_index.remove_episode(record)
    store.reconciliations.drop(record.key)
    return True


def next_expiry(store: Store) -> int | None:
    """Elapsed ms; 0: there are too many."""
    if not store.conflict_index.closed_episodes.head:
        return None
    return 0 if len(store.reconciliations.records) > MAX_EPISODES else store.conflict_index.closed_episodes.head[0][0]
