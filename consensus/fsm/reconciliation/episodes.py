"""Upload progress and retention of the records of network partitions.

Each record covers one episode: a period that one peer spent without a quorum.

Invariant: an episode with open conflicts is never deleted. Closed episodes expire with history retention, or earlier if
there are too many.
"""

from quorate.consensus.fsm.records.conflicts import ReconciliationRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import PartitionEpisode, Rejection

MAX_EPISODES = 1_000


def check_capacity(store: Store) -> None:
    """Reject an upload if the results of too many network partitions are still being reconciled."""
    if len(store.reconciliation.episodes.records) - len(store.reconciliation.index.closed_episodes) >= MAX_EPISODES:
        raise Rejection("too_many_episodes", limit=MAX_EPISODES)


def begin(store: Store, episode: PartitionEpisode) -> ReconciliationRecord:
    """Create the record of a network partition, when its first results are uploaded."""
    store.now.reconciled += 1
    record = ReconciliationRecord(episode, store.now.reconciled, store.now.stamp)
    store.reconciliation.episodes.put(record)
    return record


def count_open_conflicts(store: Store, record: ReconciliationRecord, change: int) -> None:
    """Add `change` to an episode's number of open conflicts, and close or reopen its record accordingly.

    The record is closed while no conflict is open and the peer has uploaded all its results. Only then does it have a
    closing time (`settled_stamp`) and an expiry time (`until`). It can reopen, as a restarted peer may upload more.
    """
    with store.reconciliation.episodes.edit(record):
        record.open += change
        record.settled_stamp = 0
        record.until = 0
        if record.uploaded_stamp and not record.open:
            record.settled_stamp = store.now.stamp
            record.until = store.now.elapsed + store.bounds.history_ms


def next_expiry(store: Store, timer: tuple[int, ...]) -> int:
    """Return the cluster monotonic time (ms) at which a closed record is deleted, or 0 if there are too many."""
    return 0 if len(store.reconciliation.episodes.records) > MAX_EPISODES else timer[0]
