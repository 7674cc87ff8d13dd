"""Divide the tasks that an attempt has staged into batches, if they are too many for one command.

Invariants:
- The result of the attempt commits with the last batch, so a task that has succeeded has created all of its tasks.
- A task that an earlier attempt has created with the same ID, handler and arguments is not created again.
- A task is never mistaken for a different one that an earlier attempt has created under its ID.
"""

import itertools
from collections.abc import Callable, Sequence

import msgspec

from quorate.consensus.protocol.commands import Done
from quorate.consensus.replica.batch import ENTRY_WORK
from quorate.consensus.replica.lookup import SubmissionLookup, redirect_dependencies
from quorate.scheduling.model import ulid
from quorate.scheduling.model.effects import ATOMIC_MAX_BYTES
from quorate.scheduling.model.task import NewTask, Succeeded, Task, TaskId

BATCH_BYTES = 1024 * 1024
"""A batch ends with the task at which it exceeds this size."""

_encode = msgspec.msgpack.Encoder().encode


class StagedBatches:
    """The progress of committing the tasks that one attempt has staged.

    Args:
        result: The outcome of the attempt.
        atomic_tasks: The largest number of tasks that commit in one command.
        id_key: The cluster's secret, from which the IDs of staged tasks derive.
    """

    def __init__(self, result: Succeeded, atomic_tasks: int, id_key: bytes) -> None:
        self.result = result
        self.committed = 0
        """How many of the staged tasks the cluster has accepted."""
        self._id_key = id_key
        self._batch_tasks = min(atomic_tasks, ENTRY_WORK)
        self._end = 0
        self._aliases: dict[TaskId, TaskId] = {}
        """The actual ID of each task that does not have the ID which the handler has seen."""
        self._is_atomic = len(result.staged) <= atomic_tasks and len(_encode(result.staged)) <= ATOMIC_MAX_BYTES

    @property
    def is_last(self) -> bool:
        """Whether the current batch commits with the result."""
        return self._end == len(self.result.staged)

    def prepare(self, find_earlier: Callable[[TaskId], Task | None] | None) -> list[NewTask]:
        """Return the first batch that is not committed. `find_earlier` looks up the tasks of earlier attempts."""
        staged = self.result.staged
        self._end = len(staged) if self._is_atomic else self._find_end(staged)
        batch = []
        for each in staged[self.committed : self._end]:
            task = redirect_dependencies(each, self._aliases) if each.after else each
            if (new := task if find_earlier is None else self._unless_created(task, find_earlier)) is not None:
                batch.append(new)
        return batch

    def _find_end(self, staged: Sequence[NewTask]) -> int:
        candidates = staged[self.committed : self.committed + self._batch_tasks]
        sizes = itertools.accumulate(len(_encode(task)) for task in candidates)
        count = next((count for count, size in enumerate(sizes, start=1) if size > BATCH_BYTES), len(candidates))
        return self.committed + count

    def _unless_created(self, task: NewTask, find_earlier: Callable[[TaskId], Task | None]) -> NewTask | None:
        """Return the task with an unused ID, or None if an earlier attempt has created it."""
        task_id = task.id
        while (earlier := find_earlier(task_id)) is not None and not _is_same_call(earlier, task):
            task_id = self._aliases[task.id] = ulid.derive(task_id, "other", self._id_key)
        return msgspec.structs.replace(task, id=task_id) if earlier is None else None

    def on_committed(self, lookup: SubmissionLookup, outcome: Done) -> None:
        """Advance to the next batch, whose tasks may depend on one that has turned out to be a duplicate."""
        actual = zip(lookup.new_tasks, map(TaskId, outcome.value), strict=True)
        duplicates = lookup.duplicates | {task.id: task_id for task, task_id in actual if task.id != task_id}
        for task in self.result.staged[self.committed : self._end] if duplicates else ():
            if (original := duplicates.get(self._aliases.get(task.id, task.id))) is not None:
                self._aliases[task.id] = original
        self.committed = self._end


def _is_same_call(earlier: Task, task: NewTask) -> bool:
    return (earlier.namespace, earlier.handler, earlier.args) == (task.namespace, task.handler, task.args)
