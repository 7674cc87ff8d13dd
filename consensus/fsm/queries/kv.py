"""Queries for key-value entries and checkpoints. Callers must not modify the returned records."""

from quorate.consensus.fsm.records.kv import KvRecord, TaskCheckpoints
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
        keys = self._store.value_index.select(namespace, prefix, after, limit)
        return [self._store.values.records[namespace, key] for key in keys]

    def checkpoints(self, task: TaskId) -> TaskCheckpoints | None:
        return self._store.checkpoints.records.get(task)

    def resume_candidates(self, task: TaskId) -> tuple[SavedCheckpoint, ...]:
        """Return the checkpoints from which the task's next attempt may resume, newest first."""
        return checkpoint_retention.resume_candidates(self._store, task)
