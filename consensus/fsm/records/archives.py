"""The records with which archived data passes through the replicated state. See `history/archive.py`."""

import msgspec

from quorate.consensus.fsm.records.kv import TaskCheckpoints
from quorate.consensus.fsm.records.workflows import JournalChunk, WorkflowRecord
from quorate.consensus.protocol.bounds import Index
from quorate.consensus.protocol.commands import FinishedDependency
from quorate.scheduling.model.history import ArchivedRecord
from quorate.scheduling.model.types import Count, Instant, TaskId


class TaskArchive(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """What the history keeps of an ended task besides its `Task`. It can be large, so it is stored in parts."""

    workflow: WorkflowRecord | None = None
    chunks: list[JournalChunk] = []
    checkpoints: TaskCheckpoints | None = None
    dependencies: list[FinishedDependency] = []
    """The outcomes that let a failed task run. The dependencies themselves can leave the history before it."""


class RecentRecord(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """Keeps an archived record in the replicated state until every peer has it in its history, like a tombstone."""

    row: ArchivedRecord
    index: Index
    """The index of the log entry that created the record."""
    until_elapsed: Instant

    @property
    def end_seq(self) -> int:
        return self.row.end_seq


class ArchiveCopy(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """States that the archive of an ended task is in the replicated state, or is being restored to it.

    The journal and the checkpoints of a complete copy are in their usual tables.
    """

    task: TaskId
    first_seq: Count
    """The `end_seq` of the archive's first part, which tells it from the archive of an earlier failure."""
    until_elapsed: Instant
    size_bytes: Count
    received_parts: Count = 0
    """The number of `RestoredPart` records of an incomplete copy. It is 0 once the copy is complete."""
    dependencies: list[FinishedDependency] = []


class RestoredPart(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    task: TaskId
    number: Count
    data: bytes
