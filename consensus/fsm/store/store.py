"""The store: replicated tables, their in-memory indexes, and the output of the current log entry.

Invariants:
- Tasks change only through `attach`, `detach` and `tasks.transitions`, which keeps indexes consistent with tables.
- No decision depends on dictionary order. Code orders by `seq`, `end_seq` or name.
"""

from array import array
from bisect import bisect_left, insort
from collections import deque
from sys import intern
from typing import Any

import msgspec

from quorate.consensus.fsm.records.blobs import BlobIndex
from quorate.consensus.fsm.records.conflicts import ConflictIndex
from quorate.consensus.fsm.records.coordination import BarrierIndex, LockIndex, LockTicket, VoteIndex, VoteRecord
from quorate.consensus.fsm.records.core import (
    NotifyState,
    PeerFailure,
    StateCounters,
    StoppingAttempt,
    Tombstone,
)
from quorate.consensus.fsm.records.kv import CheckpointIndex, KvIndex
from quorate.consensus.fsm.records.resources import BreakerIndex
from quorate.consensus.fsm.records.schedules import ScheduleIndex, ScheduleRecord
from quorate.consensus.fsm.records.sort_keys import SortedInts
from quorate.consensus.fsm.records.sorted_index import SortedIndex, UniqueSortedIndex
from quorate.consensus.fsm.records.workflows import RetainedJournals, WorkflowRecord
from quorate.consensus.fsm.store.indexes import IdempotencyIndex, ResourceUsage, TaskTimers
from quorate.consensus.fsm.store.ready_queue import ReadyQueue
from quorate.consensus.fsm.store.tables import Tables
from quorate.consensus.fsm.store.task_records import TaskLookup
from quorate.consensus.fsm.store.throttles import ThrottleIndex, key_of
from quorate.consensus.protocol.commands import Limits
from quorate.consensus.protocol.events import Event
from quorate.consensus.protocol.levels import OLDEST
from quorate.conversion.blobs import REFERENCE_MARKER
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.lifecycle import DIVERGED
from quorate.scheduling.model.task import State, Task, TaskId, UniqueKey, all_arguments, live_bytes_of, unique_key_of

HELD = State.HELD
READY = State.READY
RUNNING = State.RUNNING
SCHEDULED = State.SCHEDULED
PARKED_REASONS = frozenset({"needs_intervention", "quarantined", DIVERGED, "journal_full"})
"""The reasons for which the cluster, rather than a client, holds a task."""


class NamespaceCounts(msgspec.Struct, gc=False):
    """The number of unfinished tasks in a namespace, and how many of them are ready and running."""

    live: int = 0
    ready: int = 0
    running: int = 0
    workflows: int = 0
    """How many of them are workflows that have started."""
    by_queue: dict[str, int] = {}
    """Task counts, keyed by the state name concatenated with the queue name.

    The keys are unambiguous, because no state name is a prefix of another.
    """


def _add_count(counts: dict[Any, int], key: object, change: int) -> None:
    counts[key] = counts.get(key, 0) + change
    if not counts[key]:
        del counts[key]


class Store(Tables):
    """The replicated tables together with their indexes."""

    def __init__(self) -> None:  # noqa: PLR0915 - one statement for each index
        super().__init__()
        self.now = StateCounters()
        """The current log position, times and sequence numbers. This is the single record of the `counters` table."""
        self.counters.put("", self.now)
        self.bounds = Limits()
        """The cluster-wide limits. This is the single record of the `limits` table."""
        self.limits.put("", self.bounds)
        # Indexes, rebuilt on restore.
        self.by_seq: TaskLookup = self.tasks.records.by_seq
        self.seqs = self.tasks.records.seqs
        self.keys = self.tasks.keys
        self.unique_keys: dict[UniqueKey, list[int]] = {}
        """For each unique key, the sorted `seq` of the unfinished tasks that have it.

        A key has two tasks while a debounced task waits for the previous one, while a handler's result replaces its own
        task, or if a result from a minority partition revives an ended task.
        """
        self.dependents: dict[TaskId, array[int]] = {}
        """For each task, the sorted `seq` of the unfinished tasks that depend on it."""
        self.children: dict[TaskId, SortedInts] = {}
        """For each task, the `seq` of the unfinished tasks whose parent it is."""
        self.descendants: dict[TaskId, SortedInts] = {}
        """For each task, the `seq` of the unfinished tasks whose root it is."""
        self.running: dict[str, dict[TaskId, Task]] = {}
        self.stopping_counts: dict[TaskId | UniqueKey, int] = {}
        """The number of stopping attempts by task and by unique key."""
        self.stopping_in: dict[str, int] = {}
        """The number of stopping attempts by namespace."""
        self.resource_usage = ResourceUsage()
        self.namespace_counts: dict[str, NamespaceCounts] = {}
        """Task counts for each namespace that has unfinished tasks."""
        self.parked: dict[str, dict[TaskId, str]] = {}
        """The reason of each held task or diverged workflow that needs an operator, by namespace."""
        self.ready = ReadyQueue(self.shares, self.weight_of)
        self.throttle_index = ThrottleIndex(self.throttles, self.ready, self.by_seq)
        self.timers = TaskTimers()
        self.schedule_index = ScheduleIndex()
        self.live_bytes = 0
        self.tombstone_bytes = 0
        self.tombstone_expiry: deque[tuple[int, TaskId, int]] = deque()
        """(expiry time, task ID, completion number) for each ended task that is still stored, in expiry order."""
        self.notify_queue: deque[tuple[TaskId, int]] = deque()
        """(task ID, `end_seq`) of ended tasks whose dependents are not all notified yet, oldest first."""
        self.value_index = KvIndex()
        self.blob_index = BlobIndex(self.blobs.records)
        self.checkpoint_index = CheckpointIndex(self.blob_index)
        self.retained_journals = RetainedJournals()
        self.abandoning: UniqueSortedIndex[TaskId] = UniqueSortedIndex()
        """The keys of the `abandoned` records that have children to cancel."""
        self.lock_index = LockIndex()
        self.barrier_index = BarrierIndex()
        self.vote_index = VoteIndex()
        self.breaker_index = BreakerIndex()
        self.idempotency_index = IdempotencyIndex()
        self.conflict_index = ConflictIndex(self.blob_index)
        self.recovering: dict[TaskId, int] = {}
        """Maps each task that a peer failure interrupted to the ID of that failure, until the task runs again."""
        # State of the entry being applied.
        self.level: int = OLDEST
        """The cluster's feature level (protocol version) before the current log entry.

        Guard any change to the behavior of `apply` with `if store.level >= N`. The log entry that raises the level is
        itself applied at the old level, so that old and new releases agree on its result.
        """
        self.events: list[Event] = []
        self.rows: list[Task] = []
        """The tasks that ended in the current log entry, to be written to history."""
        self.newly_purged: list[int] = []
        """The completion sequence numbers (`end_seq`) purged by the current log entry."""
        self.early_notifications = 0
        """The number of notification steps that the claims in the current log entry have performed."""
        self.changed_peers: list[str] = []
        """The peers whose sessions the current log entry opened, opened again or ended."""
        self.changed_clients: list[str] = []
        self.is_routine = True
        """The same for client sessions."""
        self.changed_blobs: list[str] = []
        """The blobs whose records the current log entry changed or deleted."""
        self.stale_priorities: dict[TaskId, None] = {}
        """The tasks whose inherited priority must be recomputed once the current log entry has been applied."""

    def weight_of(self, namespace: str, queue: str) -> int:
        """Return the fair-share weight of a queue, or of the namespace itself if `queue` is ""."""
        known = self.namespaces.records.get(namespace)
        if known is None:
            return 1
        return known.queues.get(queue, 1) if queue else known.weight

    def live_in(self, namespace: str) -> int:
        """Return the number of unfinished tasks in a namespace."""
        counts = self.namespace_counts.get(namespace)
        return 0 if counts is None else counts.live

    def ready_in(self, namespace: str) -> int:
        counts = self.namespace_counts.get(namespace)
        return 0 if counts is None else counts.ready

    def running_in(self, namespace: str) -> int:
        counts = self.namespace_counts.get(namespace)
        return 0 if counts is None else counts.running

    def attempts_in(self, namespace: str) -> int:
        """Return the number of running and stopping attempts, which count against the namespace's quota."""
        return self.running_in(namespace) + self.stopping_in.get(namespace, 0)

    @property
    def wall_ms(self) -> int:
        """The Unix time of the current log entry's timestamp."""
        return wall_ms_of(self.now.stamp)

    @property
    def scheduling_ms(self) -> int:
        """The Unix time with which start times, deadlines and occurrences of schedules are compared."""
        return max(0, wall_ms_of(self.now.stamp) - self.now.adjustments.setback_ms)

    @property
    def age(self) -> int:
        """The cluster's monotonic time plus its downtime, in milliseconds. Delays and retention use it."""
        return self.now.elapsed + self.now.adjustments.downtime_ms

    def attach(self, task: Task) -> None:
        """Add a new or retried task to the indexes that do not depend on its state.

        The caller must then set the task's state and call `enter`, which updates the per-state indexes.
        """
        task.handler, task.namespace, task.queue = intern(task.handler), intern(task.namespace), intern(task.queue)
        counts = self.namespace_counts.get(task.namespace)
        if counts is None:
            counts = self.namespace_counts[task.namespace] = NamespaceCounts()
        counts.live += 1
        counts.workflows += task.runtime is not None and task.runtime.has_journal
        if task.key:
            self.keys[task.namespace, task.key] = task.id
        if task.options is not None or REFERENCE_MARKER in task.args:
            self.blob_index.count(all_arguments(task), 1)
        if task.options is None:
            self.live_bytes += live_bytes_of(task) if task.labels else len(task.args)
        else:
            self.live_bytes += live_bytes_of(task)
            self.throttle_index.attach(task)
            self.timers.watch(task)
            if (unique_key := unique_key_of(task)) is not None:
                insort(self.unique_keys.setdefault(unique_key, []), task.seq)
            if task.options.schedule:
                self.schedule_index.begin(task, task.options.schedule, self.schedules.records)
        if task.lineage is not None:
            self.children.setdefault(task.lineage.parent, SortedIndex()).add(task.seq)
            self.descendants.setdefault(task.lineage.root, SortedIndex()).add(task.seq)
        if self.conflict_index.awaiting:
            self.conflict_index.mark_live(task.id)
        if task.after:
            self._attach_dependent(task)

    def _attach_dependent(self, task: Task) -> None:
        for dependency in task.after:
            waiting = self.dependents.get(dependency)
            if waiting is None:
                live = self.tasks.records.get(dependency)  # Its ID is the same string as the table's key.
                self.dependents[dependency if live is None else live.id] = array("q", (task.seq,))
            elif waiting[-1] < task.seq:
                waiting.append(task.seq)
            else:
                insort(waiting, task.seq)

    def detach(self, task: Task) -> None:
        """Remove an ended task from the indexes, except for its idempotency key, which passes to its tombstone."""
        if task.key:
            self.keys.discard_hash(task)
        if task.options is not None or REFERENCE_MARKER in task.args:
            self.blob_index.count(all_arguments(task), -1)
        counts = self.namespace_counts[task.namespace]
        counts.live -= 1
        counts.workflows -= task.runtime is not None and task.runtime.has_journal
        if not counts.live:
            del self.namespace_counts[task.namespace]
        if task.options is None:
            self.live_bytes -= live_bytes_of(task) if task.labels else len(task.args)
        else:
            self.live_bytes -= live_bytes_of(task)
            self.throttle_index.detach(task)
            self.timers.unwatch(task)
            if (unique_key := unique_key_of(task)) is not None:
                self.unique_keys[unique_key].remove(task.seq)
                if not self.unique_keys[unique_key]:
                    del self.unique_keys[unique_key]
            if task.options.schedule:
                self.schedule_index.end(task, task.options.schedule, self.schedules.records)
        if task.lineage is not None:
            _remove_seq(self.children, task.lineage.parent, task.seq)
            _remove_seq(self.descendants, task.lineage.root, task.seq)
        if self.conflict_index.awaiting:
            self.conflict_index.mark_ended(task.id)
        for dependency in task.after:
            waiting = self.dependents[dependency]
            del waiting[bisect_left(waiting, task.seq)]
            if not waiting:
                del self.dependents[dependency]

    def enter(self, task: Task) -> None:
        """Add a task to the indexes for its current state."""
        state = task.state
        name = state + task.queue
        counts = self.namespace_counts[task.namespace]
        counts.by_queue[name] = counts.by_queue.get(name, 0) + 1
        if state is READY:
            counts.ready += 1
            if task.options is None and not self.stopping_counts:
                self.ready.add(task)
            else:
                self._enter_ready(task)
        elif state is RUNNING:
            counts.running += 1
            self.running.setdefault(task.peer, {})[task.id] = task
            self.resource_usage.count_attempt(task, 1)
            if task.options is not None:
                self._enter_running(task)
            if task.due_ms:
                self.timers.add(task)
        elif state is SCHEDULED:
            self.timers.add(task)
        if task.reason in PARKED_REASONS and (state is HELD or (task.reason == DIVERGED and state is not RUNNING)):
            self.parked.setdefault(task.namespace, {})[task.id] = task.reason

    def leave(self, task: Task) -> None:
        """Remove a task from the indexes for its current state. Call this before changing the state."""
        state = task.state
        name = state + task.queue
        counts = self.namespace_counts[task.namespace]
        left = counts.by_queue[name] - 1
        if left:
            counts.by_queue[name] = left
        else:
            del counts.by_queue[name]
        if state is READY:
            counts.ready -= 1
            if task.options is None and not self.stopping_counts:
                self.ready.remove(task)
            else:
                self._leave_ready(task)
        elif state is RUNNING:
            counts.running -= 1
            held = self.running[task.peer]
            del held[task.id]
            if not held:
                del self.running[task.peer]
            self.resource_usage.count_attempt(task, -1)
            if task.options is not None:
                self._leave_running(task)
            if task.due_ms:
                self.timers.remove(task)
        elif state is SCHEDULED:
            self.timers.remove(task)
        if task.namespace in self.parked:
            self._leave_parked(task)

    def _leave_parked(self, task: Task) -> None:
        parked = self.parked[task.namespace]
        parked.pop(task.id, None)
        if not parked:
            del self.parked[task.namespace]

    def awaits_stop(self, task: Task) -> bool:
        """Return whether a stopping attempt keeps a task from starting. Such a task is not in the ready queue."""
        counts = self.stopping_counts
        return bool(counts) and (task.id in counts or unique_key_of(task) in counts)

    def count_stopping(self, attempt: StoppingAttempt, change: int) -> None:
        """Add a stopping attempt to the indexes if `change` is 1, or remove it if `change` is -1."""
        seqs = self.unique_keys.get(attempt.unique_key, []) if attempt.unique_key else []
        tasks = [self.by_seq[seq] for seq in seqs] if seqs else [self.tasks.records.get(attempt.task)]
        ready = [task for task in tasks if task is not None and task.state is READY]
        for task in ready:
            self._leave_ready(task)
        _add_count(self.stopping_counts, attempt.task, change)
        if attempt.unique_key:
            _add_count(self.stopping_counts, attempt.unique_key, change)
        for task in ready:
            self._enter_ready(task)
        _add_count(self.stopping_in, attempt.namespace, change)
        self.resource_usage.count_resources(attempt.peer, attempt.requires, change)
        if attempt.throttle is not None:
            self.throttle_index.count_stopping((attempt.namespace, attempt.throttle), change)

    def _enter_ready(self, task: Task) -> None:
        if self.awaits_stop(task):
            return
        throttle_key = key_of(task)
        if throttle_key is None:
            self.ready.add(task)
        else:
            self.throttle_index.enter_ready(task, throttle_key)

    def _leave_ready(self, task: Task) -> None:
        if self.awaits_stop(task):
            return
        throttle_key = key_of(task)
        if throttle_key is None:
            self.ready.remove(task)
        else:
            self.throttle_index.leave_ready(task, throttle_key)

    def _enter_running(self, task: Task) -> None:
        self.resource_usage.count_resources(task.peer, task.options.requires if task.options else {}, 1)
        throttle_key = key_of(task)
        if throttle_key is not None:
            self.throttle_index.enter_running(throttle_key)

    def _leave_running(self, task: Task) -> None:
        self.resource_usage.count_resources(task.peer, task.options.requires if task.options else {}, -1)
        throttle_key = key_of(task)
        if throttle_key is not None:
            self.throttle_index.leave_running(throttle_key)

    def is_workflow(self, handler: str) -> bool:
        """Return whether a handler was most recently declared as a workflow."""
        record = self.handlers.records.get(handler)
        return record is not None and record.declared is not None and record.declared.is_workflow

    def count_journal(self, record: WorkflowRecord, change: int) -> None:
        """Add a journal to the indexes if `change` is 1, or remove it if `change` is -1."""
        if record.until_elapsed:
            self.retained_journals.count(record, change)
        else:
            self.live_bytes += change * record.size_bytes

    def attach_failure(self, failure: PeerFailure) -> None:
        self.recovering.update(dict.fromkeys(failure.open, failure.number))

    def attach_ticket(self, ticket: LockTicket) -> None:
        self.live_bytes += len(ticket.data)
        self.lock_index.attach(ticket, self.primitives.records[ticket.address].limit)

    def detach_ticket(self, ticket: LockTicket) -> None:
        """Remove a lock holder or waiter from the indexes. Call this before changing the record."""
        self.live_bytes -= len(ticket.data)
        self.lock_index.detach(ticket, self.primitives.records[ticket.address].limit)

    def attach_vote(self, vote: VoteRecord) -> None:
        self.live_bytes += vote.size
        self.vote_index.add(vote)

    def detach_vote(self, vote: VoteRecord) -> None:
        """Remove a vote from the indexes. Call this before deleting the record."""
        self.live_bytes -= vote.size
        self.vote_index.remove(vote)

    def lease_in_use(self, lease: str) -> bool:
        """Return whether a client session or attempt owns any locks, barrier arrivals or key-value entries."""
        return lease in self.lock_index.by_lease or lease in self.value_index.by_lease

    def orphan(self, lease: str) -> bool:
        """Queue the locks, barrier arrivals and key-value entries of an ended session or attempt for removal.

        Return False if it owns none.
        """
        tickets, values = self.lock_index.by_lease.get(lease, ()), self.value_index.by_lease.get(lease, ())
        self.lock_index.orphans.update(tickets)
        self.value_index.orphans.update(values)
        return bool(tickets or values)

    def attach_schedule(self, schedule: ScheduleRecord) -> None:
        """Index a new or changed schedule."""
        self.live_bytes += len(schedule.spec.task.args)
        self.blob_index.count(all_arguments(schedule.spec.task), 1)
        self.schedule_index.add(schedule)

    def detach_schedule(self, schedule: ScheduleRecord) -> None:
        """Remove a schedule from the indexes. Call this before changing the record."""
        self.live_bytes -= len(schedule.spec.task.args)
        self.blob_index.count(all_arguments(schedule.spec.task), -1)
        self.schedule_index.remove(schedule)

    def attach_tombstone(self, tombstone: Tombstone) -> None:
        if tombstone.result and REFERENCE_MARKER in tombstone.result:
            self.blob_index.count(tombstone.result, 1)
        self.live_bytes += tombstone.size
        self.tombstone_bytes += tombstone.payload_bytes
        if self.tombstone_bytes > self.bounds.tombstone_bytes:
            self.timers.expect(0)  # Older tombstones now expire early.
        if tombstone.key:
            self.keys[tombstone.namespace, tombstone.key] = tombstone.id
        if tombstone.end_seq:
            self.tombstone_expiry.append((tombstone.until_elapsed, tombstone.id, tombstone.end_seq))
            self.timers.expect(tombstone.until_elapsed)
        if tombstone.notify_state is NotifyState.PENDING:
            self.notify_queue.append((tombstone.id, tombstone.end_seq))

    def detach_tombstone(self, tombstone: Tombstone) -> None:
        if tombstone.result and REFERENCE_MARKER in tombstone.result:
            self.blob_index.count(tombstone.result, -1)
        self.live_bytes -= tombstone.size
        self.tombstone_bytes -= tombstone.payload_bytes
        if tombstone.key:
            del self.keys[tombstone.namespace, tombstone.key]

    def sort_queues(self) -> None:
        """Sort the FIFO queues after a restore, which loads records in arbitrary order."""
        self.idempotency_index.sort()
        self.tombstone_expiry = deque(sorted(self.tombstone_expiry, key=lambda waiting: waiting[2]))
        self.notify_queue = deque(sorted(self.notify_queue, key=lambda waiting: waiting[1]))


def _remove_seq(index: dict[TaskId, SortedInts], key: TaskId, seq: int) -> None:
    index[key].remove(seq)
    if not index[key]:
        del index[key]
