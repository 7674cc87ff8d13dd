"""The records of updates, which are signals with a reply, and their in-memory index."""

import msgspec

from quorate.consensus.fsm.records.sorted_index import Counts, Groups, LargeGroups, SortedIndex
from quorate.conversion.blobs import value_size
from quorate.scheduling.model.journal import UpdateState
from quorate.scheduling.model.types import Count, Instant, TaskId

UPDATE_BYTES = 1_024
"""The approximate memory of an update without its reply."""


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
    until_elapsed: Instant = 0
    """The cluster monotonic time at which the record expires, or 0 while the update is pending."""


class FairEviction:
    """Orders settled updates for eviction, so that one tenant cannot displace those of the others."""

    def __init__(self) -> None:
        self.total = 0
        self._sizes: Counts[str] = Counts()
        self._by_age: LargeGroups[str, tuple[int, int]] = LargeGroups()

    def adjust(self, update: UpdateRecord, size: int, change: int) -> None:
        self.total += change * size
        self._sizes.adjust(update.namespace, change * size)
        self._by_age.adjust(update.namespace, (update.until_elapsed, update.number), change)

    def find_next(self) -> int:
        """Return the number of the oldest update in the namespace that uses the most."""
        largest = max(self._sizes, key=lambda namespace: (self._sizes[namespace], namespace))
        return self._by_age[largest][0][1]


class UpdateIndex:
    def __init__(self) -> None:
        self.by_key: Groups[tuple[TaskId, str], int] = Groups()
        """The updates by their first or current run, and their key."""
        self.by_submission: Groups[tuple[str, str], int] = Groups()
        """The updates with start by their namespace and key."""
        self.pending: LargeGroups[TaskId, int] = LargeGroups()
        self.settled: LargeGroups[TaskId, int] = LargeGroups()
        self.expiring: SortedIndex[tuple[int, int]] = SortedIndex()
        self.outcomes = FairEviction()
        self.reply_bytes = FairEviction()

    def adjust(self, update: UpdateRecord, change: int) -> None:
        for run in {update.first_run, update.run}:
            self.by_key.adjust((run, update.key), update.number, change)
        if update.submission_digest is not None:
            self.by_submission.adjust((update.namespace, update.key), update.number, change)
        if update.state == "pending":
            self.pending.adjust(update.run, update.number, change)
            return
        self.settled.adjust(update.run, update.number, change)
        self.expiring.adjust((update.until_elapsed, update.number), change)
        self.outcomes.adjust(update, 1, change)
        if update.result:
            self.reply_bytes.adjust(update, value_size(update.result), change)
