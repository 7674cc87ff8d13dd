"""The replicated state machine: entries in, events and answers out.

Law: `apply` is total and deterministic. No data can make it raise; the same entries give the same state, events and
answers on every peer, for ever. It reads no clock and draws no chance: both times are in the entry.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping

import msgspec

from quorate.consensus.fsm.codec import read_entry
from quorate.consensus.fsm.dispatch import apply_command
from quorate.consensus.fsm.housekeeping import Housekeeper
from quorate.consensus.fsm.proposal_dedup import ACKNOWLEDGED, ProposalDedup
from quorate.consensus.fsm.queries import kv, reservations, tasks
from quorate.consensus.fsm.queries.coordination import CoordinationQueries
from quorate.consensus.fsm.queries.explain import PeerEligibility, TaskExplanation, explain_task, peer_eligibility
from quorate.consensus.fsm.queries.groups import GroupQueries
from quorate.consensus.fsm.queries.reconciliation import ReconciliationQueries
from quorate.consensus.fsm.queries.schedules import ScheduleQueries
from quorate.consensus.fsm.queries.tasks import TaskFilter, TaskSelection
from quorate.consensus.fsm.reconciliation.conflicts import record_ended_tasks
from quorate.consensus.fsm.records.breakers import Breaker
from quorate.consensus.fsm.records.breakers import Key as BreakerKey
from quorate.consensus.fsm.records.core import HandlerRecord, PeerSession, Tombstone
from quorate.consensus.fsm.records.join_tokens import JoinTokenRecord
from quorate.consensus.fsm.records.namespaces import NamespaceRecord, PauseRecord
from quorate.consensus.fsm.records.peer_failures import PeerFailure
from quorate.consensus.fsm.records.rollouts import RolloutRecord
from quorate.consensus.fsm.records.sort_keys import SEQ_MASK, SortedInts
from quorate.consensus.fsm.resources import join_tokens
from quorate.consensus.fsm.resources.priority import expected_ms
from quorate.consensus.fsm.resources.priority_recompute import recompute_priorities
from quorate.consensus.fsm.snapshot import IncrementalSnapshot, StoreLoader
from quorate.consensus.fsm.store.purged import Span, is_purged, purged_spans
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.versions import has_version, runnable_keys
from quorate.consensus.fsm.tasks import leases
from quorate.consensus.fsm.tasks.eligibility import blocking_reason, class_blocking_reason, count_by_blocking_reason
from quorate.consensus.fsm.tasks.poison import record_peer_activity
from quorate.consensus.protocol.commands import Applied, Limits, Op
from quorate.consensus.protocol.events import Event
from quorate.scheduling.model.configs import TaskConfigRecord
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.task import State, Task, TaskId

SCAN_LIMIT = 10_000


class ApplyResult(msgspec.Struct):
    """What one entry brought about."""

    events: list[Event]
    results: list[tuple[str, int, int, Applied]]
    """(peer, incarnation, number, outcome) of each operation, repetitions included."""
    ended: list[Task]
    """The complete last records of tasks that ended, in order: rows for history."""
    purged: list[int]
    """The `end_seq` of what is to go from history."""


class StateMachine:
    """The state of the cluster and the one way it changes."""

    def __init__(self, store: Store | None = None) -> None:
        self._store = store or Store()
        self._store.rehash()
        self._dedup = ProposalDedup(self._store)
        self._housekeeper = Housekeeper(self._store)
        self._snapshot: IncrementalSnapshot | None = None
        self.tasks: dict[TaskId, Task] = self._store.tasks.records
        self.tombstones: dict[TaskId, Tombstone] = self._store.tombstones.records
        self.sessions: dict[str, PeerSession] = self._store.sessions.records
        self.handlers: dict[str, HandlerRecord] = self._store.handlers.records
        """By the name of every handler ever offered."""
        self.namespaces: dict[str, NamespaceRecord] = self._store.namespaces.records
        self.pauses: dict[tuple[str, str], PauseRecord] = self._store.pauses.records
        self.schedules = ScheduleQueries(self._store)
        self.breakers: dict[BreakerKey, Breaker] = self._store.breakers.records
        self.kv = kv.KvQueries(self._store)
        self.groups = GroupQueries(self._store)
        self.coordination = CoordinationQueries(self._store)
        self.reconciliation = ReconciliationQueries(self._store)
        self.configs: dict[str, TaskConfigRecord] = self._store.configs.records
        self.index = self._store.now.index
        """Of the last entry applied."""
        self.level = self._store.now.level
        """The feature level of the cluster."""
        self.ready_count = self._store.ready.count
        self._next_due: tuple[int | None, int | None] | None = None
        """Of the state as it is; None: not asked for since it changed."""
        self.join_tokens: dict[str, JoinTokenRecord] = self._store.join_tokens.records
        self.rollouts: dict[str, RolloutRecord] = self._store.rollouts.records
        self.failures: dict[int, PeerFailure] = self._store.failures.records

    # --- the one way it changes -----------------------------------------------------------------------------------
    def apply(self, index: int, term: int, entry: bytes) -> ApplyResult:
        """Apply the entry at `index`. Indexes rise (ValueError otherwise: the caller's mistake, not the data's)."""
        store = self._store
        now = store.now
        if index <= now.index:
            raise ValueError(f"entry {index} after {now.index}: every entry is applied once, in order")
        store.counters.touch("")
        self._next_due = None
        store.events, store.rows, store.newly_purged = [], [], []
        store.level = now.level
        now.index, now.term = index, term
        answers: list[tuple[str, int, int, Applied]] = []
        batch = read_entry(entry)
        if batch is not None:
            now.elapsed, now.stamp = max(now.elapsed, batch.elapsed), max(now.stamp, batch.stamp)
            if batch.fresh:
                leases.renew_all(store)
            self._apply_all(batch.ops, answers)
        self._housekeeper.run()
        if store.stale_priorities:
            recompute_priorities(store)
        if store.conflict_index.disputed.head:
            record_ended_tasks(store)
        store.rehash_if_needed()
        self.index, self.level, self.ready_count = index, now.level, store.ready.count
        return ApplyResult(store.events, answers, store.rows, store.newly_purged)

    def _apply_all(self, ops: list[Op], answers: list[tuple[str, int, int, Applied]]) -> None:
        once, carry_out = self._dedup.apply_once, self._apply_op
        for op in ops:
            outcome = once(op, carry_out)
            if outcome is not ACKNOWLEDGED:
                answers.append((op.peer, op.incarnation, op.number, outcome))
        self._dedup.flush()

    def _apply_op(self, op: Op) -> Applied:
        store = self._store
        if store.peer_losses.records:
            record_peer_activity(store, op.peer, op.incarnation)
        return apply_command(store, op.command)

    # --- time -----------------------------------------------------------------------------------------------------
    def due(self, elapsed: int, wall_ms: int) -> bool:
        """Whether there is derived work at these times: the leader then proposes an entry."""
        by_elapsed, by_wall = self.next_due()
        return (by_elapsed is not None and by_elapsed <= elapsed) or (by_wall is not None and by_wall <= wall_ms)

    def next_due(self) -> tuple[int | None, int | None]:
        """(elapsed ms, wall ms) of the earliest derived work; 0: it waits already."""
        if self._next_due is None:
            self._next_due = self._housekeeper.next_due()
        return self._next_due

    # --- reads ----------------------------------------------------------------------------------------------------
    @property
    def term(self) -> int:
        return self._store.now.term

    @property
    def elapsed(self) -> int:
        return self._store.now.elapsed

    @property
    def stamp(self) -> int:
        return self._store.now.stamp

    @property
    def end_seq(self) -> int:
        """Tasks ended so far."""
        return self._store.now.end_seq

    @property
    def last_seq(self) -> int:
        """Tasks accepted so far."""
        return self._store.now.seq

    @property
    def lookup_floor(self) -> int:
        """A submission that looked into history no further than below this is refused as stale."""
        return self._store.now.lookup_floor

    @property
    def limits(self) -> Limits:
        return self._store.bounds

    @property
    def live_bytes(self) -> int:
        return self._store.live_bytes

    @property
    def state_hash(self) -> bytes:
        """16 bytes; equal on peers that have applied the same entries."""
        return self._store.state_hash

    def history_floor(self) -> tuple[int, int]:
        """(end_seq, wall ms): an ended task with a lower or equal `end_seq`, or ended at or before that time, counts
        as pruned."""
        now, bounds = self._store.now, self._store.bounds
        return max(0, now.end_seq - bounds.history_rows), max(0, wall_ms_of(now.stamp) - bounds.history_ms)

    def is_purged(self, end_seq: int) -> bool:
        """Whether history has forgotten that end before its time: the task as well, or it has lived again since."""
        return is_purged(self._store, end_seq)

    def purged_spans(self) -> list[Span]:
        """(first, last) `end_seq` of what was forgotten, lowest first."""
        return list(purged_spans(self._store))

    def ready_head(self, handlers: Collection[str], limit: int) -> list[Task]:
        """The first ready tasks among these handlers, in order, whether they may be granted now or not."""
        by_seq = self._store.by_seq
        return [by_seq[seq] for seq in self._store.ready.head(handlers, limit, lambda keys: keys)]

    def ready_for(self, session: PeerSession, limit: int) -> list[Task]:
        """The first ready tasks that may be granted to this session now, in order."""
        store = self._store
        by_seq = store.by_seq

        def shown(keys: SortedInts) -> Iterable[int] | None:
            is_shut = class_blocking_reason(store, by_seq[keys.head[0] & SEQ_MASK], session)
            return None if is_shut else runnable_keys(store, session, keys)

        return [by_seq[seq] for seq in store.ready.head(session.info.handlers, limit, shown)]

    def assignment_candidates(self, session: PeerSession, limit: int) -> list[Task]:
        """Those and, between them, some for which there has been no room for long: of these, see `kept_by`."""
        return reservations.assignment_candidates(self._store, session, limit)

    def with_version(self, task: Task) -> Mapping[str, PeerSession]:
        """The peers that have the version of its handler that it gets there, and those without the handler."""
        if task.current_handler not in self.rollouts:
            return self.sessions
        return {peer: session for peer, session in self.sessions.items() if has_version(self._store, session, task)}

    def reserving_peer(self, task: Task) -> str:
        """The peer that makes room for a ready task for which there is none; "": none need."""
        return reservations.reserving_peer(self._store, task)

    def live_in(self, namespace: str) -> int:
        """Its tasks that have not ended."""
        return self._store.live_in(namespace)

    def running_in(self, namespace: str) -> int:
        return self._store.running_in(namespace)

    @property
    def live_namespaces(self) -> list[str]:
        """Those that have live tasks."""
        return sorted(self._store.namespace_counts)

    def count_by_blocking_reason(self) -> dict[str, int]:
        """Ready tasks by what keeps them from every peer; "": nothing does. Reckoned by lane."""
        return count_by_blocking_reason(self._store)

    def blocking_reason(self, task: Task) -> str:
        """What keeps a ready task from every peer, as told in its `reason`; "" if nothing does."""
        return blocking_reason(self._store, task, None)

    def peer_eligibility(self, task: Task) -> tuple[PeerEligibility, ...]:
        """What would keep each peer from a live task if it were ready."""
        return peer_eligibility(self._store, task)

    def explain(self, task: Task) -> TaskExplanation:
        """How a ready task stands: its place in line, and what keeps it from each peer."""
        return explain_task(self._store, task)

    def expected_ms(self, handler: str) -> int:
        """How long attempts of it take that succeed; 0: not known yet."""
        return expected_ms(self._store, handler)

    def held_by(self, peer: str) -> Mapping[str, int]:
        """Thousandths of each resource that the attempts running there hold."""
        return self._store.resource_usage.on_peer(peer)

    def running_on(self, peer: str) -> Collection[Task]:
        """Attempts the peer's session holds."""
        return self._store.running.get(peer, {}).values()

    def by_key(self, namespace: str, key: str) -> TaskId | None:
        """The live task, or stub, with that idempotency key."""
        return self._store.keys.get((namespace, key))

    def dependants_of(self, task: TaskId) -> Iterator[Task]:
        """Live tasks that name it in `after`, in order."""
        by_seq = self._store.by_seq
        return (by_seq[seq] for seq in self._store.dependants.get(task, ()))

    def dependant_count(self, task: TaskId) -> int:
        """Live tasks that name it in `after`."""
        return len(self._store.dependants.get(task, ()))

    def results_for(self, task: Task) -> dict[TaskId, bytes]:
        """Results (JSON) of the tasks it names in `after` that have succeeded."""
        stubs = [self.tombstones.get(dependency) for dependency in task.after]
        return {stub.id: stub.result for stub in stubs if stub is not None and stub.result is not None}

    def select(self, wanted: TaskFilter, above: int, limit: int, scan: int = SCAN_LIMIT) -> TaskSelection:
        """Live tasks with `seq > above`, oldest first."""
        return tasks.select(self._store, wanted, self._store.seqs.irange(above + 1, None), limit, scan)

    def select_newest(self, wanted: TaskFilter, below: int, limit: int, scan: int = SCAN_LIMIT) -> TaskSelection:
        """Live tasks with `seq < below`, newest first."""
        return tasks.select(self._store, wanted, self._store.seqs.irange(None, below - 1, reverse=True), limit, scan)

    def counts(self) -> dict[str, dict[State, int]]:
        """Live tasks by queue and state."""
        return tasks.counts(self._store)

    def latest_incarnation(self, peer: str) -> int:
        """The greatest incarnation in whose name anything was applied; 0: none."""
        client = self._store.proposers.records.get(peer)
        return 0 if client is None else client.incarnation

    def recorded(self, peer: str, incarnation: int, number: int) -> Applied | None:
        """What was told of that operation, if it was applied and its client has not moved on."""
        return self._dedup.recorded(peer, incarnation, number)

    @property
    def accepts_joins(self) -> bool:
        """Somebody may join with an invitation."""
        return join_tokens.accepts_joins(self._store)

    # --- snapshots ------------------------------------------------------------------------------------------------
    def begin_snapshot(self) -> IncrementalSnapshot:
        """A consistent cut of the state as it is now. One at a time: RuntimeError if another is still open."""
        if self._snapshot is not None and self._snapshot.is_open:
            raise RuntimeError("a walk is under way: finish or close it first")
        self._snapshot = IncrementalSnapshot(self._store)
        return self._snapshot

    def dump(self) -> bytes:
        """All of the state in canonical form, for comparing machines."""
        return self._store.dump()


class SnapshotRestore:
    """A machine from the chunks of a walk, slice by slice."""

    def __init__(self) -> None:
        self._loader = StoreLoader()

    def feed(self, chunk: bytes) -> None:
        """The next chunk, in order. Raises DamagedSnapshot."""
        self._loader.feed(chunk)

    def finish(self) -> StateMachine:
        """Raises DamagedSnapshot if the whole is not what was walked."""
        return StateMachine(self._loader.finish())
