"""The records of tasks that an attempt has staged in batches, and their in-memory index. See `tasks/staging.py`."""

from typing import Literal

import msgspec

from quorate.consensus.fsm.records.keys import name_submission
from quorate.consensus.fsm.records.resources import ThrottleKey
from quorate.consensus.fsm.records.sorted_index import Counts, LargeGroups, SortedIndex
from quorate.scheduling.model.task import Lineage, NewTask
from quorate.scheduling.model.types import Count, FencingToken, TaskId

StagingState = Literal["open", "committed", "discarded"]


class StagingRecord(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """An attempt that has staged tasks in batches. The record lasts until none of them is left."""

    parent: TaskId
    fence: FencingToken
    lineage: Lineage
    state: StagingState = "open"
    next_position: Count = 0


class StagedTask(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """A task that does not exist yet, and that is created only if the attempt of its parent commits."""

    parent: TaskId
    position: Count
    task: NewTask
    original: TaskId | None = None
    """The task of which it has turned out to be a duplicate. The record then remains only for its dependents."""

    @property
    def needed(self) -> tuple[TaskId, ...]:
        """The tasks that must stay in the replicated state for as long as this record."""
        return self.task.after if self.original is None else (*self.task.after, self.original)


class StagingIndex:
    """Finds the staged tasks of each parent, and counts what they reserve before they are created."""

    def __init__(self) -> None:
        self.due: SortedIndex[tuple[int, TaskId]] = SortedIndex()
        """(fencing token, parent) of the ended attempts whose staged tasks housekeeping must create or discard."""
        self.by_parent: LargeGroups[TaskId, tuple[int, TaskId]] = LargeGroups()
        """(position, ID) of each parent's staged tasks."""
        self.needed: Counts[TaskId] = Counts()
        """The number of staged tasks that keep each task in the replicated state. See `StagedTask.needed`."""
        self.keys: dict[str, Counts[tuple[TaskId, bytes]]] = {}
        """(parent, request hash) of the staged tasks with each idempotency key, to detect its reuse by another request.

        The dictionary key is `name_submission(namespace, idempotency key)`.
        """
        self.namespaces: Counts[str] = Counts()
        """The number of staged tasks in each namespace, which already count towards its quota."""
        self.throttles: Counts[ThrottleKey] = Counts()
        """The number of staged tasks with each throttle. These throttles already count towards `THROTTLES_MAX`."""

    def adjust_attempt(self, record: StagingRecord, change: int) -> None:
        """Add an ended attempt to `due` if `change` is 1, or remove it if `change` is -1."""
        if record.state != "open":  # Staged tasks are created or discarded only after their attempt has ended.
            self.due.adjust((record.fence, record.parent), change)

    def adjust_task(self, staged: StagedTask, change: int) -> None:
        """Add a staged task to the index if `change` is 1, or remove it if `change` is -1."""
        task = staged.task
        self.by_parent.adjust(staged.parent, (staged.position, task.id), change)
        self.namespaces.adjust(task.namespace, change)
        for needed in staged.needed:
            self.needed.adjust(needed, change)
        if task.options is not None and task.options.throttle is not None:
            self.throttles.adjust((task.namespace, task.options.throttle.key), change)
        if task.key:
            name = name_submission(task.namespace, task.key)
            self.keys.setdefault(name, Counts()).adjust((staged.parent, task.digest), change)
            if not self.keys[name]:
                del self.keys[name]

    def has_key(self, namespace: str, key: str) -> bool:
        """Return whether a staged task has an idempotency key. Building the name is skipped if none has any."""
        return bool(self.keys and key) and name_submission(namespace, key) in self.keys
