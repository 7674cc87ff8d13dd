"""Records of network partitions and of the result conflicts that they caused.

An episode is one peer's period without a quorum, and an offline result is a task result produced during it. Field order
is the storage format, so only append fields.
"""

from typing import Literal

import msgspec

from quorate.consensus.fsm.records.sorted_index import Groups, SortedIndex, SortedSet
from quorate.consensus.protocol.commands.reconciliation import OfflineResult, PartitionEpisode
from quorate.consensus.protocol.levels import pack
from quorate.scheduling.messages import Detail
from quorate.scheduling.model.options import OnConflict, PartitionOptions
from quorate.scheduling.model.task import Count, HlcTimestamp, Instant, State, TaskError, TaskId
from quorate.scheduling.model.types import Ms

EpisodeKey = tuple[str, Ms]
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


class ReconciliationRecord(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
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


class ConflictSide(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """The outcome of a task on one side of a network partition."""

    state: State
    peer: str
    attempts: Count
    began_stamp: HlcTimestamp
    ended_stamp: HlcTimestamp
    result: bytes | None = None
    error: TaskError | None = None


class ConflictRecord(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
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
    detail: Detail = ""
    """Why the conflict needs an operator, or why its policy could not be applied."""
    by: str = ""
    """The principal that resolved the conflict."""
    principal: str = ""
    """The principal that submitted the task. Merge and compensation tasks run as this principal."""

    @property
    def values(self) -> bytes:
        """The encoded fields that can refer to blobs."""
        return pack((self.island, self.cluster, self.offline_result, self.record, self.options))

    @property
    def size(self) -> int:
        """Approximate size of the retained data, in bytes."""
        result_bytes = sum([len(side.result or b"") for side in (self.island, self.cluster) if side is not None])
        uploaded = b"" if self.offline_result is None else pack(self.offline_result)
        return result_bytes + len(self.record) + len(uploaded)


class ConflictIndex:
    """In-memory index of network partitions and conflicts, rebuilt on restore."""

    def __init__(self) -> None:
        self.closed_episodes: SortedIndex[tuple[int, int, EpisodeKey]] = SortedIndex()
        """(expiry time, number, key) of each episode that is fully reconciled."""
        self.settled: SortedIndex[tuple[int, int]] = SortedIndex()
        """(expiry time, number) of each settled conflict."""
        self.disputed: Groups[TaskId, int] = Groups()
        """The numbers of each task's open conflicts."""
        self.awaiting: Groups[TaskId, int] = Groups()
        """Conflict numbers by the task that they await: the conflicting task, or a merge or compensation task."""
        self.due: SortedSet[int] = SortedSet()
        """The numbers of the conflicts whose resolution can continue, because the task that they await has ended."""
        self.size = 0
        """Total size of all conflicts, in bytes."""

    def adjust_episode(self, record: ReconciliationRecord, change: int) -> None:
        if record.until:
            self.closed_episodes.adjust((record.until, record.number, record.key), change)

    def adjust_conflict(self, conflict: ConflictRecord, change: int, *, is_awaited_live: bool) -> None:
        """Add a conflict to the index if `change` is 1, or remove it if `change` is -1.

        `is_awaited_live` says whether `conflict.awaits` is unfinished.
        """
        self.size += change * conflict.size
        if conflict.until:  # Only a settled conflict has an expiry time.
            self.settled.adjust((conflict.until, conflict.number), change)
        else:
            self.disputed.adjust(conflict.task, conflict.number, change)
        if conflict.awaits:
            self.awaiting.adjust(conflict.awaits, conflict.number, change)
            # If the awaited task has already ended, its end will not wake the conflict, so the conflict is due at once.
            self.due.include(conflict.number, change > 0 and not is_awaited_live)
