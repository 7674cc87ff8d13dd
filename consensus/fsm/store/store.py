"""The store: the replicated tables, their in-memory indexes, and the output of the current log entry.

A subject with several tables or indexes has an object of its own, such as `Store.workflows` or `Store.history`. The
store itself connects the unfinished tasks to the indexes of all subjects.

Invariants:
- Each table updates the indexes of its own records. The exception is the task table, for speed: tasks change only
  through `attach`, `detach`, `enter` and `leave`.
- No decision depends on dictionary order. Code orders by `seq`, `end_seq` or name.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from operator import attrgetter
from sys import intern

import msgspec

from quorate.consensus.fsm.records.blobs import BlobIndex, BlobRecord
from quorate.consensus.fsm.records.core import (
    HandlerRecord,
    JoinTokenRecord,
    NotifyState,
    PeerSession,
    ProposalResults,
    ProposerRecord,
    ReleaseRecord,
    ShardRecord,
    StateCounters,
    StoppingAttempt,
)
from quorate.consensus.fsm.records.history import EarlyExpiry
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
from quorate.consensus.fsm.records.sorted_index import Counts
from quorate.consensus.fsm.records.workflows import NextRun
from quorate.consensus.fsm.store.attempts import CheckpointTable, PeerFailureTables, ReconciliationTables, StagingTables
from quorate.consensus.fsm.store.changes import ScopeChanges
from quorate.consensus.fsm.store.coordination import BarrierTables, Leases, LockTables, ValueTable
from quorate.consensus.fsm.store.history import HistoryTables
from quorate.consensus.fsm.store.indexes import ResourceUsage, TaskTimers, runtime_of
from quorate.consensus.fsm.store.ready_queue import ReadyQueue
from quorate.consensus.fsm.store.tables import AnyTable, StateTable, Tables, TaskTable
from quorate.consensus.fsm.store.task_indexes import HeldTasks, TaskGraph, UniqueKeys, set_in_group
from quorate.consensus.fsm.store.throttles import ThrottleIndex, held_key_of, key_of, queue_key_of
from quorate.consensus.fsm.store.workflows import WorkflowTables
from quorate.consensus.protocol.commands import Applied, Limits, OwnerRecord, Rejection
from quorate.consensus.protocol.commands.entry import SessionCommand
from quorate.consensus.protocol.events import Event
from quorate.consensus.protocol.levels import OLDEST
from quorate.conversion.blobs import REFERENCE_MARKER
from quorate.conversion.plain import has_marker
from quorate.scheduling.model import ulid
from quorate.scheduling.model.configs import TaskConfigRecord
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.history import ArchivedRecord, HistoryRow
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.published import VersionedValue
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
PENDING = NotifyState.PENDING
COMPLETE = NotifyState.COMPLETE
"""Reading a global is several times faster than reading a member of an enum."""
ResultsKey = tuple[str, int, int]
MAX_UNHASHED = 4_096
"""The state hash is updated once a table has more than this many changed records.

Deferring the update saves work, because a task that is created and deleted between two updates is never hashed. The
limit bounds the time for which an update blocks the event loop.
"""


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
    """The client sessions that were opened, renewed, marked as silent or ended, or from which a lock was revoked."""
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

    def __init__(self) -> None:  # noqa: PLR0915 - one statement for each table or index
        self.counters = StateTable[str, StateCounters](StateCounters)
        self.now = StateCounters()
        """The current log position, times and sequence numbers. This is the single record of the `counters` table."""
        self.counters.put(self.now)
        self.limits = StateTable[str, Limits](Limits)
        self.bounds = Limits()
        """The cluster-wide limits. This is the single record of the `limits` table."""
        self.limits.put(self.bounds)
        self.changes = changes = ScopeChanges()
        """The scopes, such as queues and namespaces, that `ClaimableTasks` must evaluate again after this log entry."""

        # The peers, and the operations that they have proposed.
        self.sessions = StateTable[str, PeerSession](PeerSession, "peer", index=changes.note_session)
        self.handlers = StateTable[str, HandlerRecord](HandlerRecord, "name")
        self.releases = StateTable[bytes, ReleaseRecord](ReleaseRecord, "digest")
        self.proposers = StateTable[str, ProposerRecord](ProposerRecord, "peer")
        self.proposal_results = StateTable[ResultsKey, ProposalResults](ProposalResults, "peer", "incarnation", "index")
        self.peer_failures = PeerFailureTables()
        self.join_tokens = StateTable[str, JoinTokenRecord](JoinTokenRecord, "name")
        self.shard = StateTable[str, ShardRecord](ShardRecord, index=changes.note_shard)
        self.owners = StateTable[str, OwnerRecord](OwnerRecord, "namespace")

        # The unfinished tasks.
        self.tasks = TaskTable()
        self.by_seq = self.tasks.records.by_seq
        self.unique_keys = UniqueKeys()
        self.graph = TaskGraph(self.tasks.records)
        self.held = HeldTasks()
        self.timers = TaskTimers()
        self.namespace_counts: dict[str, NamespaceCounts] = {}
        """Task counts for each namespace that has unfinished tasks."""
        self._task_bytes = 0
        """The part of `live_bytes` that the unfinished tasks and the templates of schedules take."""
        # `attach` and `detach` update the indexes that list a task for as long as it is unfinished. `enter` and
        # `leave` update those of its current state, so a transition calls `leave` before the change and `enter` after.
        self.attach = partial(self._index_task, 1)
        self.detach = partial(self._index_task, -1)
        self.enter = partial(self._index_state, 1)
        self.leave = partial(self._index_state, -1)

        # Their attempts.
        self.running: dict[str, dict[TaskId, Task]] = {}
        """The running tasks by peer."""
        self.resource_usage = ResourceUsage()
        self.stopping = StateTable[TaskId, StoppingAttempt](StoppingAttempt, "task", index=self._index_stopping)
        self.stopping_counts: Counts[TaskId | UniqueKey] = Counts()
        """The number of stopping attempts by task and by unique key."""
        self._stopping_in: Counts[str] = Counts()
        """The number of stopping attempts by namespace."""

        # What decides which ready task may start.
        self.shares = StateTable[ShareKey, VirtualTime](VirtualTime, "kind", "namespace", "queue")
        self.ready = ReadyQueue(self.shares, self.weight_of, self._last_fence)
        self.throttles = StateTable[Key, ThrottleState](ThrottleState, "namespace", "key")
        self.throttle_index = ThrottleIndex(self.throttles, self.ready, self.by_seq)
        self.namespaces = StateTable[str, NamespaceRecord](NamespaceRecord, "name", index=changes.note_namespace)
        self.pauses = StateTable[Key, PauseRecord](PauseRecord, "kind", "name", index=changes.note_pause)
        self.breakers = StateTable[Key, Breaker](Breaker, "kind", "name", index=self._index_breaker)
        self.breaker_index = BreakerIndex()
        self.rollouts = StateTable[str, RolloutRecord](RolloutRecord, "name", index=changes.note_rollout)
        self.run_times = StateTable[str, RunTime](RunTime, "handler")

        # The other subjects.
        self.blob_index = BlobIndex()
        self.blobs = StateTable[str, BlobRecord](BlobRecord, "id", index=self.blob_index.adjust)
        self.blob_index.records = self.blobs.records
        self.schedules = StateTable[Key, ScheduleRecord](ScheduleRecord, "address", index=self._index_schedule)
        self.schedule_index = ScheduleIndex(self.schedules.records)
        self.configs = StateTable[str, TaskConfigRecord](TaskConfigRecord, "name")
        self.workflows = WorkflowTables(self.blob_index, self.throttle_index, self.schedule_index)
        self.history = HistoryTables(self.limits, self.timers, self.tasks.keys, self.blob_index)
        self.checkpoints = CheckpointTable(self.blob_index)
        self.staging = StagingTables(self.blob_index)
        self.reconciliation = ReconciliationTables(self.tasks.records, self.blob_index)
        self.leases = Leases(self.tasks.records, self.stopping.records)
        self.locks = LockTables(self.leases)
        self.barriers = BarrierTables(self.leases)
        self.values = ValueTable(self.leases)

        super().__init__(self._list_tables())
        self._high_churn_tables: list[AnyTable] = [
            self.tasks,
            self.history.tombstones,
            self.proposal_results,
            self.workflows.chunks,
            self.staging.tasks,
        ]
        """The tables in which `end_entry` counts the changed records, to decide whether to update the state hash."""

        # The log entry that is being applied.
        self.level: int = OLDEST
        """The cluster's feature level (protocol version) before the current log entry.

        Guard any change to the behavior of `apply` with `if store.level >= N`. The log entry that raises the level is
        itself applied at the old level, so that old and new releases agree on its result.
        """
        self.output = ApplyResult()
        self.early_notifications = 0
        """How often claims in this log entry have called `dependencies.notify_next` to unblock their tasks at once."""
        self.is_routine = True
        """Whether the current log entry has only `dispatch.ROUTINE` commands, which a follower may apply late."""
        self.next_runs: list[NextRun] = []
        """The workflows to create before the next command. They already have signals."""
        self.stale_priorities: dict[TaskId, None] = {}
        """The tasks whose inherited priority must be recomputed once the current log entry has been applied."""

    def _list_tables(self) -> dict[str, AnyTable]:
        """Return all tables by their stored names, which seed the state hash and must not change.

        The tables are restored in this order, so the index of a table may read only the tables above it.
        """
        return {
            "counters": self.counters,
            "limits": self.limits,
            "handlers": self.handlers,
            "sessions": self.sessions,
            "stopping": self.stopping,
            "client_sessions": self.leases.client_sessions,
            "proposers": self.proposers,
            "peer_losses": self.peer_failures.losses,
            "proposal_results": self.proposal_results,
            "tombstones": self.history.tombstones,
            "tasks": self.tasks,
            "releases": self.releases,
            "schedules": self.schedules,
            "purged": self.history.purged,
            "values": self.values,
            "checkpoints": self.checkpoints,
            "configs": self.configs,
            "breakers": self.breakers,
            "shares": self.shares,
            "namespaces": self.namespaces,
            "pauses": self.pauses,
            "throttles": self.throttles,
            "run_times": self.run_times,
            "primitives": self.locks.primitives,
            "tickets": self.locks.tickets,
            "generations": self.barriers.generations,
            "arrivals": self.barriers.arrivals,
            "votes": self.barriers.votes,
            "join_tokens": self.join_tokens,
            "reconciliations": self.reconciliation.episodes,
            "conflicts": self.reconciliation.conflicts,
            "rollouts": self.rollouts,
            "failures": self.peer_failures.reports,
            "shard": self.shard,
            "owners": self.owners,
            "workflows": self.workflows.journals,
            "journal_chunks": self.workflows.chunks,
            "backlog_signals": self.workflows.backlog_signals,
            "abandoned": self.workflows.abandoned,
            "updates": self.workflows.updates,
            "blobs": self.blobs,
            "history_blobs": self.history.blob_rows,
            "history_shares": self.history.shares,
            "recent_records": self.history.recent_records,
            "archive_copies": self.history.archive_copies,
            "restored_parts": self.history.restored_parts,
            "stagings": self.staging.attempts,
            "staged_tasks": self.staging.tasks,
        }

    @property
    def live_bytes(self) -> int:
        """The size of the data that `Limits.live_bytes` limits."""
        of_tasks = self._task_bytes + self.staging.live_bytes + self.workflows.live_bytes + self.history.live_bytes
        return of_tasks + self.locks.live_bytes + self.barriers.live_bytes

    def begin_entry(self) -> None:
        """Prepare for the changes of one log entry, and reset the attributes that describe only the current entry."""
        # Every entry changes `self.now`, so mark it as changed. It is the only record in `counters`, with the key "".
        self.counters.touch("")
        self.tasks.records.is_applying = True
        self.output = ApplyResult()
        self.level = self.now.level
        self.early_notifications = 0
        self.is_routine = True

    def end_entry(self) -> None:
        """Finish a log entry: limit the number of unpacked tasks, and update the state hash if many records changed.

        While `is_applying` is set, every packed task that is read stays unpacked, because the reader may change it. If
        too many are now unpacked, `trim_cache` packs the unchanged ones again.
        """
        self.tasks.records.is_applying = False
        self.tasks.records.trim_cache(self.tasks.touched)
        for table in self._high_churn_tables:
            if len(table.touched) > MAX_UNHASHED:
                self.rehash()

    def derive_unused_id(self, origin: TaskId, label: str) -> TaskId:
        """Return an ID that no task or journal has, for a new run of a workflow.

        The ID is derived from a hash of `origin` and `label`, so all peers get the same one. If it is taken, it is
        hashed again.
        """
        run = ulid.derive(origin, label, self.now.id_key)
        while self.knows_task(run) or run in self.workflows.journals.records:
            run = ulid.derive(run, "run", self.now.id_key)
        return run

    def knows_task(self, task: TaskId) -> bool:
        """Return whether a task is unfinished or has a tombstone. Any other can be found only in the history."""
        return task in self.tasks.records or task in self.history.tombstones.records

    def next_ticket(self) -> int:
        """Return a new number for a lock request, barrier generation, barrier arrival, vote, update or signal."""
        self.now.tickets += 1
        return self.now.tickets

    def check_live_bytes(self, more_bytes: int, field: str = "") -> None:
        """Reject a command that would add `more_bytes` beyond the cluster's limit on replicated data."""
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
        return self.running_in(namespace) + self._stopping_in.get(namespace, 0)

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
        tombstone = self.history.tombstones.records.get(task)
        return self.tasks.records.get(task) if tombstone is None else tombstone.record

    def session_of(self, command: SessionCommand) -> PeerSession:
        """Return the session for which a command is meant, or reject the command if that session has ended."""
        session = self.sessions.records.get(command.peer)
        if session is None or session.incarnation != command.incarnation:
            raise Rejection("no_session.peer", peer=command.peer, incarnation=command.incarnation)
        return session

    def declaration_of(self, handler: str) -> Declaration | None:
        """Return the declaration of a handler that is in effect."""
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
        seq = self.unique_keys.find_next_holder(key)
        if seq is None:
            return
        task = self.by_seq[seq]
        with self.reorder(task):
            self.unique_keys.adjust(task, -1)
            runtime_of(task).key_turn = 0  # This moves the task from the waiters to the holders.
            self.unique_keys.adjust(task, 1)

    def replace_arguments(self, task: Task, args: bytes) -> None:
        """Give an unfinished task other arguments. The caller must have marked the task as changed."""
        self._task_bytes += len(args) - len(task.args)
        self.blob_index.count(task.id, task.args, -1)
        self.blob_index.count(task.id, args, 1)
        task.args = args

    def replace_published(self, task: Task, values: dict[str, VersionedValue]) -> None:
        """Set the published values of an unfinished workflow. The caller must have marked the task as changed."""
        runtime = runtime_of(task)
        self._task_bytes -= runtime.published_bytes
        runtime.published = values
        self._task_bytes += runtime.published_bytes

    def mark_journal_started(self, task: Task) -> None:
        """Count an unfinished task as a started workflow. The caller must have marked the task as changed."""
        runtime = runtime_of(task)
        if not runtime.has_journal:
            runtime.has_journal = True
            self.namespace_counts[task.namespace].workflows += 1

    def forbids_overlap(self, task: Task) -> bool:
        """Return whether a task is the run of a schedule that still exists and does not allow overlapping runs."""
        namespace, _, name = task.schedule.partition("/")
        schedule = self.schedules.records.get((namespace, name))
        return schedule is not None and schedule.spec.overlap != "allow"

    @contextmanager
    def reorder(self, task: Task) -> Iterator[None]:
        """Let the caller change what determines an unfinished task's position in the ready queue.

        This marks the task as changed. A ready task leaves its indexes for the duration of the block, because it can be
        found there only by its old sort key. The block must not change the task's state.
        """
        self.tasks.touch(task.id)
        if task.state is READY:
            self.leave(task)
        yield
        if task.state is READY:
            self.enter(task)

    # --- indexes: each method adds a record if `change` is 1, and removes it if `change` is -1

    def _index_task(self, change: int, task: Task) -> None:
        """Add a task to the indexes that do not depend on its state (`attach`), or remove it from them (`detach`)."""
        # Interning saves memory, because many tasks have the same names.
        task.handler = intern(task.handler)
        task.namespace = intern(task.namespace)
        task.queue = intern(task.queue)
        self._count_task(task, change)
        if task.key and change > 0:
            self.tasks.keys[task.namespace, task.key] = task.id
        elif task.key:
            # The idempotency key stays taken, because it passes to the task's tombstone, which indexes it in full. If
            # the task was packed, its key was indexed by hash instead, and that entry must go.
            self.tasks.keys.discard_hash(task)
        # The options can hold arguments too. Without options, a quick search for the marker rules out blobs.
        if task.options is not None or has_marker(task.args, REFERENCE_MARKER):
            self.blob_index.count(task.id, all_arguments(task), change)
        if task.options is not None:
            self.throttle_index.adjust(task, change)
            self.throttle_index.adjust_holder(held_key_of(task), task.id, change)
            self.timers.adjust_limits(task, change)
            self.unique_keys.adjust(task, change)
            if task.options.schedule:
                self.schedule_index.adjust_task(task, change)
        if task.lineage is not None:
            self.graph.adjust_lineage(task.lineage, task.seq, change)
        # A conflict from a network partition may be waiting for this task to end.
        if task.id in self.reconciliation.index.awaiting:
            self.reconciliation.adjust_awaited(task.id, change)
        if task.after:
            self.graph.adjust_dependent(task, change)

    def _count_task(self, task: Task, change: int) -> None:
        """Add an unfinished task to its namespace's counts and to `_task_bytes`, or remove it if `change` is -1."""
        counts = self.namespace_counts.get(task.namespace)
        if counts is None:
            counts = self.namespace_counts[task.namespace] = NamespaceCounts()
        counts.live += change
        if not counts.live:
            del self.namespace_counts[task.namespace]
        # For a task without options and labels, `live_bytes_of` would only return the size of the arguments.
        size_bytes = live_bytes_of(task) if task.options or task.labels else len(task.args)
        if task.runtime is not None:
            size_bytes += task.runtime.published_bytes
            if task.runtime.has_journal:
                counts.workflows += change
        self._task_bytes += change * size_bytes

    def _index_state(self, change: int, task: Task) -> None:
        """Update the indexes for a task's current state. Call `leave` before changing the state, and `enter` after."""
        state = task.state
        name = state + task.queue  # This is unambiguous, because no state name is a prefix of another.
        counts = self.namespace_counts[task.namespace]
        count = counts.by_queue[name] = counts.by_queue.get(name, 0) + change
        if not count:
            del counts.by_queue[name]

        if state is READY:
            counts.ready += change
            if task.options is None and not self.stopping_counts:  # Nothing can keep such a task out of the queue.
                self.ready.adjust(task, change)
            else:
                self._index_ready(task, change)
        elif state is RUNNING:
            # An attempt counts against its peer's slots and resources, its namespace's quota and its throttle.
            counts.running += change
            set_in_group(self.running, task.peer, task.id, task if change > 0 else None)
            handler = task.handler if task.runtime is None else task.current_handler
            self.resource_usage.attempts.adjust((task.peer, handler), change)
            if task.namespace in self.namespaces.records:
                self._note_quota_usage(task.namespace)
            if task.options is not None:
                self._count_resources(task.peer, task.options.requires, change)
                self.throttle_index.adjust_holder(key_of(task), task.id, change)

        if state is SCHEDULED or (state is RUNNING and task.due_ms):  # For a running task, `due_ms` is its timeout.
            self.timers.adjust(task, change)
        # For speed, skip the call if it can neither add the task (which is not held and has no `reason`) nor remove it
        # (because both indexes of held tasks are empty).
        if state is HELD or task.reason or self.held.parked or self.held.by_root:
            self.held.adjust(task, change)

    def _index_ready(self, task: Task, change: int) -> None:
        """Add a ready task to the ready queue or to its throttle's queue if `change` is 1, or remove it if it is -1.

        A task is in no queue while it waits for its turn (`key_turn`) behind another task with its unique key or
        schedule, or while it waits for a stopping attempt. A workflow that already holds its throttle needs no
        admission, and goes to the ready queue.
        """
        if task.key_turn or self.awaits_stop(task):
            return
        if (throttle_key := queue_key_of(task)) is None:
            self.ready.adjust(task, change)
        else:
            self.throttle_index.adjust_ready(task, throttle_key, change)

    def _index_stopping(self, attempt: StoppingAttempt, change: int) -> None:
        """Add a stopping attempt to the indexes if `change` is 1, or remove it if `change` is -1.

        Its handler may still be running, so it counts towards its namespace's quota, its schedule's runs, its peer's
        resources and its throttle. Its own task, and any other with its unique key, must wait until it has stopped.
        """
        # `_index_ready` reads `stopping_counts` to keep the waiting tasks out of the ready queue. They are therefore
        # removed from the indexes under the old counts, and added again under the new ones.
        waiting = self._list_ready_behind(attempt)
        for task in waiting:
            self._index_ready(task, -1)
        self.stopping_counts.adjust(attempt.task, change)
        if attempt.unique_key:
            self.stopping_counts.adjust(attempt.unique_key, change)
        for task in waiting:
            self._index_ready(task, 1)

        self._stopping_in.adjust(attempt.namespace, change)
        if attempt.schedule:
            self.schedule_index.adjust_run(attempt.schedule, attempt.task, change)
        self._note_quota_usage(attempt.namespace)
        self._count_resources(attempt.peer, attempt.requires, change)
        if attempt.throttle is not None:  # The attempt keeps its throttle even if its task has ended.
            self.throttle_index.adjust_holder((attempt.namespace, attempt.throttle), attempt.task, change)

    def _list_ready_behind(self, attempt: StoppingAttempt) -> list[Task]:
        """List the ready tasks that wait for a stopping attempt: the holders of its unique key, or its own task.

        If the attempt has a unique key and its task is unfinished, that task is normally one of the holders. If the
        task has ended, a newer task with the key must wait in its place.
        """
        holder_seqs = self.unique_keys.holders.get(attempt.unique_key) if attempt.unique_key else None
        if holder_seqs:
            holders = [self.by_seq[seq] for seq in holder_seqs]
            return [holder for holder in holders if holder.state is READY]
        task = self.tasks.records.get(attempt.task)
        return [task] if task is not None and task.state is READY else []

    def _note_quota_usage(self, namespace: str) -> None:
        """Make `ClaimableTasks` evaluate a namespace again if it is at or just below its quota of running tasks.

        Call this after an attempt has started or stopped, because that may have blocked or unblocked the namespace's
        ready tasks. `settings.running` is the quota, and 0 means that there is none.
        """
        settings = self.namespaces.records.get(namespace)
        # If an attempt has just stopped, the count is one below the quota that blocked the namespace, hence the `+ 1`.
        if settings is not None and 0 < settings.running <= self.attempts_in(namespace) + 1:
            self.changes.note_obstacle("namespace", namespace)

    def _count_resources(self, peer: str, requires: Mapping[str, int], change: int) -> None:
        if requires:
            self.resource_usage.count_resources(peer, requires, change)
            self.changes.note_resources()

    def _index_breaker(self, breaker: Breaker, change: int) -> None:
        self.breaker_index.adjust(breaker, change)
        if breaker.state != "closed":
            self.changes.note_obstacle(breaker.kind, breaker.name)

    def _index_schedule(self, schedule: ScheduleRecord, change: int) -> None:
        self._task_bytes += change * len(schedule.spec.task.args)
        self.blob_index.count(f"schedule:{schedule.full_name}", all_arguments(schedule.spec.task), change)
        self.schedule_index.adjust(schedule, change)
