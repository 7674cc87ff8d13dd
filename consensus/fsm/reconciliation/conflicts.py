"""Conflicts between a result from a minority partition and the cluster's state of the same task.

Invariant: every conflict is recorded with both sides, its policy and its outcome. Open conflicts are never deleted.
Settled conflicts expire with history retention, oldest first, or earlier if there are too many.
"""

from collections.abc import Iterator
from itertools import chain
from operator import attrgetter

import msgspec

from quorate.consensus.fsm.history.retention import is_purged
from quorate.consensus.fsm.reconciliation import episodes
from quorate.consensus.fsm.reconciliation.adoption import outcome_of
from quorate.consensus.fsm.records.conflicts import (
    NO_TASK,
    Cause,
    ConflictRecord,
    ConflictSide,
    Outcome,
    Phase,
    ReconciliationRecord,
)
from quorate.consensus.fsm.records.core import unpack_task
from quorate.consensus.fsm.resources.blobs import blobs_in
from quorate.consensus.fsm.resources.priority import attempt_end_stamp
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import encode
from quorate.consensus.fsm.tasks.deadlines import DEADLINE
from quorate.consensus.fsm.tasks.submit import is_plausible
from quorate.consensus.protocol.commands import SetError, SetResult
from quorate.consensus.protocol.commands.reconciliation import OfflineResult
from quorate.scheduling.messages import Detail
from quorate.scheduling.model.options import PartitionOptions
from quorate.scheduling.model.task import TERMINAL_STATES, State, Task, TaskId, all_arguments


class TaskMatch(msgspec.Struct, frozen=True):
    task: Task | None
    """The task to which the minority partition's result belongs, or None if the cluster has no such task."""
    cause: Cause | None = None
    """Why the minority partition's result conflicts with the task, or None if it does not."""
    is_duplicate: bool = False
    """Whether the cluster has already recorded the uploaded attempt as the task's outcome."""


def match_task(store: Store, offline_result: OfflineResult) -> TaskMatch:
    """Find the task of an uploaded result, and decide whether the result is new, repeated or in conflict.

    A match without a `cause` can be applied as it is: it completes an unfinished task or, if it has no task, creates
    one. The cause `gone` means that the cluster once had the task, but no longer has its record.
    """
    task = find_in_state(store, offline_result) or _from_history(store, offline_result)
    if task is None:
        # `new` is set only for a task that was submitted without a quorum. Even such a task is not new if it has a
        # tombstone. `find_in_state` returns None for a tombstone that holds only a result for dependents.
        is_new = offline_result.new is not None and offline_result.task not in store.history.tombstones.records
        return TaskMatch(None, None if is_new else "gone")
    # A full history can delete a task's blobs right after it has ended. A conflict must not keep references to them.
    blobs = blobs_in(all_arguments(task), task.result) if task.state in TERMINAL_STATES else []
    if any(blob not in store.blobs.records for blob in blobs) and not _is_end_of(task, offline_result):
        return TaskMatch(None, "gone")
    if offline_result.new is not None and task.id != offline_result.task and task.digest != offline_result.new.digest:
        return TaskMatch(task, "key_reused")  # The idempotency key has led to a task with a different request.
    if task.state in TERMINAL_STATES:
        return TaskMatch(task, _cause_of(task), is_duplicate=_is_end_of(task, offline_result))
    if task.state is State.RUNNING:
        # With the same fencing token, the upload reports the very attempt that the cluster considers running.
        return TaskMatch(task, None if task.fence == offline_result.fence else "running")
    # A task that waits to run its failure handler has already failed for good.
    return TaskMatch(task, "ended" if task.is_in_failure_handler else None)


def find_in_state(store: Store, offline_result: OfflineResult) -> Task | None:
    """Return the task of an uploaded result from the replicated state, by its ID or else by its idempotency key.

    Return None if the state has no full record of it. The uploading peer then has to search its history of ended tasks.
    """
    # A known ID takes precedence over the key, even if its tombstone has no full record and the result is None.
    if store.knows_task(offline_result.task):
        return store.find_task(offline_result.task)
    # A task that was submitted in the minority partition may also have been submitted to the majority, with the same
    # key and another ID.
    new = offline_result.new
    holder = store.tasks.keys.get((new.namespace, new.key)) if new is not None and new.key else None
    return None if holder is None else store.find_task(holder)


def _from_history(store: Store, offline_result: OfflineResult) -> Task | None:
    """Decode the ended task that a peer found in its task history and uploaded along with a result.

    Return None if the record is missing, cannot have come from this cluster or has been purged. The record must also
    match the result's task, by either its ID or its idempotency key.
    """
    if not offline_result.record:
        return None
    task = unpack_task(offline_result.record)
    new = offline_result.new  # This is set only if the task was submitted without a quorum.
    if task.state not in TERMINAL_STATES or not is_plausible(store, task):
        return None
    is_same_key = new is not None and bool(new.key) and (task.namespace, task.key) == (new.namespace, new.key)
    if task.id != offline_result.task and not is_same_key:
        return None
    return None if is_purged(store, task.end_seq) else task


def _cause_of(task: Task) -> Cause:
    """Return why a result conflicts with a task that has ended."""
    if task.state is not State.CANCELLED:
        return "ended"
    return "deadline" if task.reason == DEADLINE else "cancelled"


def _is_end_of(task: Task, offline_result: OfflineResult) -> bool:
    """Return whether an uploaded attempt is the one with which a task has already ended."""
    runtime = task.runtime
    if runtime is not None and runtime.island_stamp:  # The task has ended with an uploaded attempt, at this time.
        # That end time is stored as at least 1, because 0 means that the result did not come from an island.
        return runtime.island_stamp == max(1, offline_result.ended_stamp) and task.peer == offline_result.peer
    # Only an attempt that began before the partition has a fencing token. Its `Finish` may have committed without the
    # peer learning of it. The state must match too, because the task could have been cancelled during that attempt.
    has_failed = any(isinstance(op, SetError) for op in offline_result.ops)
    expected = State.FAILED if has_failed else State.SUCCEEDED
    return bool(offline_result.fence) and task.fence == offline_result.fence and task.state is expected


CONFLICTS_MAX = 10_000
CONFLICT_BYTES_MAX = 64 << 20
DEFAULT_OPTIONS = PartitionOptions()


def is_full(store: Store) -> bool:
    """Return whether unresolved conflicts alone fill the conflict table, so that no new conflict fits.

    Settled conflicts can be deleted early to make room, so the limit on bytes counts as reached only when none is left.
    """
    index = store.reconciliation.index
    return open_count(store) >= CONFLICTS_MAX or (not index.settled.head and index.size >= CONFLICT_BYTES_MAX)


def create(
    store: Store, episode: ReconciliationRecord, offline_result: OfflineResult, match: TaskMatch
) -> ConflictRecord:
    """Record a new conflict between the two sides of a network partition, keeping the results of both.

    `match` must have a `cause`. The conflict is added to the counts of `episode`, the record of the uploading peer's
    partition. The caller must then apply the policy with `decide`.
    """
    assert match.cause is not None
    store.now.reconciled += 1
    task = match.task
    # The namespace, handler and principal come from the cluster's record, if there is one.
    task_or_request = task if task is not None else offline_result.new
    # The policy comes from the submission with which the uploaded attempt ran.
    submitted = offline_result.new or task
    options = DEFAULT_OPTIONS
    if submitted is not None and submitted.options is not None and submitted.options.partition is not None:
        options = submitted.options.partition
    conflict = ConflictRecord(
        store.now.reconciled,
        episode.key,
        offline_result.task if task is None else task.id,
        "" if task_or_request is None else task_or_request.namespace,
        "" if task_or_request is None else task_or_request.handler,
        match.cause,
        options.on_conflict,
        _island_side(offline_result),
        None if task is None else cluster_side(task),
        store.now.stamp,
        offline_result=msgspec.structs.replace(offline_result, record=b""),
        record=encode(task) if task is not None and task.state in TERMINAL_STATES else b"",
        options=options,
        phase="needs_intervention",  # The caller then applies the policy, which can change this.
        principal="" if task_or_request is None else task_or_request.principal,
    )
    store.reconciliation.conflicts.put(conflict)
    episode.conflicts += 1
    episodes.count_open_conflicts(store, episode, 1)
    return conflict


def set_phase(
    store: Store, conflict: ConflictRecord, phase: Phase, awaits: TaskId = NO_TASK, detail: Detail = ""
) -> None:
    """Move a conflict to another phase, in which it may wait for the task `awaits` to end.

    `detail` says why the conflict needs an operator, or why its policy could not be applied.
    """
    with store.reconciliation.conflicts.edit(conflict):
        conflict.phase = phase
        conflict.awaits = awaits
        conflict.detail = detail


def settle(store: Store, conflict: ConflictRecord, outcome: Outcome, detail: Detail = "") -> None:
    """Record a conflict's outcome and discard the data that was retained to resolve it.

    The conflict itself is kept for as long as the history. Its episode closes with its last open conflict.
    """
    with store.reconciliation.conflicts.edit(conflict):
        conflict.phase = "settled"
        conflict.awaits = NO_TASK
        conflict.detail = detail
        conflict.outcome = outcome
        conflict.settled_stamp = store.now.stamp
        conflict.until = store.now.elapsed + store.bounds.history_ms
        conflict.offline_result = None
        conflict.record = b""
        conflict.options = None
    if (episode := store.reconciliation.episodes.records.get(conflict.episode)) is not None:
        episodes.count_open_conflicts(store, episode, -1)


def update_cluster_side(store: Store, conflict: ConflictRecord, task: Task) -> None:
    """Update a conflict with the cluster's latest outcome of the task."""
    with store.reconciliation.conflicts.edit(conflict):
        conflict.cluster = cluster_side(task)
        conflict.record = encode(task)


def record_ended_tasks(store: Store) -> None:
    """Store the final record of each task that ended in this log entry in the unresolved conflicts about it.

    Ended tasks are soon removed from the replicated state, but the record is needed until the conflict is resolved.
    """
    for task in store.output.ended:
        for number in list(store.reconciliation.index.disputed.get(task.id, ())):
            update_cluster_side(store, store.reconciliation.conflicts.records[number], task)


def next_expiry(store: Store, timer: tuple[int, int]) -> int:
    """Return the cluster monotonic time (ms) at which a settled conflict is deleted.

    `timer` is the conflict's (expiry time, number). While the table is too large, the result is 0, which means at once.
    """
    until, _ = timer
    tables = store.reconciliation
    has_too_many = len(tables.conflicts.records) > CONFLICTS_MAX or tables.index.size > CONFLICT_BYTES_MAX
    return 0 if has_too_many else until


def expire(store: Store, timer: tuple[int, int]) -> None:
    """Delete a settled conflict.

    A conflict is deleted before its expiry time if the table is too large (see `next_expiry`). That case is counted,
    because the losing side's result is lost with it.
    """
    _, number = timer
    conflict = store.reconciliation.conflicts.drop(number)
    if conflict.until > store.now.elapsed:
        store.now.conflicts_expired_early += 1


def open_count(store: Store) -> int:
    return len(store.reconciliation.conflicts.records) - len(store.reconciliation.index.settled)


def cluster_side(task: Task) -> ConflictSide:
    """Summarize the cluster's state of a task for a conflict record."""
    # A task whose failure handler is still running has already failed for good.
    state = State.FAILED if task.is_in_failure_handler else task.state
    # If the attempt ran in a minority partition, the end time that it reported takes the place of `ended_stamp`.
    ended = attempt_end_stamp(task, task.ended_stamp) if task.state in TERMINAL_STATES else 0
    return ConflictSide(state, task.peer, task.attempt, task.started_stamp, ended, task.result, task.error)


def _island_side(offline: OfflineResult) -> ConflictSide:
    """Summarize the result from an island for a conflict record. A malformed result counts as a failure."""
    outcome = outcome_of(offline)
    # The attempt has ended, so its end stamp must not be 0, which `cluster_side` uses for an unfinished task.
    ended = max(1, offline.ended_stamp)
    if isinstance(outcome, SetResult):
        return ConflictSide(
            State.SUCCEEDED, offline.peer, offline.attempts, offline.started_stamp, ended, outcome.result
        )
    error = None if outcome is None else outcome.error
    return ConflictSide(State.FAILED, offline.peer, offline.attempts, offline.started_stamp, ended, error=error)


class ReconciliationQueries:
    def __init__(self, store: Store) -> None:
        self._store = store
        self._episodes = store.reconciliation.episodes.records
        self._conflicts = store.reconciliation.conflicts.records
        self.episode = self._episodes.get
        self.conflict = self._conflicts.get

    def latest_partition_ms(self, peer: str) -> int:
        """Return the start time of the latest network partition that a peer has reported, or 0 if there is none."""
        return max((started_ms for owner, started_ms in self._episodes if owner == peer), default=0)

    def episode_by_number(self, number: int) -> ReconciliationRecord | None:
        return next((record for record in self._episodes.values() if record.number == number), None)

    def episodes(self, below: int | None = None) -> list[ReconciliationRecord]:
        """Return the records of past network partitions whose number is lower than `below`, newest first."""
        found = [record for record in self._episodes.values() if below is None or record.number < below]
        return sorted(found, key=attrgetter("number"), reverse=True)

    def conflicts(self, below: int | None = None) -> list[ConflictRecord]:
        """Return the conflicts whose number is lower than `below`, newest first."""
        numbers = sorted(self._conflicts, reverse=True)
        return [self._conflicts[number] for number in numbers if below is None or number < below]

    def open_conflicts(self) -> Iterator[ConflictRecord]:
        """Iterate over the unresolved conflicts, oldest first."""
        numbers = chain.from_iterable(self._store.reconciliation.index.disputed.values())
        return (self._conflicts[number] for number in sorted(numbers))

    @property
    def open_count(self) -> int:
        """Number of unresolved conflicts."""
        return open_count(self._store)
