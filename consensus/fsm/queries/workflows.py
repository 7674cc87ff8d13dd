"""Read-only view of the workflows and their journals. Callers must not modify the returned records."""

from functools import partial

import msgspec
from msgspec.structs import replace

from quorate.consensus.fsm.records.conflicts import NO_TASK
from quorate.consensus.fsm.records.workflows import WorkflowRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.workflows import backlogs, journals, updates
from quorate.consensus.fsm.workflows.unread_signals import find_receiver
from quorate.scheduling.model.journal import JournalPage
from quorate.scheduling.model.task import State, Task, TaskId

PAGE_BYTES = 1024 * 1024


def is_waiting(task: Task, record: WorkflowRecord | None) -> bool:
    """Return whether a task is a suspended workflow that a timer, a signal or the end of a child will wake."""
    if record is None or record.hold or record.waiting_for is None:
        return False
    return task.state in (State.BLOCKED, State.SCHEDULED)


class WorkflowQueries:
    def __init__(self, store: Store) -> None:
        self._store = store
        self.pending_updates = store.workflows.updates.records
        self.find_pending_update = partial(updates.find_pending, store)
        self.find_pending_start = partial(updates.find_pending_start, store)
        self.find_receiver = partial(find_receiver, store, ending=NO_TASK)
        """Finds the workflow that would read a signal sent to a task's unique key.

        The search skips the workflow whose ID is `ending`. A query ends no workflow, so it passes `NO_TASK`.
        """

    def get(self, task: TaskId) -> WorkflowRecord | None:
        """Return the state of a workflow, or None before its first attempt or signal and soon after its end.

        The state of an ended workflow is in its archive, and a summary is in its `TaskRuntime`.
        """
        return self._store.workflows.journals.records.get(task)

    def is_workflow(self, task: Task) -> bool:
        """Return whether a task, which may have ended, has had a journal or is declared as a workflow."""
        has_journal = task.runtime is not None and task.runtime.has_journal
        return has_journal or task.id in self._store.workflows.journals.records or self._store.is_workflow(task.handler)

    def is_waiting(self, task: Task) -> bool:
        return is_waiting(task, self.get(task.id))

    def has_written(self, task: TaskId) -> bool:
        """Return whether the latest attempt of a workflow has appended to its journal."""
        return (record := self.get(task)) is not None and record.next_number > 0

    def is_declared(self, handler: str) -> bool:
        """Return whether the latest declaration of a handler is that of a workflow."""
        return self._store.is_workflow(handler)

    def failed_dependencies(self, task: TaskId) -> tuple[TaskId, ...]:
        """Return the dependencies that had no result when a workflow started."""
        record = journals.find_open(self._store, task)
        return () if record is None else record.failed_dependencies

    def read(self, task: TaskId, start: int = 0, limit_bytes: int = PAGE_BYTES) -> JournalPage:
        """Return about `limit_bytes` of a journal, from position `start`. A missing journal is empty.

        If the entries cannot be decoded, the page has none and describes the `problem`.
        """
        store = self._store
        record = self.get(task) or WorkflowRecord(task)
        is_full = journals.used_fraction(store, record) >= 1
        # `room` is the number of entries that calls may still add. Signals and observations do not use up any of it.
        room = 0 if is_full else store.bounds.journal_entries - (record.length - record.signals - record.observations)
        try:
            entries = tuple(journals.read(store, record, start, limit_bytes))
        except msgspec.DecodeError as error:
            problem = f"this release of Quorate cannot decode the journal ({error}); use the release that wrote it"
            return JournalPage((), record.length, room, record.seen, start, record.size_bytes, problem=problem)
        page = JournalPage(entries, record.length, room, record.seen, start, record.size_bytes, awaited=record.awaited)
        # The remaining fields describe signals, so they keep their defaults for a workflow that has received none.
        if not (record.signals or record.backlog_signals):
            return page
        return replace(page, backlog=backlogs.list_names(store, record), signals_read=sum(record.signals_read.values()))

    def wakeable(self, task: TaskId) -> Task | None:
        """Return a workflow if a new journal entry would wake it, either at once or when its attempt suspends."""
        record = journals.find_open(self._store, task)
        if record is None or record.hold:  # A held workflow waits for an operator.
            return None
        workflow = self._store.tasks.records[task]
        return workflow if is_waiting(workflow, record) or workflow.state is State.RUNNING else None

    def waiting_parent(self, task: Task) -> Task | None:
        """Return the workflow that the end of a task will wake, if any."""
        record = None if task.lineage is None else self.get(task.lineage.parent)
        return None if record is None or task.id not in record.children else self.wakeable(record.task)

    def caching_peer(self, task: TaskId) -> str:
        """Return the peer whose current process has cached the function of a workflow, or "" if none has."""
        record = self.get(task)
        if record is None or not record.cached_fence or record.cached_on is None:
            return ""
        peer, incarnation = record.cached_on
        session = self._store.sessions.records.get(peer)
        return peer if session is not None and session.incarnation == incarnation else ""
