"""Upload progress and retention of partition episodes. An episode is one peer's period without quorum.

Invariant: an episode with open conflicts is never deleted. Closed episodes expire with history retention, or earlier if
there are too many.
"""

from quorate.consensus.fsm.records.conflicts import ReconciliationRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import PartitionEpisode, Refused, reject

MAX_EPISODES = 1_000


def check_capacity(store: Store) -> Refused | None:
    """Return a rejection if too many episodes are still being reconciled."""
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
    """Close an episode if its upload is complete and it has no open conflicts."""
    if record.uploaded_stamp and not record.open:
        store.reconciliations.touch(record.key)
        store.conflict_index.remove_episode(record)
        record.settled_stamp, record.until = store.now.stamp, store.now.elapsed + store.bounds.history_ms
        store.conflict_index.add_episode(record)


def add_open_conflict(store: Store, record: ReconciliationRecord) -> None:
    """Count an open conflict. This may reopen the episode, since a restarted peer can upload more results."""
    record.open += 1
    if record.until:
        store.conflict_index.remove_episode(record)
        record.settled_stamp = record.until = 0
        store.conflict_index.add_episode(record)


def expire_one(store: Store) -> bool:
    """Delete the next expired episode. Return False if none is due."""
    due = next_expiry(store)
    if due is None or due > store.now.elapsed:
        return False
    record = store.reconciliations.records[store.conflict_index.closed_episodes.head[0][2]]
    store.conflict_index.remove_episode(record)
    store.reconciliations.drop(record.key)
    return True


def next_expiry(store: Store) -> int | None:
    """Return the cluster time (ms) at which the next episode expires, 0 if there are too many, or None."""
    if not store.conflict_index.closed_episodes.head:
        return None
    return 0 if len(store.reconciliations.records) > MAX_EPISODES else store.conflict_index.closed_episodes.head[0][0]
