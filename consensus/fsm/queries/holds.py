"""Finds the held tasks that keep a workflow from ending, or a schedule from starting its next run.

A task counts as held if it is in the state `held`, or if it needs an operator and is still being tried again.

Invariant: a search starts from the held tasks that share a root, and examines a bounded number of them. Its cost does
not depend on the number of other descendants.
"""

from collections.abc import Callable, Iterator
from itertools import islice
from typing import NamedTuple

from quorate.consensus.fsm.records.schedules import ScheduleRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks.schedules import MAX_LIVE, unfinished_runs
from quorate.scheduling.model.journal import MAX_DEPTH
from quorate.scheduling.model.task import Task, TaskId

MAX_EXAMINED = 1_000
"""The number of held tasks that a search for descendants examines."""
MAX_EXAMINED_PER_RUN = 50
"""The same limit for the run of a schedule. It is lower, because one request may check every schedule."""

IsReadable = Callable[[str], bool]
"""Returns whether the caller may learn about the tasks of a namespace."""


class BlockedSchedule(NamedTuple):
    """A schedule that cannot start its next run. `held` is the earlier `run` itself, or a descendant of it."""

    schedule: ScheduleRecord
    run: TaskId
    held: Task


class HoldQueries:
    def __init__(self, store: Store) -> None:
        self._store = store

    def descendants(self, task: Task, is_readable: IsReadable) -> Iterator[Task]:
        """Yield the held descendants for which a workflow waits, directly or through its child workflows."""
        root = task.id if task.lineage is None else task.lineage.root
        return self._search(task.id, root, is_readable, MAX_EXAMINED)

    def blocked_schedules(self, is_readable: IsReadable) -> Iterator[BlockedSchedule]:
        """Yield the schedules that a held task keeps from starting their next run."""
        if not self._store.held.by_root:
            return
        for schedule in self._store.schedules.records.values():
            blocked = self.find_blocked(schedule, is_readable)
            if blocked is not None:
                yield blocked

    def find_blocked(self, schedule: ScheduleRecord, is_readable: IsReadable) -> BlockedSchedule | None:
        """Return the held task because of which a schedule skips or delays its runs, if there is one."""
        store = self._store
        runs = unfinished_runs(self._store, schedule)
        if not is_readable(schedule.namespace) or not _waits_for_runs(schedule, len(runs)):
            return None
        for run in runs:
            # The run of a schedule is its own root, so this asks whether the run itself is held.
            if run in store.held.by_root.get(run, ()):
                return BlockedSchedule(schedule, run, store.tasks.records[run])
            held = next(self._search(ancestor=run, root=run, is_readable=is_readable, limit=MAX_EXAMINED_PER_RUN), None)
            if held is not None:
                return BlockedSchedule(schedule, run, held)
        return None

    def _search(self, ancestor: TaskId, root: TaskId, is_readable: IsReadable, limit: int) -> Iterator[Task]:
        """Yield the held tasks for which the workflow `ancestor` waits, among the first `limit` that have `root`.

        `root` is the task at the top of `ancestor`'s tree. Held tasks are indexed by their root, so the search goes
        upwards from each of them instead of downwards through all descendants. A task is left out if `is_readable`
        rejects its namespace.
        """
        store = self._store
        # Only a workflow, or an ended one whose children have not stopped, waits for other tasks.
        if ancestor not in store.workflows.journals.records and ancestor not in store.workflows.abandoned.records:
            return
        awaited: dict[TaskId, set[TaskId]] = {}
        for held in islice(store.held.by_root.get(root, ()), limit):
            task = store.tasks.records[held]
            if is_readable(task.namespace) and ancestor in self._waiting_ancestors(held, awaited):
                yield task

    def _waiting_ancestors(self, task: TaskId, awaited: dict[TaskId, set[TaskId]]) -> Iterator[TaskId]:
        """Yield the chain of workflows that wait for a task, nearest first.

        A workflow that has ended still counts as waiting for its abandoned children until they have stopped. `awaited`
        caches the children that each workflow waits for.
        """
        store = self._store
        for _ in range(MAX_DEPTH):
            parent = self._parent_of(task)
            if parent is None:
                return
            if parent not in awaited:
                records = (store.workflows.journals.records.get(parent), store.workflows.abandoned.records.get(parent))
                awaited[parent] = {child for record in records if record is not None for child in record.children}
            if task not in awaited[parent]:  # The parent has submitted the task, but does not wait for it.
                return
            yield parent
            task = parent

    def _parent_of(self, task: TaskId) -> TaskId | None:
        """Return the parent of an unfinished task, or of an ended workflow whose children have not stopped."""
        live = self._store.tasks.records.get(task)
        if live is not None:
            return None if live.lineage is None else live.lineage.parent
        abandoned = self._store.workflows.abandoned.records.get(task)
        if abandoned is None or abandoned.call is None:  # Without a `call`, no parent waits for the outcome.
            return None
        parent, _withheld_outcome = abandoned.call
        return parent


def _waits_for_runs(schedule: ScheduleRecord, run_count: int) -> bool:
    """Return whether the next run of a schedule cannot start until an unfinished run ends."""
    if schedule.paused or schedule.spec.overlap == "replace":
        # A paused schedule has no next occurrence, and with `replace`, the next occurrence cancels the earlier run. In
        # both cases, only an already queued run can be waiting, if it would start as soon as the earlier runs ended.
        return schedule.has_releasable_run
    # `allow` lets up to `MAX_LIVE` runs overlap. The remaining policies start no run while another is unfinished.
    return schedule.spec.overlap != "allow" or run_count >= MAX_LIVE
