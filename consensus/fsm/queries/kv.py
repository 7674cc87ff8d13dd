"""Queries for key-value entries and checkpoints. Callers must not modify the returned records."""

from quorate.consensus.fsm.records.checkpoints import TaskCheckpoints
from quorate.consensus.fsm.records.kv import KvRecord
from quorate.consensus.fsm.resources import kv
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import checkpoint_retention
from quorate.scheduling.model.effects import SavedCheckpoint
from quorate.scheduling.model.task import TaskId


class KvQueries:
    def __init__(self, store: Store) -> None:
        self._store = store

    def value(self, namespace: str, key: str) -> KvRecord | None:
        return self._store.values.records.get((namespace, key))

    def values(self, namespace: str, prefix: str, after: str, limit: int) -> list[KvRecord]:
        """Return up to `limit` entries whose keys start with `prefix` and sort after `after`, in key order."""
        return kv.select(self._store, namespace, prefix, after, limit)

    @property
    def value_count(self) -> int:
        return len(self._store.values.records)

    @property
    def value_bytes(self) -> int:
        return self._store.value_index.size

    def checkpoints(self, task: TaskId) -> TaskCheckpoints | None:
        return self._store.checkpoints.records.get(task)

    @property
    def checkpoint_bytes(self) -> int:
        return self._store.checkpoint_index.size

    def resume_candidates(self, task: TaskId) -> tuple[SavedCheckpoint, ...]:
        """Return the checkpoints from which the task's next attempt may resume, newest first."""
        return checkpoint_retention.resume_candidates(self._store, task)
