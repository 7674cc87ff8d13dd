"""Queries for past network partitions and their result conflicts. Callers must not modify the returned records."""

from collections.abc import Iterator

from quorate.consensus.fsm.records.conflicts import ConflictRecord, EpisodeKey, ReconciliationRecord
from quorate.consensus.fsm.store.store import Store


class ReconciliationQueries:
    def __init__(self, store: Store) -> None:
        self._store = store

    def episode(self, key: EpisodeKey) -> ReconciliationRecord | None:
        return self._store.reconciliations.records.get(key)

    def latest_partition_ms(self, peer: str) -> int:
        """Return the start time of the latest network partition that a peer has reported, or 0 if there is none."""
        return max(
            (started_ms for owner, started_ms in self._store.reconciliations.records if owner == peer), default=0
        )

    def conflict(self, number: int) -> ConflictRecord | None:
        return self._store.conflicts.records.get(number)

    def episode_by_number(self, number: int) -> ReconciliationRecord | None:
        found = next(iter(self._store.conflict_index.episodes.irange((number, ("", 0)), None, (True, False))), None)
        return self._store.reconciliations.records[found[1]] if found is not None and found[0] == number else None

    def episodes(self, below: int | None = None) -> list[ReconciliationRecord]:
        """Return the records of past network partitions, newest first.

        For pagination, `below` restricts the list to records with a lower sequence number.
        """
        end = None if below is None else (below, ("", 0))
        found = self._store.conflict_index.episodes.irange(None, end, (True, False), reverse=True)
        return [self._store.reconciliations.records[key] for _, key in found]

    def conflicts(self, below: int | None = None) -> list[ConflictRecord]:
        """Return the result conflicts that network partitions caused, newest first.

        For pagination, `below` restricts the list to conflicts with a lower sequence number.
        """
        found = self._store.conflict_index.numbers.irange(None, below, (True, False), reverse=True)
        return [self._store.conflicts.records[number] for number in found]

    def open_conflicts(self) -> Iterator[ConflictRecord]:
        """Iterate over the unresolved conflicts, oldest first."""
        records = self._store.conflicts.records
        return (records[number] for number in self._store.conflict_index.open.irange(None, None))

    @property
    def open_count(self) -> int:
        """Number of unresolved conflicts."""
        return len(self._store.conflict_index.open)
