"""The index of the idempotency keys of tasks.

Invariant: a lookup is exact. A match by hash is checked against the task's record, and a key whose hash is already
taken stays in the dict. The result therefore does not depend on the process's hash seed or on which tasks are packed.
"""

from collections.abc import Mapping

from quorate.consensus.fsm.records.id_index import IdIndex
from quorate.scheduling.model.task import Task, TaskId

Key = tuple[str, str]
"""A namespace and an idempotency key."""


class KeyIndex:
    """Finds the unfinished or recently ended task that has an idempotency key.

    For a packed task, the index stores only the hash of the key, which takes 20 bytes instead of 200.
    """

    __slots__ = ("_by_hash", "_by_key", "_tasks")

    def __init__(self, tasks: Mapping[TaskId, Task]) -> None:
        self._tasks = tasks
        self._by_key: dict[Key, TaskId] = {}
        self._by_hash = IdIndex()

    def get(self, key: Key) -> TaskId | None:
        task = self._by_key.get(key)
        if task is not None or not self._by_hash.size:
            return task
        task = self._by_hash.get(hash(key))
        return task if task is not None and self._has_key(task, key) else None

    def __contains__(self, key: Key) -> bool:
        return self.get(key) is not None

    def __len__(self) -> int:
        return len(self._by_key) + self._by_hash.size

    def __setitem__(self, key: Key, task: TaskId) -> None:
        """Add the key of a task. No other task may have it."""
        self._by_key[key] = task

    def __delitem__(self, key: Key) -> None:
        """Remove the key of an ended task."""
        del self._by_key[key]

    def pack(self, task: Task) -> None:
        """Replace the key of an unfinished task with its hash."""
        key = (task.namespace, task.key)
        if self._by_key.get(key) == task.id and self._by_hash.add(hash(key), task.id):
            del self._by_key[key]

    def discard_hash(self, task: Task) -> None:
        """Remove the hash of an ended task's key, if it was packed. The task's tombstone adds the full key again."""
        key = (task.namespace, task.key)
        if self._by_key.get(key) != task.id:
            self._by_hash.discard(hash(key), task.id)

    def _has_key(self, task: TaskId, key: Key) -> bool:
        record = self._tasks[task]
        return (record.namespace, record.key) == key
