"""The replicated state machine, which turns log entries into state changes, events and results.

Invariants:

- `apply` is total and deterministic. No entry that it can decode makes it raise, and the same entries always produce
  the same state, events and results on every peer. It reads no clock and uses no randomness. Each log entry carries the
  cluster's monotonic time (`elapsed`) and a hybrid logical clock timestamp (`stamp`).
- `apply` skips nothing. It decodes the whole entry before its first change, and raises if that fails.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import partial
from operator import attrgetter

import msgspec

from quorate.consensus.fsm.codec import DecodedEntry, decode_entry
from quorate.consensus.fsm.dispatch import apply_op
from quorate.consensus.fsm.history import archive
from quorate.consensus.fsm.history.purge import is_needed
from quorate.consensus.fsm.history.retention import find_floor, is_purged, purged_spans
from quorate.consensus.fsm.housekeeping import Housekeeper
from quorate.consensus.fsm.proposal_dedup import ACKNOWLEDGED, ProposalDedup
from quorate.consensus.fsm.queries import kv, reservations, tasks
from quorate.consensus.fsm.queries.claimable import ClaimableTasks
from quorate.consensus.fsm.queries.coordination import CoordinationQueries
from quorate.consensus.fsm.queries.deploys import find_expected_types
from quorate.consensus.fsm.queries.explain import cluster_blocking_reason, explain_task, peer_eligibility
from quorate.consensus.fsm.queries.holds import HoldQueries
from quorate.consensus.fsm.queries.routing import ArgumentRouter
from quorate.consensus.fsm.queries.tasks import QueueQueries
from quorate.consensus.fsm.queries.workflows import WorkflowQueries
from quorate.consensus.fsm.reconciliation.conflicts import ReconciliationQueries, record_ended_tasks
from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.fsm.records.sort_keys import SortedInts, seq_in
from quorate.consensus.fsm.recovery import start_recovered_cluster
from quorate.consensus.fsm.resources import blobs, breakers, join_tokens
from quorate.consensus.fsm.resources.priority import expected_ms
from quorate.consensus.fsm.resources.priority_recompute import recompute_priorities
from quorate.consensus.fsm.resources.shards import ShardQueries
from quorate.consensus.fsm.snapshot import LOAD_ERRORS, CorruptStateError, IncrementalSnapshot, StoreLoader
from quorate.consensus.fsm.store import capacity
from quorate.consensus.fsm.store.store import ApplyResult, Store
from quorate.consensus.fsm.tasks import endings, leases
from quorate.consensus.fsm.tasks.eligibility import class_blocking_reason, count_by_blocking_reason, count_runnable
from quorate.consensus.fsm.tasks.releases import list_departed
from quorate.consensus.fsm.tasks.retries import plan_retry
from quorate.consensus.fsm.tasks.schedules import ScheduleQueries, reset_next_occurrences
from quorate.consensus.fsm.tasks.submit import start_next_runs
from quorate.consensus.fsm.workflows import deadlocks
from quorate.consensus.fsm.workflows.rewind import find_obstacle
from quorate.consensus.protocol.commands import Command, Op, Refused
from quorate.consensus.protocol.commands.entry import ClockAdjustments
from quorate.consensus.protocol.commands.outcomes import rejection_of
from quorate.scheduling.model.history import HistoryRow, RetentionFloor
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.task import State, Task, TaskId, UniqueKey

TASK_RECORD_BYTES = 200
"""The approximate size of a task in a snapshot, without its arguments and result."""


class StateMachine:
    """The cluster's replicated state. Only `apply` changes it."""

    def __init__(self, store: Store | None = None) -> None:  # noqa: PLR0915 - one statement for each query
        store = self._store = store or Store()
        store.rehash()
        self._dedup = ProposalDedup(store)
        self._housekeeper = Housekeeper(store)
        self._snapshot: IncrementalSnapshot | None = None
        self._next_due: tuple[int | None, int | None] | None = None
        """Cached result of `next_due`, cleared by every log entry."""
        self.defaults_index = store.now.index
        """The task defaults have not changed since this log index. It differs between peers, and is not replicated."""
        self.tasks: Mapping[TaskId, Task] = store.tasks.records
        """The unfinished tasks. Read a task again after each entry, because the object may be a copy."""
        self.stopping = store.stopping.records
        self.tombstones = store.history.tombstones.records
        self.sessions = store.sessions.records
        self.proposers = store.proposers.records
        self.failures = store.peer_failures.reports.records
        self.handlers = store.handlers.records
        """Every handler that any peer has ever registered, by name."""
        self.namespaces = store.namespaces.records
        self.pauses = store.pauses.records
        self.breakers = store.breakers.records
        self.rollouts = store.rollouts.records
        self.configs = store.configs.records
        self.join_tokens = store.join_tokens.records
        self.blobs = store.blob_index
        self.history = store.history.index
        self.history_shares = store.history.shares.records
        self.recent_records = store.history.recent_records.records
        self.schedules = ScheduleQueries(store)
        self.list_departed_releases = partial(list_departed, store)
        self.kv = kv.KvQueries(store)
        self.workflows = WorkflowQueries(store)
        self.holds = HoldQueries(store)
        self.queues = QueueQueries(store)
        self.coordination = CoordinationQueries(store)
        self.reconciliation = ReconciliationQueries(store)
        self.shards = ShardQueries(store)
        router = self.router = ArgumentRouter(store)
        self.claimable = ClaimableTasks(store, router)

        # The remaining queries are methods and functions of other modules, which callers reach through this class.
        self.live_in = store.live_in
        self.ready_in = store.ready_in
        self.running_in = store.running_in
        self.held_by = store.resource_usage.on_peer
        self.recorded = self._dedup.recorded
        self.has_timeouts = self._housekeeper.has_timeouts
        self.dump = store.dump
        self.counts = partial(tasks.counts, store)
        self.select_newest = partial(tasks.select_newest, store)
        self.plan_retry = partial(plan_retry, store)
        self.find_obstacle = partial(find_obstacle, store)
        self.is_needed = partial(is_needed, store)
        self.history_blob_budget = partial(blobs.history_budget, store)
        self.is_purged = partial(is_purged, store)
        self.purged_spans = partial(purged_spans, store)
        self.find_recent = partial(archive.find_recent, store)
        self.needs_restore = partial(archive.needs_restore, store)
        self.count_restored_parts = partial(archive.count_received, store)
        self.expected_ms = partial(expected_ms, store)
        self.find_expected_types = partial(find_expected_types, store)
        self.accepts_joins = partial(join_tokens.accepts_joins, store)
        self.is_async = partial(capacity.is_async, store)
        self.pool_of = partial(capacity.pool_of, store)
        self.slot_usage = partial(capacity.slot_usage, store)
        self.assignment_candidates = partial(
            reservations.assignment_candidates, store, router, self.claimable.candidates
        )
        self.reserving_peer = partial(reservations.reserving_peer, store, router)
        self.explain = partial(explain_task, store, router)
        self.peer_eligibility = partial(peer_eligibility, store, router)
        self.blocking_reason = partial(cluster_blocking_reason, store, router)
        self.count_by_blocking_reason = partial(count_by_blocking_reason, store, self.blocking_reason)
        self.count_runnable = partial(count_runnable, store)
        self._publish()  # Copy the store's counters, such as `index` and `term`, into attributes.

    def apply(self, index: int, term: int, entry: bytes) -> ApplyResult:
        """Apply the log entry at `index`.

        Raises:
            UndecodableError: This build cannot decode the entry. No part of it was applied.
            ValueError: The index does not increase.
        """
        store = self._store
        now = store.now
        if index <= now.index:
            raise ValueError(f"cannot apply entry {index} after {now.index}: entries must be applied in order")
        batch, commands = decode_entry(entry)
        store.begin_entry()
        self._next_due = None
        now.index = index
        now.term = term
        expiry_steps = 0  # Expiring sessions uses part of the housekeeping budget of this entry.
        if isinstance(batch, DecodedEntry):
            self._advance_time(batch)
            # `self.index` is still the index of the previous entry, because `_publish` runs last.
            if not self.index:  # A new cluster's first entry sets the feature level. Later ones need `RaiseLevel`.
                now.level = max(now.level, batch.initial_level)
            if batch.expiry is not None:
                expiry_steps = leases.expire(store, batch.expiry)
            self._apply_ops(batch.ops, commands)
        else:  # A `RecoveryEntry` has no commands. It raises the fencing tokens and versions above the old cluster's.
            start_recovered_cluster(store, batch)

        self._housekeeper.run(expiry_steps)
        # Create the next runs of workflows that have left signals unread, and fail tasks to break deadlocks. A new run
        # can complete a deadlock, and a workflow that is failed for a deadlock can need a next run.
        while store.next_runs or store.throttle_index.suspects:
            start_next_runs(store)
            deadlocks.resolve(store, endings.fail)
        if store.stale_priorities:
            recompute_priorities(store)
        if store.reconciliation.index.disputed:  # Some tasks have unresolved conflicts.
            record_ended_tasks(store)

        self.claimable.update()
        store.end_entry()
        if not store.is_routine:
            # A command not in `dispatch.ROUTINE` may have changed the task defaults, which workers cache by this index.
            self.defaults_index = index
        self._publish()
        return store.output

    def _advance_time(self, batch: DecodedEntry) -> None:
        """Advance the state's clocks to the times in a log entry.

        The entry's `adjustments` are the leader's corrections for downtime and for wall clocks that were set back. Only
        these corrections can move a clock back.
        """
        now = self._store.now
        if batch.adjustments != now.adjustments:
            self._adjust_clocks(batch.adjustments, batch.stamp)
        now.elapsed = max(now.elapsed, batch.elapsed)
        now.stamp = max(now.stamp, batch.stamp)
        if batch.first_of_term:  # A new leader has not seen the clients' keepalives, so their TTLs restart.
            now.clients_renewed = now.elapsed

    def _apply_ops(self, ops: Iterable[Op], commands: Iterable[Command]) -> None:
        """Apply each operation once, and report its result unless its proposer has already received it.

        `commands` has the decoded command of each operation.
        """
        store = self._store
        for op, command in zip(ops, commands, strict=True):
            if store.next_runs:
                # The previous command has passed signals to a next run. Create that run, as `command` may address it.
                start_next_runs(store)
            if (outcome := self._dedup.apply_once(op, command, apply_op)) is not ACKNOWLEDGED:
                store.output.results.append((op.peer, op.incarnation, op.number, outcome))
        self._dedup.flush()

    def _publish(self) -> None:
        """Copy the counters and sizes into plain attributes, which the peer reads very often. See `StateCounters`."""
        store = self._store
        now = self._store.now
        self.index = now.index
        self.term = now.term
        self.level = now.level
        self.elapsed = now.elapsed
        self.stamp = now.stamp
        self.adjustments = now.adjustments
        self.last_seq = now.seq
        self.end_seq = now.end_seq
        self.lookup_floor = now.lookup_floor
        self.id_key = now.id_key
        self.limits = store.bounds
        self.builds = now.builds
        self.peer_builds = now.peer_builds
        self.erasure_index = now.erasure_index
        self.erased_disks = now.erased_disks
        self.ready_count = store.ready.count
        self.was_routine = store.is_routine
        self.woken_count = store.ready.woken_count
        self.live_bytes = store.live_bytes
        self.tombstone_bytes = store.history.recent_bytes
        self.kv_bytes = store.values.size_bytes
        self.checkpoint_bytes = store.checkpoints.size_bytes
        self.history_expired_early = now.history_expired_early
        self.failures_expired_early = now.failures_expired_early
        self.conflicts_expired_early = now.conflicts_expired_early

    def _adjust_clocks(self, new: ClockAdjustments, stamp: int) -> None:
        """Adopt the leader's corrections for downtime and for wall clocks that were set back.

        `stamp` is the timestamp of the entry that carries the corrections. If the hosts' clocks are set back, the log's
        timestamps do not follow them. The leader reports the difference as `setback_ms` instead, and the scheduling
        time is the timestamp minus that setback.
        """
        now = self._store.now
        old = now.adjustments
        # Make housekeeping check the timers at once, because the expiry of the history depends on the adjustments.
        self._store.timers.expect(0)
        now.adjustments = msgspec.structs.replace(new, downtime_ms=max(old.downtime_ms, new.downtime_ms))
        if old.setback_ms and not new.setback_ms and stamp < now.stamp:
            # The clocks have stayed behind for so long that the leader ends the setback, and moves the timestamps back
            # by the amount of that setback. The scheduling time does not change, so the schedules stay as they are.
            now.stamp = stamp
        elif new.setback_ms != old.setback_ms:  # The scheduling time has jumped.
            reset_next_occurrences(self._store)

    def next_due(self) -> tuple[int | None, int | None]:
        """Return when housekeeping is next due, as (cluster monotonic time, scheduling time) in ms.

        Each value is the earliest timer on that clock, or None if there is none. 0 means that work is due now.
        """
        if self._next_due is None:
            self._next_due = self._housekeeper.next_due()
        return self._next_due

    def awaits_activity(self, peer: str) -> bool:
        """Return whether an operation from `peer` is needed to show that it has survived another peer's failure."""
        return any(peer in loss.awaited for loss in self._store.peer_failures.losses.records.values())

    @property
    def age(self) -> int:
        return self._store.age

    @property
    def scheduling_ms(self) -> int:
        return self._store.scheduling_ms

    def highest_counter(self, kind: object) -> int:
        """Return the highest value among the global counters that are declared with the type `kind`."""
        now = self._store.now
        return int(max(getattr(now, field.name) for field in msgspec.structs.fields(now) if field.type == kind))

    @property
    def approximate_bytes(self) -> int:
        """A rough estimate of the size of a snapshot."""
        store = self._store
        unfinished = len(self.tasks) + len(store.staging.tasks.records)
        records = TASK_RECORD_BYTES * (unfinished + len(self.tombstones) + len(store.workflows.updates.records))
        # `live_bytes` is the data of tasks, workflows, locks and votes. `recent_bytes` is what the replicated state
        # still holds of the history. Both include the tombstones and the copies of archives, so only the larger counts.
        payload = max(store.live_bytes, store.history.recent_bytes)
        return records + payload + self.kv_bytes + self.checkpoint_bytes

    @property
    def state_hash(self) -> bytes:
        """A 16-byte hash that is equal on peers that have applied the same entries."""
        return self._store.state_hash

    def history_floor(self, age: int = 0) -> RetentionFloor:
        """Return the ages and sequence numbers at or below which the rows of the history have expired.

        The state's own age advances only with log entries. A caller can pass the cluster's current `age`, so that rows
        also expire in an idle cluster. Downtime that a clock correction has disproved (`revoked_ms`) does not count.
        """
        return find_floor(self._store, max(age, self.age) - self.adjustments.revoked_ms)

    def deletion_floor(self) -> RetentionFloor:
        """Return the part of `history_floor` that nothing can undo, so that it can be deleted from disk.

        It ignores the time since the last entry. After a restart, that time counts as downtime, which a clock
        correction can revoke. A longer retention period would then bring back rows that no peer has.
        """
        clocks = self.adjustments
        return find_floor(self._store, self.age - clocks.revoked_ms - clocks.unconfirmed_ms)

    def list_recent_rows(self) -> list[HistoryRow]:
        """Return the rows of the history that are still in the replicated state, in order."""
        tasks = [record for tombstone in self.tombstones.values() if (record := tombstone.record) is not None]
        records = [recent.row for recent in self.recent_records.values()]
        return sorted([*tasks, *records], key=attrgetter("end_seq"))

    def check_blob_capacity(self, namespace: str, size_bytes: int) -> Refused | None:
        """Return why a namespace cannot upload that many more bytes of blobs, or None if it can."""
        return rejection_of(blobs.check_capacity, self._store, namespace, size_bytes)

    def ready_for(self, session: PeerSession, limit: int) -> list[Task]:
        """Return the first `limit` ready tasks that a peer may claim now.

        Unlike `assignment_candidates`, this checks each scheduling class directly instead of using the `claimable`
        index.
        """
        store = self._store
        by_seq = store.by_seq

        def eligible_keys(keys: SortedInts) -> Iterable[int] | None:
            """Filter the sort keys of one scheduling class, or return None if the peer may claim none of its tasks."""
            # These tasks share their queue, handler and requirements, so the first one stands for all.
            is_blocked = class_blocking_reason(store, by_seq[seq_in(keys.head[0])], session)
            return None if is_blocked else self.router.runnable_keys(session, keys)

        return [by_seq[seq] for seq in store.ready.head(session.info.handlers, limit, eligible_keys)]

    def takes_tasks(self, peer: str) -> bool:
        """Return whether a peer is neither paused nor held back by its circuit breaker."""
        return ("peer", peer) not in self.pauses and not breakers.blocks(self._store, "peer", peer)

    def count_dropped_signals(self, namespace: str | None = None) -> int:
        """Count the signals with start that wait in failed runs for a retry, in one namespace or in all."""
        shares = [share for share in self.history_shares.values() if namespace in (None, share.namespace)]
        return sum([share.dropped_signals for share in shares if share.is_failure])

    def count_parked(self, namespaces: Iterable[str]) -> Counter[str]:
        """Count the tasks of some namespaces that need an operator, by reason."""
        return Counter(reason for name in namespaces for reason in self._store.held.parked.get(name, {}).values())

    def list_held(self, reason: str) -> list[TaskId]:
        """List the tasks that wait for an operator for one reason, and are no longer tried again."""
        parked = [self.tasks[task] for tasks in self._store.held.parked.values() for task in tasks]
        return [task.id for task in parked if task.state is State.HELD and task.reason == reason]

    def ready_classes(self) -> Iterator[tuple[Task, int]]:
        """Yield the first task and the size of each set of interchangeable ready tasks, except throttled ones."""
        by_seq = self._store.by_seq
        return ((by_seq[seq], count) for seq, count in self._store.ready.class_heads())

    @property
    def live_namespaces(self) -> list[str]:
        """Names of the namespaces that have unfinished tasks."""
        return sorted(self._store.namespace_counts)

    def running_on(self, peer: str) -> Collection[Task]:
        """Return the tasks that are running on a peer."""
        return self._store.running.get(peer, {}).values()

    def list_committed_stagings(self) -> set[int]:
        """Return the fencing tokens of the attempts that have committed, but whose tasks do not all exist yet."""
        return {record.fence for record in self._store.staging.attempts.records.values() if record.state == "committed"}

    def is_being_created(self, task: TaskId) -> bool:
        """Return whether a staged task has been committed, but does not exist yet."""
        staged = self._store.staging.tasks.records.get(task)
        return staged is not None and self._store.staging.attempts.records[staged.parent].state == "committed"

    def by_key(self, namespace: str, key: str) -> TaskId | None:
        """Return the ID of the unfinished or recently ended task that has this idempotency key, or None."""
        return self._store.tasks.keys.get((namespace, key))

    def by_unique_key(self, key: UniqueKey) -> TaskId | None:
        """Return the unfinished task that a request reaches if it names this unique key, or None if no task has it.

        Several tasks can have the key, and they then run one at a time. For workflows, the result is the oldest one
        that can still read a signal. If there is none, or the tasks are not workflows, it is the latest task.
        """
        seqs = self._store.unique_keys.holders.get(key)
        if not seqs:
            return None
        latest = self._store.by_seq[seqs[-1]]
        receiver = self.workflows.find_receiver(latest) if self.workflows.is_workflow(latest) else None
        return receiver or latest.id

    def dependents_of(self, task: TaskId) -> Iterator[Task]:
        """Iterate over the unfinished tasks that depend on `task`, in submission order."""
        by_seq = self._store.by_seq
        return (by_seq[seq] for seq in self._store.graph.dependents.get(task, ()))

    def dependent_count(self, task: TaskId) -> int:
        """Return the number of unfinished tasks that depend on `task`."""
        return len(self._store.graph.dependents.get(task, ()))

    def results_for(self, task: Task) -> dict[TaskId, bytes]:
        """Return the JSON results of the task's successful dependencies (`task.after`)."""
        # For a workflow, omit the dependencies that had no result when it started, even if they have succeeded since.
        # Every replay must see the same results as the first attempt.
        omitted = self.workflows.failed_dependencies(task.id) if task.after else ()
        tombstones = [self.tombstones.get(dependency) for dependency in task.after if dependency not in omitted]
        return {
            tombstone.id: tombstone.result
            for tombstone in tombstones
            if tombstone is not None and tombstone.result is not None
        }

    def oldest_ready_ms(self) -> dict[str, int]:
        """Return, for each queue, the Unix time since which its longest-waiting ready task has been ready."""
        oldest: dict[str, int] = {}
        for (_, queue), task in self.queues.oldest_ready().items():
            ready_ms = wall_ms_of(task.ready_stamp)
            oldest[queue] = min(ready_ms, oldest.get(queue, ready_ms))
        return oldest

    def latest_incarnation(self, peer: str) -> int:
        """Return the highest incarnation (restart counter) among a peer's applied operations, or 0."""
        proposer = self.proposers.get(peer)
        return 0 if proposer is None else proposer.incarnation

    def begin_snapshot(self) -> IncrementalSnapshot:
        """Start an incremental snapshot of the current state. Raise RuntimeError if another is in progress."""
        if self._snapshot is not None and self._snapshot.is_open:
            raise RuntimeError("a snapshot is already in progress; finish or close it first")
        self._snapshot = IncrementalSnapshot(self._store)
        return self._snapshot


class SnapshotRestore(StoreLoader):
    """Builds a `StateMachine` from snapshot chunks."""

    def finish(self) -> StateMachine:
        """Return the restored state machine. Raise CorruptStateError if the snapshot is incomplete or corrupt."""
        try:
            return StateMachine(self.verified_store())
        except LOAD_ERRORS as error:
            raise CorruptStateError(f"the records of the snapshot contradict each other: {error!a}") from error
