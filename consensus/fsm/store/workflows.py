"""The tables of workflows, and the storage of their journals. The package `workflows` has the rules for them."""

from quorate.consensus.fsm.records.backlogs import BacklogIndex, BacklogSignal
from quorate.consensus.fsm.records.blobs import BlobIndex
from quorate.consensus.fsm.records.schedules import ScheduleIndex
from quorate.consensus.fsm.records.sorted_index import SortedIndex
from quorate.consensus.fsm.records.updates import UPDATE_BYTES, UpdateIndex, UpdateRecord
from quorate.consensus.fsm.records.workflows import AbandonedChildren, JournalChunk, WorkflowRecord
from quorate.consensus.fsm.store.tables import StateTable
from quorate.consensus.fsm.store.throttles import ThrottleIndex
from quorate.conversion.blobs import REFERENCE_MARKER
from quorate.scheduling.model.task import TaskId

CHUNK_BYTES = 2_048


class WorkflowTables:
    """The journals of workflows, their backlogs and pending updates, and the children that they have abandoned.

    Invariants:
    - Entries are stored encoded, in small chunks. An append changes only the last chunk, so its cost, including that of
      the state hash and of a snapshot in progress, does not depend on the length of the journal.
    - The `length`, `size_bytes` and `chunks` of a `WorkflowRecord` describe its chunks. Only this class changes them.
    """

    def __init__(self, blobs: BlobIndex, throttles: ThrottleIndex, schedules: ScheduleIndex) -> None:
        self._blobs = blobs
        self._throttles = throttles
        self._schedules = schedules

        self.live_bytes = 0
        """The part of `Store.live_bytes` that the open journals, the backlogs and the pending updates take."""
        self.journals = StateTable[TaskId, WorkflowRecord](WorkflowRecord, "task", index=self._index_journal)
        self.chunks = StateTable[tuple[TaskId, int], JournalChunk](
            JournalChunk, "task", "number", index=self._index_chunk
        )
        self.backlog_signals = StateTable[tuple[int, int], BacklogSignal](
            BacklogSignal, "backlog", "number", index=self._index_backlog_signal
        )
        self.backlog_index = BacklogIndex()
        self.updates = StateTable[int, UpdateRecord](UpdateRecord, "number", index=self._index_update)
        self.update_index = UpdateIndex()
        self.abandoned = StateTable[TaskId, AbandonedChildren](AbandonedChildren, "parent", index=self._index_abandoned)
        self.abandoning: SortedIndex[TaskId] = SortedIndex()
        """The keys of the `abandoned` records that have children to cancel."""

    def append_entry(self, record: WorkflowRecord, data: bytes) -> None:
        """Add an encoded entry to the end of an open journal."""
        self.journals.touch(record.task)
        last = self.chunks.records.get((record.task, record.chunks - 1))
        if last is None or len(last.data) + len(data) > CHUNK_BYTES:
            # msgspec leaves spare capacity in its result, which the copy omits.
            self.chunks.put(JournalChunk(record.task, record.chunks, record.length, 1, bytes(memoryview(data))))
            record.chunks += 1
        else:
            self.chunks.touch((record.task, last.number))
            last.count += 1
            last.data += data
            # Unlike `put`, `touch` does not call `_index_chunk`, so the new entry's blob references are counted here.
            if REFERENCE_MARKER in data:
                self._blobs.count(record.task, data, 1)
        record.length += 1
        record.size_bytes += len(data)
        self.live_bytes += len(data)

    def list_chunks(self, record: WorkflowRecord) -> list[JournalChunk]:
        return [self.chunks.records[record.task, number] for number in range(record.chunks)]

    def clear_journal(self, record: WorkflowRecord) -> None:
        """Delete all entries of a journal, but keep its record."""
        self._drop_chunks(record)
        with self.journals.edit(record):
            record.length = 0
            record.size_bytes = 0
            record.chunks = 0

    def drop_journal(self, task: TaskId) -> None:
        """Delete a task's journal, if it has one."""
        if task in self.journals.records:
            self._drop_chunks(self.journals.drop(task))

    def pop_child_to_cancel(self, abandoned: AbandonedChildren) -> TaskId:
        """Remove and return the next child of an ended workflow that housekeeping has yet to cancel."""
        # `self.abandoned.edit` would briefly remove the record from all indexes. That would release any throttle that
        # the ended workflow still holds, and an unused throttle is deleted. This method therefore updates only
        # `abandoning`, the index of the workflows that have children left to cancel.
        self.abandoned.touch(abandoned.parent)
        child = abandoned.to_cancel.pop()
        if not abandoned.to_cancel:
            self.abandoning.remove(abandoned.parent)
            # The workflow now only waits for its children to stop, so check whether that wait is a deadlock.
            self._throttles.suspect(abandoned.parent)
        return child

    def _drop_chunks(self, record: WorkflowRecord) -> None:
        for number in range(record.chunks):
            self.chunks.drop((record.task, number))

    def _index_journal(self, record: WorkflowRecord, change: int) -> None:
        if not record.is_closed:  # The size of a closed journal is part of the size of its `ArchiveCopy`.
            self.live_bytes += change * record.size_bytes

    def _index_chunk(self, chunk: JournalChunk, change: int) -> None:
        if REFERENCE_MARKER in chunk.data:
            self._blobs.count(chunk.task, chunk.data, change)

    def _index_backlog_signal(self, waiting: BacklogSignal, change: int) -> None:
        """Count an unread signal and its blob references if `change` is 1, or release them if it is -1."""
        self.backlog_index.adjust(waiting, change)
        self.live_bytes += change * waiting.size_bytes
        for stored in (waiting.signal.value, waiting.signal.start):
            if REFERENCE_MARKER in stored:
                self._blobs.count(waiting.task, stored, change)

    def _index_update(self, update: UpdateRecord, change: int) -> None:
        self.update_index.adjust(update, change)
        self.live_bytes += change * UPDATE_BYTES

    def _index_abandoned(self, record: AbandonedChildren, change: int) -> None:
        """Add an ended workflow's abandoned children to the indexes if `change` is 1, or remove them if it is -1.

        While the record is indexed, the workflow still holds its throttle and counts as a run of its schedule.
        `abandoning` lists the workflows whose children housekeeping has yet to cancel.
        """
        self._throttles.adjust_holder(record.throttle, record.parent, change)
        if record.to_cancel:
            self.abandoning.adjust(record.parent, change)
        if record.schedule:
            self._schedules.adjust_run(record.schedule, record.parent, change)
