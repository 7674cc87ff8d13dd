"""Queries for key-value entries and checkpoints. Callers must not modify the returned records."""

from functools import partial
from itertools import islice, takewhile

from quorate.consensus.fsm.lifecycle import checkpoint_retention
from quorate.consensus.fsm.records.kv import KvRecord
from quorate.consensus.fsm.records.sorted_index import SortedIndex
from quorate.consensus.fsm.store.store import Store


class KvQueries:
    def __init__(self, store: Store) -> None:
        self._store = store
        self.checkpoints = store.checkpoints.records.get
        self.resume_candidates = partial(checkpoint_retention.resume_candidates, store)

    def value(self, namespace: str, key: str) -> KvRecord | None:
        return self._store.values.records.get((namespace, key))

    def values(self, namespace: str, prefix: str, after: str, limit: int) -> list[KvRecord]:
        """Return up to `limit` entries whose keys start with `prefix` and sort after `after`, in key order."""
        keys = self._store.values.keys.get(namespace, SortedIndex()).irange(max(prefix, after + "\0"), None)
        found = islice(takewhile(lambda key: key.startswith(prefix), keys), limit)
        return [self._store.values.records[namespace, key] for key in found]
