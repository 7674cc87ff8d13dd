"""Divide the tasks that an attempt has staged into batches, if they are too many for one command.

Invariant: the result of the attempt is proposed only after the cluster has stored every batch. The state machine
creates their tasks only if that result commits (`fsm/tasks/staging.py`).
"""

import itertools
from collections import Counter

import msgspec

from quorate.consensus.replica.batch import ENTRY_WORK
from quorate.consensus.replica.lookup import SubmissionLookup, redirect_dependencies
from quorate.scheduling.model.effects import ATOMIC_MAX_BYTES
from quorate.scheduling.model.task import NewTask, Succeeded, TaskId

BATCH_BYTES = 1024 * 1024
"""A batch ends with the task at which it exceeds this size."""

_encode = msgspec.msgpack.Encoder().encode


class StagedBatches:
    """The progress of sending the tasks that one attempt has staged.

    Args:
        result: The outcome of the attempt.
        atomic_tasks: The largest number of tasks that are sent in one command with the result.
    """

    def __init__(self, result: Succeeded, atomic_tasks: int) -> None:
        self.result = result
        self.namespaces: dict[TaskId, str] = {}
        """The namespace of each task that the cluster has stored."""
        self._originals: dict[TaskId, TaskId] = {}
        """The existing task for each one whose idempotency key was found in the history."""
        self._batch_tasks = min(atomic_tasks, ENTRY_WORK)
        self._start = self._end = 0
        fits = len(result.staged) <= atomic_tasks and len(_encode(result.staged)) <= ATOMIC_MAX_BYTES
        # Only the result itself can carry a signal with start, because it needs room in a journal.
        self._in_batches = [] if fits else [task for task in result.staged if task.signal is None]
        self._with_result = [task for task in result.staged if fits or task.signal is not None]

    @property
    def is_stored(self) -> bool:
        """Whether the cluster has stored all batches, so that the result is next."""
        return self._start == len(self._in_batches)

    def prepare(self) -> list[NewTask]:
        """Return the first batch that is not stored, or else the tasks to send with the result."""
        if self.is_stored:
            return self._with_result
        candidates = self._in_batches[self._start : self._start + self._batch_tasks]
        sizes = itertools.accumulate(len(_encode(task)) for task in candidates)
        count = next((count for count, size in enumerate(sizes, start=1) if size > BATCH_BYTES), len(candidates))
        self._end = self._start + count
        return [redirect_dependencies(task, self._originals) for task in candidates[:count]]

    def count_by_namespace(self, lookup: SubmissionLookup) -> Counter[str]:
        """Count the tasks that the cluster has stored, together with those of the next batch."""
        return Counter([*self.namespaces.values(), *[task.namespace for task in lookup.new_tasks]])

    def on_stored(self, lookup: SubmissionLookup) -> None:
        """Advance to the next batch, whose tasks may depend on those of this one."""
        self.namespaces.update((task.id, task.namespace) for task in lookup.new_tasks)
        self._originals.update(lookup.duplicates)
        self._start = self._end
