"""Upload progress and retention of the records of network partitions.

Each record covers one episode: a period that one peer spent without a quorum.

Invariant: an episode with open conflicts is never deleted. Closed episodes expire with history retention, or earlier if
there are too many.
"""

from quorate.consensus.fsm.records.conflicts import ReconciliationRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import PartitionEpisode, Refused, reject

MAX_EPISODES = 1_000


def check_capacity(store: Store) -> Refused | None:
    """Return a rejection if the results of too many network partitions are still being reconciled."""
    if len(store.reconciliations.records) - len(store.conflict_index.closed_episodes) < MAX_EPISODES:
        return None
    return reject("too_many_episodes", limit=MAX_EPISODES)


def begin(store: Store, episode: PartitionEpisode) -> ReconciliationRecord:
    store.now.reconciled += 1
    record = ReconciliationRecord(episode, store.now.reconciled, store.now.stamp)
    store.reconciliations.put(record.key, record)
    store.conflict_index.add_episode(record)
    return record


def close_if_settled(store: Store, record: ReconciliationRecord) -> None:
    """Close the record of a network partition if all its results are uploaded and it has no open conflicts."""
    if record.uploaded_stamp and not record.open:
        store.reconciliations.touch(record.key)
        store.conflict_index.remove_episode(record)
        record.settled_stamp, record.until = store.now.stamp, store.now.elapsed + store.bounds.history_ms
        store.conflict_index.add_episode(record)


def add_open_conflict(store: Store, record: ReconciliationRecord) -> None:
    """Count a new open conflict in the record of a network partition.

    This reopens the record if it was closed, which can happen when a restarted peer uploads more results.
    """
    record.open += 1
    if record.until:
        store.conflict_index.remove_episode(record)
        record.settled_stamp = record.until = 0
        store.conflict_index.add_episode(record)


def expire_one(store: Store) -> bool:
    """Delete the next expired record of a network partition. Return False if none is due."""
    due = next_expiry(store)
    if due is None or due > store.now.elapsed:
        return False
    record = store.reconciliations.records[store.conflict_index.closed_episodes.head[0][2]]
    store.conflict_index.remove_episode(record)
    store.reconciliations.drop(record.key)
    return True


def next_expiry(store: Store) -> int | None:
    """Return the cluster monotonic time (ms) at which the next record of a network partition expires, or None.

    Return 0, meaning now, if there are too many records.
    """
    if not store.conflict_index.closed_episodes.head:
        return None
    return 0 if len(store.reconciliations.records) > MAX_EPISODES else store.conflict_index.closed_episodes.head[0][0]
