"""The records of updates, which are signals with a reply, and the in-memory index of the pending ones."""

import msgspec

from quorate.consensus.fsm.records.sorted_index import Groups, LargeGroups
from quorate.scheduling.model.history import ArchivedRecord
from quorate.scheduling.model.journal import UpdateState
from quorate.scheduling.model.types import Count, TaskId

UPDATE_BYTES = 1_024
"""The approximate memory of a pending update."""


class UpdateRecord(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    number: Count
    namespace: str
    key: str
    name: str
    digest: bytes
    """A hash of the value."""
    submission_digest: bytes | None
    """`NewTask.digest`, if the update was sent with start."""
    first_run: TaskId
    """The workflow that received the update."""
    run: TaskId
    """The workflow that has it now."""
    state: UpdateState = "pending"
    result: bytes = b""
    detail: str = ""
    """The message of a rejection, or what the workflow did instead of replying: `restarted`, or its final state."""


_decode = msgspec.msgpack.Decoder(UpdateRecord).decode


def read_update(record: ArchivedRecord | None) -> UpdateRecord | None:
    return None if record is None else _decode(record.data)


class UpdateIndex:
    def __init__(self) -> None:
        self.by_key: Groups[tuple[TaskId, str], int] = Groups()
        """The update numbers by (workflow ID, idempotency key). If a workflow has passed an update on to its next run,
        the update is listed under both the workflow that first received it and the one that has it now."""
        self.by_submission: Groups[tuple[str, str], int] = Groups()
        """The numbers of the updates that were sent as signals with start, by (namespace, idempotency key)."""
        self.pending: LargeGroups[TaskId, int] = LargeGroups()
        """The update numbers by the ID of the workflow that has the update now, and has yet to answer it."""

    def adjust(self, update: UpdateRecord, change: int) -> None:
        """Add a pending update to the indexes if `change` is 1, or remove it if `change` is -1."""
        for run in {update.first_run, update.run}:
            self.by_key.adjust((run, update.key), update.number, change)
        if update.submission_digest is not None:
            self.by_submission.adjust((update.namespace, update.key), update.number, change)
        self.pending.adjust(update.run, update.number, change)
