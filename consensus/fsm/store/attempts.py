"""The tables of what attempts leave behind: checkpoints, staged tasks, peer failures and conflicting results."""

from bisect import bisect_left
from collections.abc import Container

from quorate.consensus.fsm.records.blobs import BlobIndex
from quorate.consensus.fsm.records.conflicts import ConflictIndex, ConflictRecord, EpisodeKey, ReconciliationRecord
from quorate.consensus.fsm.records.core import PeerFailure, PeerLoss
from quorate.consensus.fsm.records.kv import TaskCheckpoints
from quorate.consensus.fsm.records.sorted_index import Lookup
from quorate.consensus.fsm.records.staging import StagedTask, StagingIndex, StagingRecord, StagingState
from quorate.consensus.fsm.store.tables import StateTable
from quorate.conversion.blobs import REFERENCE_MARKER
from quorate.scheduling.model.task import TaskId, all_arguments, live_bytes_of


class CheckpointTable(StateTable[TaskId, TaskCheckpoints]):
    """The checkpoints of each task, and their total size."""

    def __init__(self, blobs: BlobIndex) -> None:
        super().__init__(TaskCheckpoints, "task", index=self._index_checkpoints)
        self._blobs = blobs
        self.size_bytes = 0
        """The size of the checkpoints of unfinished tasks. Those of an ended task are part of its `ArchiveCopy`."""

    def _index_checkpoints(self, record: TaskCheckpoints, change: int) -> None:
        if not record.is_closed:
            self.size_bytes += change * record.size
        self._blobs.count(record.task, b"".join([saved.state for saved in record.saved]), change)


class StagingTables:
    """The tasks that attempts have staged in batches. See `tasks/staging.py`.

    Invariants:
    - The parent of each staged task has a record in `attempts`.
    - That record is open exactly while its attempt is running, and is decided only once.
    """

    def __init__(self, blobs: BlobIndex) -> None:
        self._blobs = blobs
        self.live_bytes = 0
        """The part of `Store.live_bytes` that the staged tasks take."""
        self.index = StagingIndex()
        self.attempts = StateTable[TaskId, StagingRecord](StagingRecord, "parent", index=self.index.adjust_attempt)
        self.tasks = StateTable[TaskId, StagedTask](StagedTask, "task.id", index=self._index_task)

    def decide(self, parent: TaskId, state: StagingState) -> None:
        """Commit or discard the tasks that the running attempt of `parent` has staged, unless that has happened."""
        record = self.attempts.records.get(parent)
        if record is not None and record.state == "open":
            with self.attempts.edit(record):
                record.state = state

    def _index_task(self, staged: StagedTask, change: int) -> None:
        """Count a staged task and its blob references if `change` is 1, or release them if it is -1."""
        self.index.adjust_task(staged, change)
        self.live_bytes += change * live_bytes_of(staged.task)
        arguments = all_arguments(staged.task)
        if REFERENCE_MARKER in arguments:
            self._blobs.count(staged.task.id, arguments, change)


class PeerFailureTables:
    """The reports on peer failures, and the failures for which tasks are provisionally blamed.

    Invariant: `recovering` has exactly the tasks that the reports list as `open`.
    """

    def __init__(self) -> None:
        self.losses = StateTable[str, PeerLoss](PeerLoss, "peer")
        self.reports = StateTable[int, PeerFailure](PeerFailure, "number", index=self._index_report)
        self.recovering: Lookup[TaskId, int] = Lookup()
        """For each task that a failure has interrupted, the number of the report, until the task runs again."""

    def mark_recovered(self, task: TaskId) -> PeerFailure | None:
        """Remove a task from the `open` (not yet recovered) tasks of its failure report. Return the report, or None."""
        number = self.recovering.pop(task, None)
        if number is None:
            return None
        self.reports.touch(number)  # `edit` would index all other tasks of the report again.
        report = self.reports.records[number]
        del report.open[bisect_left(report.open, task)]
        return report

    def _index_report(self, report: PeerFailure, change: int) -> None:
        for task in report.open:
            self.recovering.adjust(task, report.number, change)


class ReconciliationTables:
    """The network partitions whose results were uploaded, and the conflicts that those results have caused.

    Invariant: a conflict that awaits a task is in `index.due`, which means that its resolution can continue, exactly
    while that task is absent from `tasks`, the IDs of the unfinished tasks.
    """

    def __init__(self, tasks: Container[TaskId], blobs: BlobIndex) -> None:
        self._tasks = tasks
        self._blobs = blobs
        self.index = ConflictIndex()
        self.episodes = StateTable[EpisodeKey, ReconciliationRecord](
            ReconciliationRecord, "key", index=self.index.adjust_episode
        )
        self.conflicts = StateTable[int, ConflictRecord](ConflictRecord, "number", index=self._index_conflict)

    def adjust_awaited(self, task: TaskId, change: int) -> None:
        """Update the conflicts that wait for a task, when the task ends (`change` is -1) or is retried (1).

        Such a conflict is `due`, which means that its resolution can continue, only while the task is finished.
        """
        has_ended = change < 0
        for number in self.index.awaiting[task]:
            self.index.due.include(number, has_ended)

    def _index_conflict(self, conflict: ConflictRecord, change: int) -> None:
        self._blobs.count(conflict.task, conflict.values, change)
        self.index.adjust_conflict(conflict, change, is_awaited_live=conflict.awaits in self._tasks)
