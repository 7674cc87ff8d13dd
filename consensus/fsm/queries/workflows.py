"""Queries for workflows and their journals. Callers must not modify the returned records."""

from quorate.consensus.fsm.records.workflows import WorkflowRecord
from quorate.consensus.fsm.store import journals
from quorate.consensus.fsm.store.store import Store
from quorate.scheduling.model.journal import JournalPage
from quorate.scheduling.model.task import Task, TaskId

PAGE_BYTES = 1024 * 1024


class WorkflowQueries:
    def __init__(self, store: Store) -> None:
        self._store = store

    def get(self, task: TaskId) -> WorkflowRecord | None:
        """Return the state of a workflow, or None before its first attempt or signal and after its journal's removal.

        `TaskRuntime.unread_signals` outlives the journal.
        """
        return self._store.workflows.records.get(task)

    def is_workflow(self, task: Task) -> bool:
        """Return whether a task, which may have ended, has had a journal or is declared as a workflow."""
        has_journal = task.runtime is not None and task.runtime.has_journal
        return has_journal or task.id in self._store.workflows.records or self._store.is_workflow(task.handler)

    def failed_dependencies(self, task: TaskId) -> tuple[TaskId, ...]:
        record = journals.find_open(self._store, task)
        return () if record is None else record.failed_dependencies

    def read(self, task: TaskId, start: int = 0, limit_bytes: int = PAGE_BYTES) -> JournalPage:
        """Return about `limit_bytes` of a journal, from position `start`. A missing journal is empty."""
        store, record = self._store, self.get(task) or WorkflowRecord(task)
        used = journals.used_fraction(store, record)
        room = 0 if used >= 1 else store.bounds.journal_entries - record.length
        return JournalPage(
            tuple(journals.read(store, record, start, limit_bytes)), record.length, room, used, record.seen
        )

    def suspended_parent(self, task: Task) -> Task | None:
        """Return the workflow that the end of a task will wake, if any."""
        record = None if task.lineage is None else self.get(task.lineage.parent)
        if record is None or record.waiting_for is None or record.hold or task.id not in record.children:
            return None
        return self._store.tasks.records[record.task]
