"""The store: replicated tables, their in-memory indexes, and the output of the current log entry.

Invariants:
- Each table updates the indexes of its own records. The exception is the task table, for speed: tasks change only
  through `attach`, `detach`, `enter` and `leave`.
- No decision depends on dictionary order. Code orders by `seq`, `end_seq` or name.
"""

from array import array
from bisect import bisect_left
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from operator import attrgetter
from sys import intern
from typing import Any

import msgspec

from quorate.consensus.fsm.records.archives import ArchiveCopy, RecentRecord, RestoredPart
from quorate.consensus.fsm.records.backlogs import BacklogIndex, BacklogSignal
from quorate.consensus.fsm.records.blobs import BlobIndex, BlobRecord, HistoryBlobs
from quorate.consensus.fsm.records.conflicts import ConflictIndex, ConflictRecord, EpisodeKey, ReconciliationRecord
from quorate.consensus.fsm.records.coordination import (
    Address,
    BarrierArrival,
    BarrierGeneration,
    BarrierIndex,
    ClientSession,
    LockIndex,
    LockTicket,
    Primitive,
    VoteRecord,
)
from quorate.consensus.fsm.records.core import (
    HandlerRecord,
    JoinTokenRecord,
    NotifyState,
    PeerFailure,
    PeerLoss,
    PeerSession,
    ProposalResults,
    ProposerRecord,
    PurgedBlock,
    ShardRecord,
    StateCounters,
    StoppingAttempt,
    Tombstone,
)
from quorate.consensus.fsm.records.history import EarlyExpiry, HistoryIndex, HistoryShare
from quorate.consensus.fsm.records.kv import KvIndex, KvRecord, TaskCheckpoints
from quorate.consensus.fsm.records.resources import (
    Breaker,
    BreakerIndex,
    Key,
    NamespaceRecord,
    PauseRecord,
    RolloutRecord,
    RunTime,
    ShareKey,
    ThrottleState,
    VirtualTime,
)
from quorate.consensus.fsm.records.schedules import ScheduleIndex, ScheduleRecord
from quorate.consensus.fsm.records.sorted_index import Counts, Groups, LargeGroups, Lookup, SortedIndex
from quorate.consensus.fsm.records.staging import StagedTask, StagingIndex, StagingRecord, StagingState
from quorate.consensus.fsm.records.updates import UPDATE_BYTES, UpdateIndex, UpdateRecord
from quorate.consensus.fsm.records.workflows import AbandonedChildren, JournalChunk, NextRun, WorkflowRecord
from quorate.consensus.fsm.store.indexes import ResourceUsage, TaskTimers
from quorate.consensus.fsm.store.ready_queue import ReadyQueue
from quorate.consensus.fsm.store.tables import AnyTable, StateTable, Tables, TaskTable
from quorate.consensus.fsm.store.throttles import ThrottleIndex, held_key_of, key_of, queue_key_of
from quorate.consensus.protocol.commands import Applied, Limits, OwnerRecord, Rejection
from quorate.consensus.protocol.commands.entry import SessionCommand
from quorate.consensus.protocol.events import Event
from quorate.consensus.protocol.levels import OLDEST
from quorate.conversion.blobs import REFERENCE_MARKER
from quorate.conversion.plain import has_marker
from quorate.scheduling.model import ulid
from quorate.scheduling.model.configs import TaskConfigRecord
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.history import ArchivedRecord, HistoryRow, ShareId
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.lifecycle import RETRIED_HOLDS, is_held
from quorate.scheduling.model.task import (
    State,
    Task,
    TaskId,
    UniqueKey,
    all_arguments,
    live_bytes_of,
    unique_key_of,
)

HELD, SCHEDULED, BLOCKED, READY, RUNNING, SUCCEEDED, FAILED, CANCELLED = State
PENDING, COMPLETE = NotifyState.PENDING, NotifyState.COMPLETE
"""Reading a global is several times faster than reading a member of an enum."""
ResultsKey = tuple[str, int, int]
ChunkKey = tuple[TaskId, int]
Scope = tuple[str, str]
"""The kind and name of a set of ready tasks: those that a pause can apply to, or `RESOURCES_SCOPE`."""
CLUSTER_SCOPE: Scope = ("cluster", "")
RESOURCES_SCOPE: Scope = ("resources", "")
"""The tasks that compete for the resources of peers."""
MAX_UNHASHED = 4_096
"""The state hash is updated once a table has more than this many changed records.

Deferring the update saves work, because a task that is created and deleted between two updates is never hashed. The
limit bounds the time for which an update blocks the event loop.
"""
PARKED_REASONS = frozenset({"needs_intervention", "quarantined", "journal_full", "deadlocked", *RETRIED_HOLDS})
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


NO_TASKS = NamespaceCounts()


class ApplyResult(msgspec.Struct):
    """The output of applying one log entry."""

    events: list[Event] = []
    results: list[tuple[str, int, int, Applied]] = []
    """The result of each proposed operation in the log entry, including retransmitted operations.

    Each tuple is (proposing peer, its incarnation, operation number, result). The incarnation increases each time the
    peer restarts.
    """
    ended: list[Task] = []
    """Final records of the tasks that ended, in order, to be written to history."""
    archived: list[ArchivedRecord] = []
    """The other new rows of the history, in order."""
    purged: list[int] = []
    """The completion sequence numbers (`end_seq`) of the rows to delete from the history."""
    expired_early: list[EarlyExpiry] = []
    changed_peers: list[str] = []
    """The peers whose sessions were opened, opened again or ended."""
    changed_clients: list[str] = []
    """The client sessions that were opened, opened again or ended."""
    changed_blobs: list[str] = []
    """The blobs whose records were changed or deleted."""
    journal_news: dict[TaskId, int] = {}
    """The running workflows that have received events from outside, each with the position of the first."""
    settled_updates: list[int] = []
    """The numbers of the updates that are no longer pending."""
    uncached: list[TaskId] = []
    """The workflows whose `cached_fence` was cleared."""
    published: list[TaskId] = []
    """The workflows whose published values have changed."""

    @property
    def history_rows(self) -> list[HistoryRow]:
        """All new rows of the history, in order."""
        if not self.archived:
            return list(self.ended)
        return sorted([*self.ended, *self.archived], key=attrgetter("end_seq"))


class Store(Tables):
    """The replicated tables together with their indexes."""

    def __init__(self) -> None:  # noqa: PLR0915 - one statement for each index
        self.unique_keys: Groups[UniqueKey, int] = Groups()
        """For each unique key, the `seq` of the unfinished tasks that have it and are not in `key_queues`.

        A key has two tasks while a debounced task waits for the previous one, while a handler's result replaces its own
        task, or if a result from a minority partition revives an ended task.
        """
        self.key_queues: LargeGroups[UniqueKey, tuple[int, int]] = LargeGroups()
        """For each unique key, the `key_turn` and `seq` of the tasks that wait until no other task has it."""
        self.dependents: dict[TaskId, array[int]] = {}
        """For each task, the sorted `seq` of the unfinished tasks that depend on it."""
        self.children: LargeGroups[TaskId, int] = LargeGroups()
        """For each task, the `seq` of the unfinished tasks whose parent it is."""
        self.descendants: LargeGroups[TaskId, int] = LargeGroups()
        """For each task, the `seq` of the unfinished tasks whose root it is."""
        self.running: dict[str, dict[TaskId, Task]] = {}
        self.stopping_counts: Counts[TaskId | UniqueKey] = Counts()
        """The number of stopping attempts by task and by unique key."""
        self.stopping_in: Counts[str] = Counts()
        """The number of stopping attempts by namespace."""
        self.resource_usage = ResourceUsage()
        self.namespace_counts: dict[str, NamespaceCounts] = {}
        """Task counts for each namespace that has unfinished tasks."""
        self.parked: dict[str, dict[TaskId, str]] = {}
        """The reason of each held task or diverged workflow that needs an operator, by namespace."""
        self.held_by_root: dict[str, dict[TaskId, str]] = {}
        """The reason of each task that `is_held` and that has a parent or a schedule, by the ID of its root."""
        self.timers = TaskTimers()
        self.schedule_index = ScheduleIndex()
        self.live_bytes = 0
        self.tombstone_bytes = 0
        self.tombstone_expiry: deque[tuple[int, TaskId, int]] = deque()
        """(expiry time, task ID, completion number) for each ended task that is still stored, in expiry order."""
        self.notify_queue: SortedIndex[tuple[int, TaskId]] = SortedIndex()
        """(`end_seq`, task ID) of the ended tasks whose dependents are not all notified yet."""
        self.value_index = KvIndex()
        self.blob_index = BlobIndex()
        self.checkpoint_bytes = 0
        self.history_index = HistoryIndex()
        self.recent_names: Groups[str, int] = Groups()
        """The `end_seq` of the recent records that have each name."""
        self.recent_expiry: SortedIndex[tuple[int, int]] = SortedIndex()
        """(expiry time, `end_seq`) of each recent record."""
        self.copy_expiry: SortedIndex[tuple[int, TaskId]] = SortedIndex()
        """(expiry time, task ID) of each copy of an archive."""
        self.abandoning: SortedIndex[TaskId] = SortedIndex()
        """The keys of the `abandoned` records that have children to cancel."""
        self.staging_index = StagingIndex()
        self.update_index = UpdateIndex()
        self.backlog_index = BacklogIndex()
        self.lock_index = LockIndex()
        self.barrier_index = BarrierIndex()
        self.breaker_index = BreakerIndex()
        self.conflict_index = ConflictIndex()
        self.recovering: Lookup[TaskId, int] = Lookup()
        """Maps each task that a peer failure interrupted to the ID of that failure, until the task runs again."""
        self.changed_scopes: dict[Scope, None] = {}
        """The scopes in which the current log entry may have added or removed an obstacle to starting tasks."""
        self.changed_code: dict[Scope, None] = {}
        """Those in which it may have changed the code that tasks need or peers have. `ClaimableTasks` clears both."""

        # The tables are restored in this order, so an index may read only the tables above its own.
        self.counters = StateTable[str, StateCounters](StateCounters)
        self.limits = StateTable[str, Limits](Limits)
        self.handlers = StateTable[str, HandlerRecord](HandlerRecord, "name")
        self.sessions = StateTable[str, PeerSession](PeerSession, "peer", index=self._index_session)
        self.stopping = StateTable[TaskId, StoppingAttempt](StoppingAttempt, "task", index=self._index_stopping)
        self.client_sessions = StateTable[str, ClientSession](ClientSession, "id")
        self.proposers = StateTable[str, ProposerRecord](ProposerRecord, "peer")
        self.peer_losses = StateTable[str, PeerLoss](PeerLoss, "peer")
        self.proposal_results = StateTable[ResultsKey, ProposalResults](ProposalResults, "peer", "incarnation", "index")
        self.tombstones = StateTable[TaskId, Tombstone](Tombstone, "id", index=self._index_tombstone)
        self.tasks = TaskTable()
        self.schedules = StateTable[Key, ScheduleRecord](ScheduleRecord, "address", index=self._index_schedule)
        self.purged = StateTable[int, PurgedBlock](PurgedBlock, "block")
        self.values = StateTable[Key, KvRecord](KvRecord, "namespace", "key", index=self._index_value)
        self.checkpoints = StateTable[TaskId, TaskCheckpoints](TaskCheckpoints, "task", index=self._index_checkpoints)
        self.configs = StateTable[str, TaskConfigRecord](TaskConfigRecord, "name")
        self.breakers = StateTable[Key, Breaker](Breaker, "kind", "name", index=self._index_breaker)
        self.shares = StateTable[ShareKey, VirtualTime](VirtualTime, "kind", "namespace", "queue")
        self.namespaces = StateTable[str, NamespaceRecord](NamespaceRecord, "name", index=self._index_namespace)
        self.pauses = StateTable[Key, PauseRecord](PauseRecord, "kind", "name", index=self._index_pause)
        self.throttles = StateTable[Key, ThrottleState](ThrottleState, "namespace", "key")
        self.run_times = StateTable[str, RunTime](RunTime, "handler")
        self.primitives = StateTable[Address, Primitive](Primitive, "address", index=self.lock_index.adjust_primitive)
        self.tickets = StateTable[int, LockTicket](LockTicket, "number", index=self._index_ticket)
        self.generations = StateTable[int, BarrierGeneration](
            BarrierGeneration, "number", index=self.barrier_index.adjust_generation
        )
        self.arrivals = StateTable[int, BarrierArrival](BarrierArrival, "number", index=self._index_arrival)
        self.votes = StateTable[int, VoteRecord](VoteRecord, "number", index=self._index_vote)
        self.join_tokens = StateTable[str, JoinTokenRecord](JoinTokenRecord, "name")
        self.reconciliations = StateTable[EpisodeKey, ReconciliationRecord](
            ReconciliationRecord, "key", index=self.conflict_index.adjust_episode
        )
        self.conflicts = StateTable[int, ConflictRecord](ConflictRecord, "number", index=self._index_conflict)
        self.rollouts = StateTable[str, RolloutRecord](RolloutRecord, "name", index=self._index_rollout)
        self.failures = StateTable[int, PeerFailure](PeerFailure, "number", index=self._index_failure)
        self.shard = StateTable[str, ShardRecord](ShardRecord, index=self._index_shard)
        self.owners = StateTable[str, OwnerRecord](OwnerRecord, "namespace")
        self.workflows = StateTable[TaskId, WorkflowRecord](WorkflowRecord, "task", index=self._index_journal)
        self.journal_chunks = StateTable[ChunkKey, JournalChunk](
            JournalChunk, "task", "number", index=self._index_chunk
        )
        self.backlog_signals = StateTable[tuple[int, int], BacklogSignal](
            BacklogSignal, "backlog", "number", index=self._index_backlog_signal
        )
        self.abandoned = StateTable[TaskId, AbandonedChildren](AbandonedChildren, "parent", index=self._index_abandoned)
        self.updates = StateTable[int, UpdateRecord](UpdateRecord, "number", index=self._index_update)
        self.blobs = StateTable[str, BlobRecord](BlobRecord, "id", index=self.blob_index.adjust)
        self.history_blobs = StateTable[int, HistoryBlobs](HistoryBlobs, "end_seq", index=self.blob_index.count_history)
        self.history_shares = StateTable[ShareId, HistoryShare](HistoryShare, "id", index=self.history_index.adjust)
        self.recent_records = StateTable[int, RecentRecord](RecentRecord, "end_seq", index=self._index_recent)
        self.archive_copies = StateTable[TaskId, ArchiveCopy](ArchiveCopy, "task", index=self._index_copy)
        self.restored_parts = StateTable[ChunkKey, RestoredPart](RestoredPart, "task", "number")
        self.stagings = StateTable[TaskId, StagingRecord](
            StagingRecord, "parent", index=self.staging_index.adjust_attempt
        )
        self.staged_tasks = StateTable[TaskId, StagedTask](StagedTask, "task.id", index=self._index_staged)
        super().__init__()

        self.now = StateCounters()
        """The current log position, times and sequence numbers. This is the single record of the `counters` table."""
        self.counters.put(self.now)
        self.bounds = Limits()
        """The cluster-wide limits. This is the single record of the `limits` table."""
        self.limits.put(self.bounds)
        self.by_seq, self.seqs, self.keys = self.tasks.records.by_seq, self.tasks.records.seqs, self.tasks.keys
        self.blob_index.records = self.blobs.records
        self.ready = ReadyQueue(self.shares, self.weight_of, self._last_fence)
        self.throttle_index = ThrottleIndex(self.throttles, self.ready, self.by_seq)
        self.attach, self.detach = partial(self._index_task, 1), partial(self._index_task, -1)
        self.enter, self.leave = partial(self._index_state, 1), partial(self._index_state, -1)
        self._busiest: list[AnyTable] = [
            self.tasks,
            self.tombstones,
            self.proposal_results,
            self.journal_chunks,
            self.staged_tasks,
        ]

        # State of the entry being applied.
        self.level: int = OLDEST
        """The cluster's feature level (protocol version) before the current log entry.

        Guard any change to the behavior of `apply` with `if store.level >= N`. The log entry that raises the level is
        itself applied at the old level, so that old and new releases agree on its result.
        """
        self.output = ApplyResult()
        self.early_notifications = 0
        """The number of notification steps that the claims in the current log entry have performed."""
        self.is_routine = True
        """Whether the current log entry has only commands from `dispatch.ROUTINE`."""
        self.next_runs: list[NextRun] = []
        """The workflows to create before the next command, with their `types_digest`. They already have signals."""
        self.stale_priorities: dict[TaskId, None] = {}
        """The tasks whose inherited priority must be recomputed once the current log entry has been applied."""

    def begin_entry(self) -> None:
        """Prepare for the changes of one log entry."""
        self.counters.touch("")
        self.tasks.records.is_applying = True
        self.output = ApplyResult()
        self.level, self.early_notifications, self.is_routine = self.now.level, 0, True

    def end_entry(self) -> None:
        """Pack the tasks that were only read, and update the state hash if many records have changed."""
        self.tasks.records.is_applying = False
        self.tasks.records.trim_cache(self.tasks.touched)
        for table in self._busiest:
            if len(table.touched) > MAX_UNHASHED:
                self.rehash()

    def derive_unused_id(self, origin: TaskId, label: str) -> TaskId:
        """Return the ID for a new run of a workflow."""
        run = ulid.derive(origin, label, self.now.id_key)
        while run in self.tasks.records or run in self.tombstones.records or run in self.workflows.records:
            run = ulid.derive(run, "run", self.now.id_key)
        return run

    def next_ticket(self) -> int:
        """Return a new number for a lock request, barrier generation, barrier arrival, vote, update or signal."""
        self.now.tickets += 1
        return self.now.tickets

    def check_live_bytes(self, more_bytes: int, field: str = "") -> None:
        if self.live_bytes + more_bytes > self.bounds.live_bytes:
            raise Rejection("too_many_bytes", field=field, limit=self.bounds.live_bytes)

    def check_lookup(self, lookup_index: int) -> None:
        """Reject a command whose proposer searched the task history too early. See `StateCounters.lookup_floor`."""
        if lookup_index < self.now.lookup_floor:
            raise Rejection("stale_lookup")

    def weight_of(self, namespace: str, queue: str) -> int:
        """Return the fair-share weight of a queue, or of the namespace itself if `queue` is ""."""
        known = self.namespaces.records.get(namespace)
        if known is None:
            return 1
        return known.queues.get(queue, 1) if queue else known.weight

    def _last_fence(self) -> int:
        return self.now.fence

    def live_in(self, namespace: str) -> int:
        """Return the number of unfinished tasks in a namespace."""
        return self.namespace_counts.get(namespace, NO_TASKS).live

    def ready_in(self, namespace: str) -> int:
        return self.namespace_counts.get(namespace, NO_TASKS).ready

    def running_in(self, namespace: str) -> int:
        return self.namespace_counts.get(namespace, NO_TASKS).running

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

    def find_task(self, task: TaskId) -> Task | None:
        """Return an unfinished task, or a copy of one that has ended recently."""
        tombstone = self.tombstones.records.get(task)
        return self.tasks.records.get(task) if tombstone is None else tombstone.record

    def session_of(self, command: SessionCommand) -> PeerSession:
        """Return the session for which a command is meant, or reject the command if that session has ended."""
        session = self.sessions.records.get(command.peer)
        if session is None or session.incarnation != command.incarnation:
            raise Rejection("no_session.peer", peer=command.peer, incarnation=command.incarnation)
        return session

    def declaration_of(self, handler: str) -> Declaration | None:
        """Return the most recent declaration of a handler."""
        record = self.handlers.records.get(handler)
        return None if record is None else record.declared

    def is_workflow(self, handler: str) -> bool:
        declared = self.declaration_of(handler)
        return declared is not None and declared.is_workflow

    def awaits_stop(self, task: Task) -> bool:
        """Return whether a stopping attempt keeps a task from starting. Such a task is not in the ready queue."""
        counts = self.stopping_counts
        return bool(counts) and (task.id in counts or unique_key_of(task) in counts)

    def pass_on_unique_key(self, key: UniqueKey) -> None:
        """Give a unique key to the first task that waits for it, unless another task still has it."""
        if key in self.unique_keys or key not in self.key_queues:
            return
        task = self.by_seq[self.key_queues[key][0][1]]
        assert task.runtime is not None
        with self.reorder(task):
            self._index_unique_key(task, -1)
            task.runtime.key_turn = 0
            self._index_unique_key(task, 1)

    def forbids_overlap(self, task: Task) -> bool:
        """Return whether a task is the run of a schedule that still exists and does not allow overlapping runs."""
        namespace, _, name = task.schedule.partition("/")
        schedule = self.schedules.records.get((namespace, name))
        return schedule is not None and schedule.spec.overlap != "allow"

    def close_staging(self, task: TaskId, state: StagingState) -> None:
        """Decide about the tasks that the running attempt has staged in batches, unless that is already decided."""
        record = self.stagings.records.get(task)
        if record is not None and record.state == "open":
            with self.stagings.edit(record):
                record.state = state

    @contextmanager
    def reorder(self, task: Task) -> Iterator[None]:
        """Let the caller change what determines an unfinished task's position in the ready queue."""
        self.tasks.touch(task.id)
        if task.state is READY:
            self.leave(task)
        yield
        if task.state is READY:
            self.enter(task)

    # --- leases: a client session ID, or `<task>.<fence>` for an attempt

    def is_alive(self, lease: str) -> bool:
        task_id, dot, fence = lease.partition(".")
        if dot:
            task = self.tasks.records.get(TaskId(task_id))
            return task is not None and task.state is RUNNING and str(task.fence) == fence
        session = self.client_sessions.records.get(lease)
        return session is not None and session.state == "live"

    def check_alive(self, lease: str) -> None:
        if not self.is_alive(lease):
            raise Rejection("no_session.client", field="session", session=lease)

    def is_orphaned(self, lease: str) -> bool:
        """Return whether a lease has lost what it holds. A stopping attempt keeps it, but cannot acquire more."""
        if self.is_alive(lease):
            return False
        task_id, _, fence = lease.partition(".")
        attempt = self.stopping.records.get(TaskId(task_id))
        return attempt is None or str(attempt.fence) != fence

    def lease_in_use(self, lease: str) -> bool:
        """Return whether a lease owns any locks, barrier arrivals or key-value entries."""
        return lease in self.lock_index.by_lease or lease in self.value_index.by_lease

    def orphan(self, lease: str) -> None:
        """Queue the locks, barrier arrivals and key-value entries of an ended lease for removal."""
        for number in self.lock_index.by_lease.get(lease, ()):
            self.lock_index.orphans.include(number, True)
        for key in self.value_index.by_lease.get(lease, ()):
            self.value_index.orphans.include(key, True)

    def drop_session_if_drained(self, lease: str) -> None:
        """Delete a closed or expired client session once it owns nothing."""
        session = self.client_sessions.records.get(lease)
        if session is not None and session.state != "live" and not self.lease_in_use(lease):
            self.client_sessions.drop(lease)

    # --- indexes: each method adds a record if `change` is 1, and removes it if `change` is -1

    def _index_task(self, change: int, task: Task) -> None:
        """Update the indexes that do not depend on a task's state (`attach` and `detach`).

        The idempotency key of an ended task is not removed, because it passes to the task's tombstone.
        """
        task.handler, task.namespace, task.queue = intern(task.handler), intern(task.namespace), intern(task.queue)
        counts = self.namespace_counts.get(task.namespace)
        if counts is None:
            counts = self.namespace_counts[task.namespace] = NamespaceCounts()
        counts.live += change
        counts.workflows += change * (task.runtime is not None and task.runtime.has_journal)
        published_bytes = 0 if task.runtime is None else task.runtime.published_bytes
        if not counts.live:
            del self.namespace_counts[task.namespace]
        if task.key and change > 0:
            self.keys[task.namespace, task.key] = task.id
        elif task.key:
            self.keys.discard_hash(task)
        request_bytes = live_bytes_of(task) if task.options or task.labels else len(task.args)
        self.live_bytes += change * (request_bytes + published_bytes)
        if task.options is not None or has_marker(task.args, REFERENCE_MARKER):
            self.blob_index.count(task.id, all_arguments(task), change)
        if task.options is not None:
            self.throttle_index.adjust(task, change)
            self.throttle_index.adjust_holder(held_key_of(task), task.id, change)
            self.timers.adjust_limits(task, change)
            self._index_unique_key(task, change)
            if task.options.schedule:
                self.schedule_index.adjust_task(task, self.schedules.records, change)
        if task.lineage is not None:
            self.children.adjust(task.lineage.parent, task.seq, change)
            self.descendants.adjust(task.lineage.root, task.seq, change)
        for number in self.conflict_index.awaiting.get(task.id, ()):
            self.conflict_index.due.include(number, change < 0)
        if task.after:
            self._index_dependent(task, change)

    def _index_unique_key(self, task: Task, change: int) -> None:
        if (key := unique_key_of(task)) is None:
            return
        if task.key_turn:
            self.key_queues.adjust(key, (task.key_turn, task.seq), change)
        else:
            self.unique_keys.adjust(key, task.seq, change)

    def _index_dependent(self, task: Task, change: int) -> None:
        for dependency in task.after:
            waiting = self.dependents.get(dependency)
            if waiting is None:
                live = self.tasks.records.get(dependency)  # Its ID is the same string as the table's key.
                self.dependents[dependency if live is None else live.id] = array("q", (task.seq,))
            elif change > 0:
                waiting.insert(len(waiting) if waiting[-1] < task.seq else bisect_left(waiting, task.seq), task.seq)
            elif len(waiting) > 1:
                del waiting[bisect_left(waiting, task.seq)]
            else:
                del self.dependents[dependency]

    def _index_state(self, change: int, task: Task) -> None:
        """Update the indexes for a task's current state. Call `leave` before changing the state, and `enter` after."""
        state = task.state
        name = state + task.queue
        counts = self.namespace_counts[task.namespace]
        count = counts.by_queue[name] = counts.by_queue.get(name, 0) + change
        if not count:
            del counts.by_queue[name]
        if state is READY:
            counts.ready += change
            if task.options is None and not self.stopping_counts:
                self.ready.adjust(task, change)
            else:
                self._index_ready(task, change)
        elif state is RUNNING:
            counts.running += change
            _adjust_nested(self.running, task.peer, task.id, task if change > 0 else None)
            handler = task.handler if task.runtime is None else task.current_handler
            self.resource_usage.attempts.adjust((task.peer, handler), change)
            if task.namespace in self.namespaces.records:
                self._note_quota_usage(task.namespace)
            if task.options is not None:
                self._count_resources(task.peer, task.options.requires, change)
                self.throttle_index.adjust_holder(key_of(task), task.id, change)
        if state is SCHEDULED or (state is RUNNING and task.due_ms):
            self.timers.adjust(task, change)
        if change < 0 and task.namespace in self.parked:
            _adjust_nested(self.parked, task.namespace, task.id, None)
        elif change > 0 and task.reason in PARKED_REASONS:
            _adjust_nested(self.parked, task.namespace, task.id, task.reason if is_held(task) else None)
        if state is HELD or self.parked or self.held_by_root:
            self._index_held(task, change)

    def _index_held(self, task: Task, change: int) -> None:
        if task.lineage is None and not task.schedule:
            return
        is_listed = change > 0 and is_held(task)
        root = task.id if task.lineage is None else task.lineage.root
        _adjust_nested(self.held_by_root, root, task.id, task.reason if is_listed else None)

    def _index_ready(self, task: Task, change: int) -> None:
        if task.key_turn or self.awaits_stop(task):
            return
        if (throttle_key := queue_key_of(task)) is None:
            self.ready.adjust(task, change)
        else:
            self.throttle_index.adjust_ready(task, throttle_key, change)

    def _index_stopping(self, attempt: StoppingAttempt, change: int) -> None:
        seqs = self.unique_keys.get(attempt.unique_key, []) if attempt.unique_key else []
        tasks = [self.by_seq[seq] for seq in seqs] if seqs else [self.tasks.records.get(attempt.task)]
        ready = [task for task in tasks if task is not None and task.state is READY]
        for task in ready:
            self._index_ready(task, -1)
        self.stopping_counts.adjust(attempt.task, change)
        if attempt.unique_key:
            self.stopping_counts.adjust(attempt.unique_key, change)
        for task in ready:
            self._index_ready(task, 1)
        self.stopping_in.adjust(attempt.namespace, change)
        if attempt.schedule:
            self.schedule_index.adjust_run(attempt.schedule, attempt.task, self.schedules.records, change)
        self._note_quota_usage(attempt.namespace)
        self._count_resources(attempt.peer, attempt.requires, change)
        if attempt.throttle is not None:  # The attempt keeps its throttle even if its task has ended.
            self.throttle_index.adjust_holder((attempt.namespace, attempt.throttle), attempt.task, change)

    def _note_quota_usage(self, namespace: str) -> None:
        """Record a change if the attempt that has just been counted or released can have crossed a quota."""
        known = self.namespaces.records.get(namespace)
        if known is not None and 0 < known.running <= self.attempts_in(namespace) + 1:
            self.changed_scopes["namespace", namespace] = None

    def _count_resources(self, peer: str, requires: Mapping[str, int], change: int) -> None:
        if requires:
            self.resource_usage.count_resources(peer, requires, change)
            self.changed_scopes[RESOURCES_SCOPE] = None

    def _note_obstacle(self, kind: str, name: str) -> None:
        """Record a change of a pause or circuit breaker. That of a peer can concern any task."""
        self.changed_scopes[CLUSTER_SCOPE if kind == "peer" else (kind, name)] = None

    def _index_pause(self, pause: PauseRecord, _change: int) -> None:
        self._note_obstacle(pause.kind, pause.name)

    def _index_breaker(self, breaker: Breaker, change: int) -> None:
        self.breaker_index.adjust(breaker, change)
        if breaker.state != "closed":
            self._note_obstacle(breaker.kind, breaker.name)

    def _index_namespace(self, namespace: NamespaceRecord, _change: int) -> None:
        self.changed_scopes["namespace", namespace.name] = None

    def _index_shard(self, _shard: ShardRecord, _change: int) -> None:
        self.changed_scopes[CLUSTER_SCOPE] = None

    def _index_session(self, _session: PeerSession, _change: int) -> None:
        self.changed_scopes[CLUSTER_SCOPE] = self.changed_code[CLUSTER_SCOPE] = None

    def _index_rollout(self, rollout: RolloutRecord, _change: int) -> None:
        self.changed_scopes["handler", rollout.name] = self.changed_code["handler", rollout.name] = None

    def _index_tombstone(self, tombstone: Tombstone, change: int) -> None:
        if tombstone.result and REFERENCE_MARKER in tombstone.result:
            self.blob_index.count(tombstone.id, tombstone.result, change)
        self.live_bytes += change * tombstone.size
        self.tombstone_bytes += change * tombstone.payload_bytes
        if tombstone.notify_state is PENDING:
            self.notify_queue.adjust((tombstone.end_seq, tombstone.id), change)
        if change < 0:
            if tombstone.key:
                del self.keys[tombstone.namespace, tombstone.key]
            return
        if tombstone.key:
            self.keys[tombstone.namespace, tombstone.key] = tombstone.id
        if tombstone.end_seq:
            self.tombstone_expiry.append((tombstone.until_elapsed, tombstone.id, tombstone.end_seq))
        self._expect_removal(tombstone.until_elapsed)

    def _index_recent(self, recent: RecentRecord, change: int) -> None:
        row = recent.row
        self.tombstone_bytes += change * (len(row.name) + len(row.data))
        self.recent_expiry.adjust((recent.until_elapsed, row.end_seq), change)
        if row.name:
            self.recent_names.adjust(row.name, row.end_seq, change)
        if change > 0:
            self._expect_removal(recent.until_elapsed)

    def _index_copy(self, copy: ArchiveCopy, change: int) -> None:
        self.tombstone_bytes += change * copy.size_bytes
        self.live_bytes += change * copy.size_bytes
        self.copy_expiry.adjust((copy.until_elapsed, copy.task), change)
        for dependency in copy.dependencies:
            self.blob_index.count(copy.task, dependency.result or b"", change)
        if change > 0:
            self._expect_removal(copy.until_elapsed)

    def _expect_removal(self, until_elapsed: int) -> None:
        # Above the limit, the older tombstones, records and copies expire early.
        self.timers.expect(0 if self.tombstone_bytes > self.bounds.tombstone_bytes else until_elapsed)

    def _index_schedule(self, schedule: ScheduleRecord, change: int) -> None:
        self.live_bytes += change * len(schedule.spec.task.args)
        self.blob_index.count(f"schedule:{schedule.full_name}", all_arguments(schedule.spec.task), change)
        self.schedule_index.adjust(schedule, change)

    def _index_value(self, value: KvRecord, change: int) -> None:
        index = self.value_index
        index.size += change * value.size
        index.keys.adjust(value.namespace, value.key, change)
        if value.until:
            index.expiring.adjust((value.until, value.address), change)
        if value.session:
            index.by_lease.adjust(value.session, value.address, change)
            index.orphans.include(value.address, change > 0 and self.is_orphaned(value.session))

    def _index_checkpoints(self, record: TaskCheckpoints, change: int) -> None:
        self.checkpoint_bytes += 0 if record.is_closed else change * record.size
        self.blob_index.count(record.task, b"".join([saved.state for saved in record.saved]), change)

    def _index_ticket(self, ticket: LockTicket, change: int) -> None:
        self.live_bytes += change * len(ticket.data)
        self.lock_index.adjust_ticket(ticket, self.primitives.records[ticket.address].limit, change)
        self._index_lease(ticket, change)

    def _index_arrival(self, arrival: BarrierArrival, change: int) -> None:
        self.barrier_index.adjust_arrival(arrival, change)
        if arrival.lease:
            self._index_lease(arrival, change)

    def _index_lease(self, record: LockTicket | BarrierArrival, change: int) -> None:
        self.lock_index.by_lease.adjust(record.lease, record.number, change)
        # The lease may have ended earlier in this log entry, or before the snapshot that is being restored.
        self.lock_index.orphans.include(record.number, change > 0 and self.is_orphaned(record.lease))

    def _index_vote(self, vote: VoteRecord, change: int) -> None:
        self.live_bytes += change * vote.size
        self.barrier_index.adjust_current(vote, change)
        self.barrier_index.vote_timers.adjust((vote.until, vote.number), change)

    def _index_conflict(self, conflict: ConflictRecord, change: int) -> None:
        self.blob_index.count(conflict.task, conflict.values, change)
        self.conflict_index.adjust_conflict(conflict, change, is_awaited_live=conflict.awaits in self.tasks.records)

    def _index_failure(self, failure: PeerFailure, change: int) -> None:
        for task in failure.open:
            self.recovering.adjust(task, failure.number, change)

    def _index_journal(self, record: WorkflowRecord, change: int) -> None:
        if not record.is_closed:  # The copy of its archive counts a closed journal.
            self.live_bytes += change * record.size_bytes

    def _index_chunk(self, chunk: JournalChunk, change: int) -> None:
        if REFERENCE_MARKER in chunk.data:
            self.blob_index.count(chunk.task, chunk.data, change)

    def _index_backlog_signal(self, waiting: BacklogSignal, change: int) -> None:
        self.backlog_index.adjust(waiting, change)
        self.live_bytes += change * waiting.size_bytes
        for stored in (waiting.signal.value, waiting.signal.start):
            if REFERENCE_MARKER in stored:
                self.blob_index.count(waiting.task, stored, change)

    def _index_staged(self, staged: StagedTask, change: int) -> None:
        self.staging_index.adjust_task(staged, change)
        self.live_bytes += change * live_bytes_of(staged.task)
        if REFERENCE_MARKER in (arguments := all_arguments(staged.task)):
            self.blob_index.count(staged.task.id, arguments, change)

    def _index_update(self, update: UpdateRecord, change: int) -> None:
        self.update_index.adjust(update, change)
        self.live_bytes += change * UPDATE_BYTES

    def _index_abandoned(self, record: AbandonedChildren, change: int) -> None:
        self.throttle_index.adjust_holder(record.throttle, record.parent, change)
        if record.to_cancel:
            self.abandoning.adjust(record.parent, change)
        if record.schedule:
            self.schedule_index.adjust_run(record.schedule, record.parent, self.schedules.records, change)


def _adjust_nested(index: dict[str, dict[TaskId, Any]], group: str, task: TaskId, value: object) -> None:
    """Set a task's value in a group, or remove it if `value` is None. Empty groups are deleted."""
    if value is not None:
        index.setdefault(group, {})[task] = value
    elif (tasks := index.get(group)) and tasks.pop(task, None) is not None and not tasks:
        del index[group]
