"""The records of reconciliation, and where they are found. Field order is the storage format: append only."""

from typing import Literal

import msgspec

from quorate.consensus.fsm.records.sorted_index import UniqueSortedIndex
from quorate.consensus.protocol.commands.reconciliation import OfflineResult, PartitionEpisode
from quorate.scheduling.model.options import IslandOptions, OnConflict
from quorate.scheduling.model.task import Count, HlcTimestamp, Instant, State, TaskError, TaskId

EpisodeKey = tuple[str, int]
"""Peer, and when it was cut off."""

Cause = Literal["running", "ended", "cancelled", "deadline", "key_reused", "gone"]
"""What the cluster had to say of the task: it runs; it has ended; it was cancelled, by a person or by its deadline; its
key is that of another one; it was forgotten."""

Outcome = Literal["", "cluster", "island", "merged", "undone"]
"""Whose result stands, or one made of both; `undone`: the cluster's, and what the island did is undone. "": open."""

Phase = Literal["settled", "waiting", "merging", "undoing", "asked"]
"""While it is open: the cluster's attempt has yet to end; a handler makes one result of two, or undoes the island's; a
person has to decide."""


NO_TASK = TaskId("")


class ReconciliationRecord(msgspec.Struct, array_like=True, gc=False):
    """One branch, and what became of it."""

    episode: PartitionEpisode
    number: Count
    """Branches and conflicts are numbered as they come."""
    since: HlcTimestamp
    """When the log first heard of it."""
    uploaded: Count = 0
    """Deeds heard so far."""
    taken: Count = 0
    joined: Count = 0
    known: Count = 0
    conflicts: Count = 0
    open: Count = 0
    """Of the conflicts, those that are not settled."""
    over_quota: Count = 0
    """Of those taken, the ones that the quota of their namespace would have refused."""
    uploaded_stamp: HlcTimestamp = 0
    """When its last deed was heard; 0: more follow."""
    settled_stamp: HlcTimestamp = 0
    """When nothing of it was open any more."""
    until: Instant = 0
    """Elapsed ms at which it may be forgotten; 0: not yet."""

    @property
    def key(self) -> EpisodeKey:
        return self.episode.peer, self.episode.started_ms


class ConflictSide(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What one side has to say of a task."""

    state: State
    peer: str
    attempts: Count
    began_stamp: HlcTimestamp
    ended_stamp: HlcTimestamp
    result: bytes | None = None
    error: TaskError | None = None


class ConflictRecord(msgspec.Struct, array_like=True, gc=False):
    """A deed of which the cluster has something else to say."""

    number: Count
    episode: EpisodeKey
    task: TaskId
    """As the cluster knows it."""
    namespace: str
    handler: str
    cause: Cause
    rule: OnConflict
    island: ConflictSide
    cluster: ConflictSide | None
    """None: it has forgotten it."""
    since: HlcTimestamp
    outcome: Outcome = ""
    settled_stamp: HlcTimestamp = 0
    until: Instant = 0
    """As of a branch."""
    offline_result: OfflineResult | None = None
    """Of an open one, as it came."""
    record: bytes = b""
    """Of an open one: the ended task, complete, as msgpack."""
    phase: Phase = "settled"
    options: IslandOptions | None = None
    """Of an open one: what was said of cuts when the task was submitted."""
    awaits: TaskId = NO_TASK
    """The task whose end is next: its own, or the one that merges or undoes."""
    merge_base: Count = 0
    """The `end_seq` that a merged result replaces, and no other."""
    detail: str = ""
    """Why a person is asked, or why its rule could not be followed."""
    by: str = ""
    """The principal that decided."""
    principal: str = ""
    """The one that had submitted the task: what merges or undoes is run in its name."""

    @property
    def size(self) -> int:
        """Of what it keeps, roughly."""
        told = sum([len(side.result or b"") for side in (self.island, self.cluster) if side is not None])
        return (
            told
            + len(self.record)
            + (0 if self.offline_result is None else len(msgspec.msgpack.encode(self.offline_result)))
        )


class ConflictIndex:
    """Branches and conflicts by what they are looked for by: derived, never stored."""

    def __init__(self) -> None:
        self.episodes: UniqueSortedIndex[tuple[int, EpisodeKey]] = UniqueSortedIndex()
        """(number, key) of all."""
        self.closed_episodes: UniqueSortedIndex[tuple[int, int, EpisodeKey]] = UniqueSortedIndex()
        """(until, number, key) of those that may be forgotten."""
        self.settled: UniqueSortedIndex[tuple[int, int]] = UniqueSortedIndex()
        """(until, number) of conflicts."""
        self.numbers: UniqueSortedIndex[int] = UniqueSortedIndex()
        """Of all conflicts."""
        self.open: UniqueSortedIndex[int] = UniqueSortedIndex()
        """Of those that are not settled."""
        self.awaiting: dict[TaskId, list[int]] = {}
        """Of those that await the end of a task, by its id."""
        self.due: UniqueSortedIndex[int] = UniqueSortedIndex()
        """Of those whose task has ended."""
        self.disputed: UniqueSortedIndex[tuple[TaskId, int]] = UniqueSortedIndex()
        """(task, number) of those that are not settled."""
        self.size = 0
        """Of all conflicts."""

    def add_episode(self, record: ReconciliationRecord) -> None:
        self.episodes.add((record.number, record.key))
        if record.until:
            self.closed_episodes.add((record.until, record.number, record.key))

    def remove_episode(self, record: ReconciliationRecord) -> None:
        """The reverse, before the record changes."""
        self.episodes.discard((record.number, record.key))
        self.closed_episodes.discard((record.until, record.number, record.key))

    def add_conflict(self, conflict: ConflictRecord) -> None:
        self.size += conflict.size
        self.numbers.add(conflict.number)
        if conflict.until:
            self.settled.add((conflict.until, conflict.number))
        else:
            self.open.add(conflict.number)
            self.disputed.add((conflict.task, conflict.number))

    def remove_conflict(self, conflict: ConflictRecord) -> None:
        """The reverse, before the record changes."""
        self.size -= conflict.size
        self.numbers.discard(conflict.number)
        self.settled.discard((conflict.until, conflict.number))
        self.open.discard(conflict.number)
        self.disputed.discard((conflict.task, conflict.number))

    def open_for(self, task: TaskId) -> list[int]:
        """Conflicts of that task that are not settled."""
        return [number for _, number in self.disputed.irange((task, 0), (task, 1 << 63), (True, True))]

    def wait(self, conflict: ConflictRecord, *, is_live: bool) -> None:
        """`is_live`: the task that it awaits has not ended yet."""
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
        """A task has come, or come back."""
        for number in self.awaiting.get(task, ()):
            self.due.discard(number)

    def mark_ended(self, task: TaskId) -> None:
        self.due.update(self.awaiting.get(task, ()))
