"""The replicated state machine, which turns log entries into state changes, events and results.

Invariant: `apply` is total and deterministic. No log data can make it raise, and the same entries always produce the
same state, events and results on every peer. It reads no clock and uses no randomness. Each log entry carries the
cluster's monotonic time (`elapsed`) and a hybrid logical clock timestamp (`stamp`).
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping

import msgspec

from quorate.consensus.fsm.codec import read_entry, read_recovery_entry
from quorate.consensus.fsm.dispatch import apply_command
from quorate.consensus.fsm.housekeeping import Housekeeper
from quorate.consensus.fsm.idempotency import KeyUse, find_duplicate
from quorate.consensus.fsm.proposal_dedup import ACKNOWLEDGED, ProposalDedup
from quorate.consensus.fsm.queries import kv, reservations, tasks
from quorate.consensus.fsm.queries.coordination import CoordinationQueries
from quorate.consensus.fsm.queries.explain import (
    PeerEligibility,
    TaskExplanation,
    cluster_blocking_reason,
    explain_task,
    peer_eligibility,
)
from quorate.consensus.fsm.queries.routing import ArgumentRouter
from quorate.consensus.fsm.queries.tasks import QueueQueries, TaskFilter, TaskSelection, WorkflowQueries
from quorate.consensus.fsm.reconciliation.conflicts import ReconciliationQueries, record_ended_tasks
from quorate.consensus.fsm.records.core import (
    HandlerRecord,
    JoinTokenRecord,
    PeerFailure,
    PeerSession,
    StoppingAttempt,
    Tombstone,
)
from quorate.consensus.fsm.records.resources import Breaker, NamespaceRecord, PauseRecord, RolloutRecord
from quorate.consensus.fsm.records.resources import Key as BreakerKey
from quorate.consensus.fsm.records.sort_keys import SEQ_MASK, SortedInts
from quorate.consensus.fsm.recovery import start_recovered_cluster
from quorate.consensus.fsm.resources import blobs, breakers, join_tokens
from quorate.consensus.fsm.resources.priority import expected_ms
from quorate.consensus.fsm.resources.priority_recompute import recompute_priorities
from quorate.consensus.fsm.resources.shards import ShardQueries
from quorate.consensus.fsm.snapshot import LOAD_ERRORS, CorruptStateError, IncrementalSnapshot, StoreLoader
from quorate.consensus.fsm.store import capacity
from quorate.consensus.fsm.store.capacity import SlotUsage
from quorate.consensus.fsm.store.retention import Span, expired_end_seq, is_purged, purged_spans
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import leases
from quorate.consensus.fsm.tasks.eligibility import class_blocking_reason, count_by_blocking_reason
from quorate.consensus.fsm.tasks.leases import record_peer_activity
from quorate.consensus.fsm.tasks.schedules import ScheduleQueries, reset_next_occurrences
from quorate.consensus.protocol.commands import Applied, Limits, Op, Refused
from quorate.consensus.protocol.commands.entry import ClockAdjustments
from quorate.consensus.protocol.events import Event
from quorate.scheduling.model.configs import TaskConfigRecord
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.task import NewTask, State, Task, TaskId

SCAN_LIMIT = 10_000
TASK_RECORD_BYTES = 200
"""The approximate size of a task in a snapshot, without its arguments and result."""


class ApplyResult(msgspec.Struct):
    """The output of applying one log entry."""

    events: list[Event]
    results: list[tuple[str, int, int, Applied]]
    """The result of each proposed operation in the log entry, including retransmitted operations.

    Each tuple is (proposing peer, its incarnation, operation number, result). The incarnation increases each time the
    peer restarts.
    """
    ended: list[Task]
    """Final records of the tasks that ended, in order, to be written to history."""
    purged: list[int]
    """The completion sequence numbers (`end_seq`) of the tasks to delete from the task history."""
    changed_peers: list[str]
    """The peers whose sessions were opened, opened again or ended."""
    changed_clients: list[str]
    """The client sessions that were opened, opened again or ended."""
    changed_blobs: list[str]


class StateMachine:
    """The cluster's replicated state. Only `apply` changes it."""

    def __init__(self, store: Store | None = None) -> None:
        self._store = store or Store()
        self._store.rehash()
        self._dedup = ProposalDedup(self._store)
        self._housekeeper = Housekeeper(self._store)
        self._snapshot: IncrementalSnapshot | None = None
        self.tasks: Mapping[TaskId, Task] = self._store.tasks.records
        """The unfinished tasks. Read a task again after each entry, because the object may be a copy."""
        self.stopping: dict[TaskId, StoppingAttempt] = self._store.stopping.records
        self.tombstones: dict[TaskId, Tombstone] = self._store.tombstones.records
        self.sessions: dict[str, PeerSession] = self._store.sessions.records
        self.handlers: dict[str, HandlerRecord] = self._store.handlers.records
        """Every handler that any peer has ever registered, by name."""
        self.namespaces: dict[str, NamespaceRecord] = self._store.namespaces.records
        self.pauses: dict[tuple[str, str], PauseRecord] = self._store.pauses.records
        self.schedules = ScheduleQueries(self._store)
        self.breakers: dict[BreakerKey, Breaker] = self._store.breakers.records
        self.router = ArgumentRouter(self._store)
        self.blobs = self._store.blob_index
        self.kv = kv.KvQueries(self._store)
        self.workflows = WorkflowQueries(self._store)
        self.queues = QueueQueries(self._store)
        self.coordination = CoordinationQueries(self._store)
        self.reconciliation = ReconciliationQueries(self._store)
        self.shards = ShardQueries(self._store)
        self.configs: dict[str, TaskConfigRecord] = self._store.configs.records
        self.live_in, self.ready_in, self.running_in = self._store.live_in, self._store.ready_in, self._store.running_in
        self._publish()
        self._next_due: tuple[int | None, int | None] | None = None
        """Cached result of `next_due`, cleared by every log entry."""
        self.join_tokens: dict[str, JoinTokenRecord] = self._store.join_tokens.records
        self.rollouts: dict[str, RolloutRecord] = self._store.rollouts.records
        self.failures: dict[int, PeerFailure] = self._store.failures.records

    def apply(self, index: int, term: int, entry: bytes) -> ApplyResult:
        """Apply the log entry at `index`. Raise ValueError if the caller passes an index that does not increase."""
        store = self._store
        now = store.now
        if index <= now.index:
            raise ValueError(f"cannot apply entry {index} after {now.index}: entries must be applied in order")
        store.begin_entry()
        self._next_due = None
        store.events, store.rows, store.newly_purged = [], [], []
        store.changed_peers, store.changed_clients, store.changed_blobs = [], [], []
        store.level, store.early_notifications, store.is_routine = now.level, 0, True
        now.index, now.term = index, term
        results: list[tuple[str, int, int, Applied]] = []
        steps = 0
        batch = read_entry(entry)
        if batch is not None:
            if batch.adjustments != now.adjustments:
                self._adjust_clocks(batch.adjustments, batch.stamp)
            now.elapsed, now.stamp = max(now.elapsed, batch.elapsed), max(now.stamp, batch.stamp)
            if batch.first_of_term:
                now.clients_renewed = now.elapsed
            if batch.expiry is not None:
                steps = leases.expire(store, batch.expiry)
            self._apply_all(batch.ops, results)
        elif (recovery := read_recovery_entry(entry)) is not None:
            start_recovered_cluster(store, recovery)
        self._housekeeper.run(steps)
        if store.stale_priorities:
            recompute_priorities(store)
        if store.conflict_index.disputed.head:
            record_ended_tasks(store)
        store.end_entry()
        self._publish()
        return ApplyResult(
            store.events,
            results,
            store.rows,
            store.newly_purged,
            store.changed_peers,
            store.changed_clients,
            store.changed_blobs,
        )

    @property
    def was_routine(self) -> bool:
        """Whether the last entry had only commands from `dispatch.ROUTINE`."""
        return self._store.is_routine

    def _publish(self) -> None:
        """Copy the values that every step of a peer reads into plain attributes."""
        now = self._store.now
        self.index, self.term = now.index, now.term
        self.elapsed, self.stamp, self.adjustments = now.elapsed, now.stamp, now.adjustments
        self.level = now.level
        """The cluster's feature level, a version number that determines which commands peers may use."""
        self.ready_count = self._store.ready.count

    def _adjust_clocks(self, new: ClockAdjustments, stamp: int) -> None:
        now = self._store.now
        old = now.adjustments
        now.adjustments = msgspec.structs.replace(new, downtime_ms=max(old.downtime_ms, new.downtime_ms))
        if old.setback_ms and not new.setback_ms and stamp < now.stamp:
            now.stamp = stamp  # The timestamps catch up with a setback that has lasted. The scheduling time continues.
        elif new.setback_ms != old.setback_ms:
            reset_next_occurrences(self._store)

    def _apply_all(self, ops: list[Op], results: list[tuple[str, int, int, Applied]]) -> None:
        apply_once, apply_op = self._dedup.apply_once, self._apply_op
        for op in ops:
            outcome = apply_once(op, apply_op)
            if outcome is not ACKNOWLEDGED:
                results.append((op.peer, op.incarnation, op.number, outcome))
        self._dedup.flush()

    def _apply_op(self, op: Op) -> Applied:
        store = self._store
        if store.peer_losses.records:
            record_peer_activity(store, op.peer, op.incarnation)
        return apply_command(store, op.command)

    def due(self, elapsed: int, scheduling_ms: int) -> bool:
        """Return whether housekeeping is due at the given times. If so, the leader proposes an entry to trigger it."""
        by_elapsed, by_wall = self.next_due()
        return (by_elapsed is not None and by_elapsed <= elapsed) or (by_wall is not None and by_wall <= scheduling_ms)

    def next_due(self) -> tuple[int | None, int | None]:
        """Return when housekeeping is next due, as (cluster monotonic time, scheduling time) in ms.

        Each value is the earliest timer on that clock, or None if there is none. 0 means that work is due now.
        """
        if self._next_due is None:
            self._next_due = self._housekeeper.next_due()
        return self._next_due

    def has_timeouts(self) -> bool:
        """Return whether a timeout or delay is running on cluster monotonic time. Retention periods do not count."""
        return self._housekeeper.has_timeouts()

    def awaits_activity(self, peer: str) -> bool:
        """Return whether an operation from `peer` is needed to show that it has survived another peer's failure."""
        return any(peer in loss.awaited for loss in self._store.peer_losses.records.values())

    @property
    def age(self) -> int:
        return self._store.age

    @property
    def scheduling_ms(self) -> int:
        return self._store.scheduling_ms

    @property
    def end_seq(self) -> int:
        """Number of tasks that have ended."""
        return self._store.now.end_seq

    @property
    def last_seq(self) -> int:
        """Number of tasks that have been accepted."""
        return self._store.now.seq

    def highest_counter(self, kind: object) -> int:
        """Return the highest value among the global counters that are declared with the type `kind`."""
        now = self._store.now
        return int(max(getattr(now, field.name) for field in msgspec.structs.fields(now) if field.type == kind))

    @property
    def lookup_floor(self) -> int:
        """The log index that a peer must have applied for its search of the task history to be up to date.

        Peers search their local history of ended tasks, for example for an idempotency key, before they propose a
        command. If the search was made at a lower log index, the command is rejected with `stale_lookup`.
        """
        return self._store.now.lookup_floor

    @property
    def id_key(self) -> bytes:
        """The secret from which the IDs of child tasks, compensations and some sessions are derived."""
        return self._store.now.id_key

    @property
    def limits(self) -> Limits:
        return self._store.bounds

    @property
    def live_bytes(self) -> int:
        return self._store.live_bytes

    @property
    def tombstone_bytes(self) -> int:
        """The payload of the finished tasks that are still in the replicated state."""
        return self._store.tombstone_bytes

    @property
    def kv_bytes(self) -> int:
        return self._store.value_index.size

    @property
    def checkpoint_bytes(self) -> int:
        return self._store.checkpoint_index.size

    @property
    def history_bytes(self) -> int:
        """The estimated disk space of the finished tasks that `Limits.history_bytes` has not expired."""
        return self._store.now.history.total_bytes

    @property
    def approximate_bytes(self) -> int:
        """A rough estimate of the size of a snapshot."""
        store = self._store
        records = TASK_RECORD_BYTES * (len(self.tasks) + len(self.tombstones))
        payload = max(store.live_bytes, store.tombstone_bytes)  # The two overlap.
        return (
            records
            + payload
            + store.value_index.size
            + store.checkpoint_index.size
            + store.retained_journals.size_bytes
        )

    @property
    def state_hash(self) -> bytes:
        """A 16-byte hash that is equal on peers that have applied the same entries."""
        return self._store.state_hash

    def history_floor(self, age: int = 0) -> tuple[int, int]:
        """Return the retention limits of the task history, as (`Task.end_seq`, `Task.ended_age`).

        A task that ended at or before either limit counts as deleted. `age` is the current age of the cluster, which is
        used if it is later than the last log entry.
        """
        store = self._store
        return expired_end_seq(store), max(age, store.age) - store.now.adjustments.revoked_ms - store.bounds.history_ms

    def deletion_floor(self, age: int = 0) -> tuple[int, int]:
        """Return the part of `history_floor` that no clock correction can undo, so that it can be deleted from disk."""
        end_seq, ended_age = self.history_floor(age)
        return end_seq, ended_age - self._store.now.adjustments.unconfirmed_ms

    def check_blob_capacity(self, namespace: str, size_bytes: int) -> Refused | None:
        return blobs.check_capacity(self._store, namespace, size_bytes)

    def is_purged(self, end_seq: int) -> bool:
        """Return whether the task history record numbered `end_seq` was deleted by a purge or a manual retry."""
        return is_purged(self._store, end_seq)

    def purged_spans(self) -> list[Span]:
        """Return the completion sequence numbers (`end_seq`) of purged tasks, as ascending inclusive ranges."""
        return list(purged_spans(self._store))

    def ready_head(self, handlers: Collection[str], limit: int) -> list[Task]:
        """Return the first `limit` ready tasks for `handlers`, even if a pause or quota keeps them from starting."""
        by_seq = self._store.by_seq
        return [by_seq[seq] for seq in self._store.ready.head(handlers, limit, lambda keys: keys)]

    def ready_for(self, session: PeerSession, limit: int) -> list[Task]:
        """Return the first `limit` ready tasks that the peer with this session may claim now."""
        store = self._store
        by_seq = store.by_seq

        def eligible_keys(keys: SortedInts) -> Iterable[int] | None:
            is_blocked = class_blocking_reason(store, by_seq[keys.head[0] & SEQ_MASK], session)
            return None if is_blocked else self.router.runnable_keys(session, keys)

        return [by_seq[seq] for seq in store.ready.head(session.info.handlers, limit, eligible_keys)]

    def assignment_candidates(self, session: PeerSession, handlers: Collection[str], limit: int) -> list[Task]:
        """Return the ready tasks for `handlers` that a peer may claim, plus tasks that are starved of resources.

        The long-waiting tasks are included so that the peer can keep resources free for them.
        """
        return reservations.assignment_candidates(self._store, self.router, session, handlers, limit)

    def takes_tasks(self, peer: str) -> bool:
        """Return whether a peer is neither paused nor held back by its circuit breaker."""
        return ("peer", peer) not in self.pauses and not breakers.blocks_peer(self._store, peer)

    def is_async(self, handler: str, peer: str) -> bool:
        """Return whether attempts of a handler use a peer's async slots."""
        return capacity.is_async(self._store, handler, peer)

    def slot_usage(self, session: PeerSession, for_async: bool) -> SlotUsage:
        """Return a peer's slots for async handlers or for sync handlers."""
        return capacity.slot_usage(self._store, session, for_async)

    def reserving_peer(self, task: Task, elapsed: int = 0) -> str:
        """Return the peer that keeps resources free for a task that has waited too long for them, or "".

        `elapsed` is the current cluster monotonic time, which is used if it is later than the last log entry.
        """
        return reservations.reserving_peer(self._store, self.router, task, elapsed)

    def count_parked(self, namespaces: Iterable[str]) -> Counter[str]:
        """Count the tasks of some namespaces that need an operator, by reason."""
        return Counter(reason for name in namespaces for reason in self._store.parked.get(name, {}).values())

    def ready_classes(self) -> Iterator[tuple[Task, int]]:
        """Yield the first task and the size of each set of interchangeable ready tasks, except throttled ones."""
        by_seq = self._store.by_seq
        return ((by_seq[seq], count) for seq, count in self._store.ready.class_heads())

    @property
    def live_namespaces(self) -> list[str]:
        """Names of the namespaces that have unfinished tasks."""
        return sorted(self._store.namespace_counts)

    def count_by_blocking_reason(self) -> dict[str, int]:
        """Count the ready tasks by the reason why no peer can start them. Startable tasks have the key ""."""
        return count_by_blocking_reason(self._store, self.blocking_reason)

    def blocking_reason(self, task: Task) -> str:
        """Return why no peer can run a ready task, or "" if one can."""
        return cluster_blocking_reason(self._store, self.router, task)

    def peer_eligibility(self, task: Task) -> tuple[PeerEligibility, ...]:
        """Return, for each peer, whether it could run the task once the task is ready, and if not, why."""
        return peer_eligibility(self._store, self.router, task)

    def explain(self, task: Task) -> TaskExplanation:
        """Return a ready task's queue position and the reasons that block it on each peer."""
        return explain_task(self._store, self.router, task)

    def expected_ms(self, handler: str) -> int:
        """Return the mean run time of a handler's successful attempts, or 0 if it is unknown."""
        return expected_ms(self._store, handler)

    def held_by(self, peer: str) -> Mapping[str, int]:
        """Return the resources allocated to a peer's running attempts, in thousandths of a unit."""
        return self._store.resource_usage.on_peer(peer)

    def running_on(self, peer: str) -> Collection[Task]:
        """Return the tasks that are running on a peer."""
        return self._store.running.get(peer, {}).values()

    def by_key(self, namespace: str, key: str) -> TaskId | None:
        """Return the ID of the unfinished or recently ended task that has this idempotency key, or None."""
        return self._store.keys.get((namespace, key))

    def find_duplicate(self, task: NewTask) -> KeyUse | None:
        """Return the task that an earlier submission with this idempotency key returned because of its unique key."""
        return find_duplicate(self._store, task)

    def dependents_of(self, task: TaskId) -> Iterator[Task]:
        """Iterate over the unfinished tasks that depend on `task`, in submission order."""
        by_seq = self._store.by_seq
        return (by_seq[seq] for seq in self._store.dependents.get(task, ()))

    def dependent_count(self, task: TaskId) -> int:
        """Return the number of unfinished tasks that depend on `task`."""
        return len(self._store.dependents.get(task, ()))

    def results_for(self, task: Task) -> dict[TaskId, bytes]:
        """Return the JSON results of the task's successful dependencies."""
        omitted = self.workflows.failed_dependencies(task.id) if task.after else ()
        tombstones = [self.tombstones.get(dependency) for dependency in task.after if dependency not in omitted]
        return {
            tombstone.id: tombstone.result
            for tombstone in tombstones
            if tombstone is not None and tombstone.result is not None
        }

    def select_newest(self, task_filter: TaskFilter, below: int, limit: int, scan: int = SCAN_LIMIT) -> TaskSelection:
        """Return matching unfinished tasks with `seq < below`, newest first."""
        return tasks.select_newest(self._store, task_filter, below, limit, scan)

    def counts(self) -> dict[str, dict[State, int]]:
        """Count unfinished tasks by queue and state."""
        return tasks.counts(self._store)

    def oldest_ready_ms(self) -> dict[str, int]:
        """Return, for each queue, the Unix time since which its longest-waiting ready task has been ready."""
        oldest: dict[str, int] = {}
        for (_, queue), task in self.queues.oldest_ready().items():
            ready_ms = wall_ms_of(task.ready_stamp)
            oldest[queue] = min(ready_ms, oldest.get(queue, ready_ms))
        return oldest

    def latest_incarnation(self, peer: str) -> int:
        """Return the highest incarnation (restart counter) among a peer's applied operations, or 0."""
        proposer = self._store.proposers.records.get(peer)
        return 0 if proposer is None else proposer.incarnation

    def recorded(self, peer: str, incarnation: int, number: int) -> Applied | None:
        """Return an operation's result if it was applied and the result is still retained."""
        return self._dedup.recorded(peer, incarnation, number)

    def accepts_joins(self, age: int) -> bool:
        """Return whether a join token allows a peer to join at the given age of the cluster."""
        return join_tokens.accepts_joins(self._store, age)

    def begin_snapshot(self) -> IncrementalSnapshot:
        """Start an incremental snapshot of the current state. Raise RuntimeError if another is in progress."""
        if self._snapshot is not None and self._snapshot.is_open:
            raise RuntimeError("a snapshot is already in progress; finish or close it first")
        self._snapshot = IncrementalSnapshot(self._store)
        return self._snapshot

    def dump(self) -> bytes:
        """Encode the whole state in canonical form, for comparing replicas."""
        return self._store.dump()


class SnapshotRestore:
    """Builds a `StateMachine` from snapshot chunks."""

    def __init__(self) -> None:
        self._loader = StoreLoader()

    def feed(self, chunk: bytes) -> None:
        """Load the next chunk. Raise CorruptStateError if it is invalid."""
        self._loader.feed(chunk)

    def finish(self) -> StateMachine:
        """Return the restored state machine. Raise CorruptStateError if the snapshot is incomplete or corrupt."""
        try:
            return StateMachine(self._loader.finish())
        except LOAD_ERRORS as error:
            raise CorruptStateError(f"the records of the snapshot contradict each other: {error!a}") from error
