"""The replicated state machine: entries in, events and answers out.

Law: `apply` is total and deterministic. No data can make it raise; the same entries give the same state, events and
answers on every peer, for ever. It reads no clock and draws no chance: both times are in the entry.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping

import msgspec

from quorate.consensus.commands import (
    Applied,
    Limits,
    Op,
)
from quorate.consensus.events import Event
from quorate.consensus.machine import (
    invitations,
    kept,
    reads,
    room,
    sessions,
)
from quorate.consensus.machine.breaker_records import Breaker
from quorate.consensus.machine.breaker_records import Key as BreakerKey
from quorate.consensus.machine.coordination.reads import Coordination
from quorate.consensus.machine.deaths import note_life
from quorate.consensus.machine.decoding import read_entry
from quorate.consensus.machine.dedup import ANSWERED, Dedup
from quorate.consensus.machine.derived import DerivedWork
from quorate.consensus.machine.filters import Filter
from quorate.consensus.machine.forgotten import Span, forgotten_spans, is_forgotten
from quorate.consensus.machine.gates import obstacle, obstacle_of_lane, waiting
from quorate.consensus.machine.group_reads import Groups
from quorate.consensus.machine.importance import expected_ms
from quorate.consensus.machine.invitation_records import Invitation
from quorate.consensus.machine.operations import carry_out
from quorate.consensus.machine.order import SEQ_MASK, SortedInts
from quorate.consensus.machine.order_records import Namespace, Paused
from quorate.consensus.machine.peer_failure_records import PeerFailure
from quorate.consensus.machine.reads import Selection
from quorate.consensus.machine.reconciling.conflicts import note_ends
from quorate.consensus.machine.reconciling.reads import Reconciliations
from quorate.consensus.machine.records import Ended, Handler, Session
from quorate.consensus.machine.recurring import Recurring
from quorate.consensus.machine.relieving import relieve
from quorate.consensus.machine.restore import Restoring
from quorate.consensus.machine.rollout_records import Rollout
from quorate.consensus.machine.standing import PeerStanding, Standing, standing_of, standings_of
from quorate.consensus.machine.store import Store
from quorate.consensus.machine.versions import fitting, has_version
from quorate.consensus.machine.walk import Walk
from quorate.scheduling.configuration import Configured
from quorate.scheduling.hlc import wall_ms_of
from quorate.scheduling.task import State, Task, TaskId

SCAN_LIMIT = 10_000


class Change(msgspec.Struct):
    """What one entry brought about."""

    events: list[Event]
    answers: list[tuple[str, int, int, Applied]]
    """(peer, incarnation, number, outcome) of each operation, repetitions included."""
    ended: list[Task]
    """The complete last records of tasks that ended, in order: rows for history."""
    forgotten: list[int]
    """The `end_seq` of what is to go from history."""


class Machine:
    """The state of the cluster and the one way it changes."""

    def __init__(self, store: Store | None = None) -> None:
        self._store = store or Store()
        self._store.rehash()
        self._dedup = Dedup(self._store)
        self._derived = DerivedWork(self._store)
        self._walk: Walk | None = None
        self.tasks: dict[TaskId, Task] = self._store.tasks.records
        self.ended: dict[TaskId, Ended] = self._store.ended.records
        self.sessions: dict[str, Session] = self._store.sessions.records
        self.handlers: dict[str, Handler] = self._store.handlers.records
        """By the name of every handler ever offered."""
        self.namespaces: dict[str, Namespace] = self._store.namespaces.records
        self.pauses: dict[tuple[str, str], Paused] = self._store.pauses.records
        self.recurring = Recurring(self._store)
        self.breakers: dict[BreakerKey, Breaker] = self._store.breakers.records
        self.kept = kept.Kept(self._store)
        self.groups = Groups(self._store)
        self.coordination = Coordination(self._store)
        self.reconciled = Reconciliations(self._store)
        self.configurations: dict[str, Configured] = self._store.configurations.records
        self.index = self._store.now.index
        """Of the last entry applied."""
        self.level = self._store.now.level
        """The feature level of the cluster."""
        self.ready_count = self._store.ready.count
        self._next_due: tuple[int | None, int | None] | None = None
        """Of the state as it is; None: not asked for since it changed."""
        self.invitations: dict[str, Invitation] = self._store.invitations.records
        self.rollouts: dict[str, Rollout] = self._store.rollouts.records
        self.failures: dict[int, PeerFailure] = self._store.failures.records

    # --- the one way it changes -----------------------------------------------------------------------------------
    def apply(self, index: int, term: int, entry: bytes) -> Change:
        """Apply the entry at `index`. Indexes rise (ValueError otherwise: the caller's mistake, not the data's)."""
        store = self._store
        now = store.now
        if index <= now.index:
            raise ValueError(f"entry {index} after {now.index}: every entry is applied once, in order")
        store.counters.touch("")
        self._next_due = None
        store.events, store.rows, store.forgetting = [], [], []
        store.level = now.level
        now.index, now.term = index, term
        answers: list[tuple[str, int, int, Applied]] = []
        batch = read_entry(entry)
        if batch is not None:
            now.elapsed, now.stamp = max(now.elapsed, batch.elapsed), max(now.stamp, batch.stamp)
            if batch.fresh:
                sessions.renew_all(store)
            self._apply_all(batch.ops, answers)
        self._derived.do()
        if store.eased:
            relieve(store)
        if store.diverged.disputed.head:
            note_ends(store)
        store.rehash_if_much()
        self.index, self.level, self.ready_count = index, now.level, store.ready.count
        return Change(store.events, answers, store.rows, store.forgetting)

    def _apply_all(self, ops: list[Op], answers: list[tuple[str, int, int, Applied]]) -> None:
        once, carry_out = self._dedup.once, self._carry_out
        for op in ops:
            outcome = once(op, carry_out)
            if outcome is not ANSWERED:
                answers.append((op.peer, op.incarnation, op.number, outcome))
        self._dedup.keep()

    def _carry_out(self, op: Op) -> Applied:
        store = self._store
        if store.deaths.records:
            note_life(store, op.peer, op.incarnation)
        return carry_out(store, op.command)

    # --- time -----------------------------------------------------------------------------------------------------
    def due(self, elapsed: int, wall_ms: int) -> bool:
        """Whether there is derived work at these times: the leader then proposes an entry."""
        by_elapsed, by_wall = self.next_due()
        return (by_elapsed is not None and by_elapsed <= elapsed) or (by_wall is not None and by_wall <= wall_ms)

    def next_due(self) -> tuple[int | None, int | None]:
        """(elapsed ms, wall ms) of the earliest derived work; 0: it waits already."""
        if self._next_due is None:
            self._next_due = self._derived.next_due()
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

    def is_forgotten(self, end_seq: int) -> bool:
        """Whether history has forgotten that end before its time: the task as well, or it has lived again since."""
        return is_forgotten(self._store, end_seq)

    def forgotten_spans(self) -> list[Span]:
        """(first, last) `end_seq` of what was forgotten, lowest first."""
        return list(forgotten_spans(self._store))

    def ready_head(self, handlers: Collection[str], limit: int) -> list[Task]:
        """The first ready tasks among these handlers, in order, whether they may be granted now or not."""
        by_seq = self._store.by_seq
        return [by_seq[seq] for seq in self._store.ready.head(handlers, limit, lambda keys: keys)]

    def ready_for(self, session: Session, limit: int) -> list[Task]:
        """The first ready tasks that may be granted to this session now, in order."""
        store = self._store
        by_seq = store.by_seq

        def shown(keys: SortedInts) -> Iterable[int] | None:
            is_shut = obstacle_of_lane(store, by_seq[keys.head[0] & SEQ_MASK], session)
            return None if is_shut else fitting(store, session, keys)

        return [by_seq[seq] for seq in store.ready.head(session.info.handlers, limit, shown)]

    def ready_to_deal(self, session: Session, limit: int) -> list[Task]:
        """Those and, between them, some for which there has been no room for long: of these, see `kept_by`."""
        return room.ready_to_deal(self._store, session, limit)

    def with_version(self, task: Task) -> Mapping[str, Session]:
        """The peers that have the version of its handler that it gets there, and those without the handler."""
        if task.handler_now not in self.rollouts:
            return self.sessions
        return {peer: session for peer, session in self.sessions.items() if has_version(self._store, session, task)}

    def kept_by(self, task: Task) -> str:
        """The peer that makes room for a ready task for which there is none; "": none need."""
        return room.kept_by(self._store, task)

    def live_in(self, namespace: str) -> int:
        """Its tasks that have not ended."""
        return self._store.live_in(namespace)

    def running_in(self, namespace: str) -> int:
        return self._store.running_in(namespace)

    @property
    def live_namespaces(self) -> list[str]:
        """Those that have live tasks."""
        return sorted(self._store.tallies)

    def waiting(self) -> dict[str, int]:
        """Ready tasks by what keeps them from every peer; "": nothing does. Reckoned by lane."""
        return waiting(self._store)

    def obstacle(self, task: Task) -> str:
        """What keeps a ready task from every peer, as told in its `reason`; "" if nothing does."""
        return obstacle(self._store, task, None)

    def standings(self, task: Task) -> tuple[PeerStanding, ...]:
        """What would keep each peer from a live task if it were ready."""
        return standings_of(self._store, task)

    def standing(self, task: Task) -> Standing:
        """How a ready task stands: its place in line, and what keeps it from each peer."""
        return standing_of(self._store, task)

    def expected_ms(self, handler: str) -> int:
        """How long attempts of it take that succeed; 0: not known yet."""
        return expected_ms(self._store, handler)

    def held_by(self, peer: str) -> Mapping[str, int]:
        """Thousandths of each resource that the attempts running there hold."""
        return self._store.held.by(peer)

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

    def waiting_behind(self, task: TaskId) -> int:
        """Live tasks that name it in `after`."""
        return len(self._store.dependants.get(task, ()))

    def results_for(self, task: Task) -> dict[TaskId, bytes]:
        """Results (JSON) of the tasks it names in `after` that have succeeded."""
        stubs = [self.ended.get(dependency) for dependency in task.after]
        return {stub.id: stub.result for stub in stubs if stub is not None and stub.result is not None}

    def select(self, wanted: Filter, above: int, limit: int, scan: int = SCAN_LIMIT) -> Selection:
        """Live tasks with `seq > above`, oldest first."""
        return reads.select(self._store, wanted, self._store.seqs.irange(above + 1, None), limit, scan)

    def select_newest(self, wanted: Filter, below: int, limit: int, scan: int = SCAN_LIMIT) -> Selection:
        """Live tasks with `seq < below`, newest first."""
        return reads.select(self._store, wanted, self._store.seqs.irange(None, below - 1, reverse=True), limit, scan)

    def counts(self) -> dict[str, dict[State, int]]:
        """Live tasks by queue and state."""
        return reads.counts(self._store)

    def newest_life(self, peer: str) -> int:
        """The greatest incarnation in whose name anything was applied; 0: none."""
        client = self._store.clients.records.get(peer)
        return 0 if client is None else client.incarnation

    def recorded(self, peer: str, incarnation: int, number: int) -> Applied | None:
        """What was told of that operation, if it was applied and its client has not moved on."""
        return self._dedup.recorded(peer, incarnation, number)

    @property
    def awaits_newcomers(self) -> bool:
        """Somebody may join with an invitation."""
        return invitations.is_open(self._store)

    # --- snapshots ------------------------------------------------------------------------------------------------
    def begin_walk(self) -> Walk:
        """A consistent cut of the state as it is now. One at a time: RuntimeError if another is still open."""
        if self._walk is not None and self._walk.is_open:
            raise RuntimeError("a walk is under way: finish or close it first")
        self._walk = Walk(self._store)
        return self._walk

    def dump(self) -> bytes:
        """All of the state in canonical form, for comparing machines."""
        return self._store.dump()


class Restore:
    """A machine from the chunks of a walk, slice by slice."""

    def __init__(self) -> None:
        self._restoring = Restoring()

    def feed(self, chunk: bytes) -> None:
        """The next chunk, in order. Raises DamagedSnapshot."""
        self._restoring.feed(chunk)

    def finish(self) -> Machine:
        """Raises DamagedSnapshot if the whole is not what was walked."""
        return Machine(self._restoring.finish())
