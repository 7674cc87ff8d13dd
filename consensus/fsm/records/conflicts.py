"""Records of network partitions and of the result conflicts that they caused.

An episode is one peer's period without a quorum, and an offline result is a task result produced during it. Field order
is the storage format, so only append fields.
"""

from typing import Literal

import msgspec

from quorate.consensus.fsm.records.blobs import BlobIndex
from quorate.consensus.fsm.records.sorted_index import UniqueSortedIndex
from quorate.consensus.protocol.commands.reconciliation import OfflineResult, PartitionEpisode
from quorate.scheduling.model.options import OnConflict, PartitionOptions
from quorate.scheduling.model.task import Count, HlcTimestamp, Instant, State, TaskError, TaskId

EpisodeKey = tuple[str, int]
"""(peer ID, time at which the peer lost quorum)."""

Cause = Literal["running", "ended", "cancelled", "deadline", "key_reused", "gone"]
"""Why a result from a minority partition conflicts with the majority's state of the task.

- `running`, `ended`: the majority is running the task too, or has finished it.
- `cancelled`, `deadline`: the task was cancelled by a user, or at its deadline.
- `key_reused`: a different task was submitted with the task's idempotency key.
- `gone`: the task has been purged.
"""

Outcome = Literal["", "cluster", "island", "merged", "compensated"]
"""How a conflict was resolved, or "" while it is unresolved.

`cluster` keeps the majority's result, `island` keeps the minority's, and `merged` combines them. `compensated` keeps
the majority's result after a compensation task has undone the minority's run.
"""

Phase = Literal["settled", "waiting", "merging", "compensating", "needs_intervention"]
"""The progress of resolving a conflict.

Until it is `settled`, a conflict waits for the task to finish on the majority side, for a merge task, for a
compensation task or for an operator.
"""


NO_TASK = TaskId("")


class ReconciliationRecord(msgspec.Struct, array_like=True, gc=False):
    """The progress of reconciling the results that one peer produced during one network partition."""

    episode: PartitionEpisode
    number: Count
    """Unique, increasing ID of this record, from the counter that also numbers conflicts."""
    since: HlcTimestamp
    """Time at which the peer first uploaded results from this network partition."""
    uploaded: Count = 0
    """Number of task results from this network partition that the peer has uploaded so far."""
    taken: Count = 0
    """Number of uploaded results whose tasks were new to the cluster and had to be created."""
    joined: Count = 0
    """Number of uploaded results that were applied to unfinished tasks that the cluster already had."""
    known: Count = 0
    """Number of uploaded results that were ignored because the cluster had already recorded them."""
    conflicts: Count = 0
    open: Count = 0
    """Number of unresolved conflicts."""
    over_quota: Count = 0
    """Number of tasks that were accepted although they exceeded their namespace's quota."""
    uploaded_stamp: HlcTimestamp = 0
    """Time at which the upload completed, or 0 if it is incomplete."""
    settled_stamp: HlcTimestamp = 0
    """Time at which the upload was complete and all conflicts were resolved."""
    until: Instant = 0
    """Cluster monotonic time (ms) at which the record expires, or 0 while reconciliation is unfinished."""

    @property
    def key(self) -> EpisodeKey:
        return self.episode.peer, self.episode.started_ms


class ConflictSide(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The outcome of a task on one side of a network partition."""

    state: State
    peer: str
    attempts: Count
    began_stamp: HlcTimestamp
    ended_stamp: HlcTimestamp
    result: bytes | None = None
    error: TaskError | None = None


class ConflictRecord(msgspec.Struct, array_like=True, gc=False):
    """A conflict between a result from a minority partition and the cluster's state of the same task."""

    number: Count
    episode: EpisodeKey
    task: TaskId
    """The task's ID in the cluster."""
    namespace: str
    handler: str
    cause: Cause
    rule: OnConflict
    island: ConflictSide
    cluster: ConflictSide | None
    """The task's outcome on the majority side of the network partition, or None if the task was purged."""
    since: HlcTimestamp
    outcome: Outcome = ""
    settled_stamp: HlcTimestamp = 0
    until: Instant = 0
    """Cluster monotonic time (ms) at which the record expires, or 0 while the conflict is open."""
    offline_result: OfflineResult | None = None
    """The uploaded result, retained while the conflict is open."""
    record: bytes = b""
    """The ended task as msgpack, retained while the conflict is open."""
    phase: Phase = "settled"
    options: PartitionOptions | None = None
    """The task's network partition options, retained while the conflict is open."""
    awaits: TaskId = NO_TASK
    """The task that the conflict is waiting for: the conflicting task itself, or a merge or compensation task."""
    merge_base: Count = 0
    """The task's completion sequence number (`end_seq`) when the merge of its two results began.

    If the number changes during the merge, the task has a newer outcome, so the merged result is discarded.
    """
    detail: str = ""
    """Why the conflict needs an operator, or why its policy could not be applied."""
    by: str = ""
    """The principal that resolved the conflict."""
    principal: str = ""
    """The principal that submitted the task. Merge and compensation tasks run as this principal."""

    @property
    def values(self) -> bytes:
        """The encoded fields that can refer to blobs."""
        return msgspec.msgpack.encode((self.island, self.cluster, self.offline_result, self.record, self.options))

    @property
    def size(self) -> int:
        """Approximate size of the retained data, in bytes."""
        result_bytes = sum([len(side.result or b"") for side in (self.island, self.cluster) if side is not None])
        return (
            result_bytes
            + len(self.record)
            + (0 if self.offline_result is None else len(msgspec.msgpack.encode(self.offline_result)))
        )


class ConflictIndex:
    """In-memory index of network partitions and conflicts, rebuilt on restore."""

    def __init__(self, blobs: BlobIndex) -> None:
        self._blobs = blobs
        self.episodes: UniqueSortedIndex[tuple[int, EpisodeKey]] = UniqueSortedIndex()
        """(number, key) of every recorded network partition."""
        self.closed_episodes: UniqueSortedIndex[tuple[int, int, EpisodeKey]] = UniqueSortedIndex()
        """(expiry time, number, key) of each network partition that is fully reconciled."""
        self.settled: UniqueSortedIndex[tuple[int, int]] = UniqueSortedIndex()
        """(expiry time, number) of each settled conflict."""
        self.numbers: UniqueSortedIndex[int] = UniqueSortedIndex()
        """Numbers of all conflicts."""
        self.open: UniqueSortedIndex[int] = UniqueSortedIndex()
        """Numbers of the open conflicts."""
        self.awaiting: dict[TaskId, list[int]] = {}
        """Conflict numbers by the ID of the task that they await."""
        self.due: UniqueSortedIndex[int] = UniqueSortedIndex()
        """IDs of the conflicts whose resolution can continue, because the task that they waited for has ended."""
        self.disputed: UniqueSortedIndex[tuple[TaskId, int]] = UniqueSortedIndex()
        """(task ID, number) of each open conflict."""
        self.size = 0
        """Total size of all conflicts, in bytes."""

    def add_episode(self, record: ReconciliationRecord) -> None:
        self.episodes.add((record.number, record.key))
        if record.until:
            self.closed_episodes.add((record.until, record.number, record.key))

    def remove_episode(self, record: ReconciliationRecord) -> None:
        """Remove a network partition's record from the index. Call this before changing the record."""
        self.episodes.discard((record.number, record.key))
        self.closed_episodes.discard((record.until, record.number, record.key))

    def add_conflict(self, conflict: ConflictRecord) -> None:
        self.size += conflict.size
        self._blobs.count(conflict.values, 1)
        self.numbers.add(conflict.number)
        if conflict.until:
            self.settled.add((conflict.until, conflict.number))
        else:
            self.open.add(conflict.number)
            self.disputed.add((conflict.task, conflict.number))

    def remove_conflict(self, conflict: ConflictRecord) -> None:
        """Remove a conflict from the index. Call this before changing the record."""
        self.size -= conflict.size
        self._blobs.count(conflict.values, -1)
        self.numbers.discard(conflict.number)
        self.settled.discard((conflict.until, conflict.number))
        self.open.discard(conflict.number)
        self.disputed.discard((conflict.task, conflict.number))

    def open_for(self, task: TaskId) -> list[int]:
        """Return the numbers of a task's open conflicts."""
        return [number for _, number in self.disputed.irange((task, 0), (task, 1 << 63), (True, True))]

    def wait(self, conflict: ConflictRecord, *, is_live: bool) -> None:
        """Record that a conflict waits for a task to end.

        If that task has already ended (`is_live` is false), the conflict is queued for resolution immediately.
        """
        self.awaiting.setdefault(conflict.awaits, []).append(conflict.number)
        if not is_live:
            self.due.add(conflict.number)

    def stop_waiting(self, conflict: ConflictRecord) -> None:
        numbers = self.awaiting[conflict.awaits]
        numbers.remove(conflict.number)
        if not numbers:
            del self.awaiting[conflict.awaits]
        self.due.discard(conflict.number)

    def mark_live(self, task: TaskId) -> None:
        """Postpone the conflicts that wait for `task` to end, because the task had ended but is being run again."""
        for number in self.awaiting.get(task, ()):
            self.due.discard(number)

    def mark_ended(self, task: TaskId) -> None:
        self.due.update(self.awaiting.get(task, ()))
