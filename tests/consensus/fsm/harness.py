"""A test harness that applies commands to one state machine, and checks for the state's invariants."""

from collections import Counter
from collections.abc import Collection
from operator import attrgetter
from typing import Any

import msgspec
from xxhash import xxh3_64_intdigest, xxh3_128_intdigest

from quorate.consensus.fsm import ApplyResult, SnapshotRestore, StateMachine
from quorate.consensus.fsm.codec import read_command
from quorate.consensus.fsm.history.retention import purge_target
from quorate.consensus.fsm.records.core import Tombstone
from quorate.consensus.fsm.records.history import HistoryIndex
from quorate.consensus.fsm.records.sort_keys import seq_in
from quorate.consensus.fsm.records.sorted_index import SortedIndex
from quorate.consensus.fsm.store.capacity import SlotPool
from quorate.consensus.fsm.store.tables import AnyTable, Tables
from quorate.consensus.fsm.store.throttles import ThrottleQueue
from quorate.consensus.fsm.tasks.eligibility import class_blocking_reason
from quorate.consensus.fsm.workflows import deadlocks
from quorate.consensus.protocol.codec import encode_recovery_entry
from quorate.consensus.protocol.commands import (
    Applied,
    Cancel,
    Claim,
    Command,
    Done,
    Finish,
    LogEntry,
    Op,
    OpenSession,
    PeerDescriptor,
    PurgeTasks,
    Refused,
    RestoreArchive,
    RetryTask,
    SetError,
    SetResult,
    Submit,
)
from quorate.consensus.protocol.events import TaskEvent
from quorate.consensus.protocol.levels import NEWEST, canonical
from quorate.scheduling.model import ulid
from quorate.scheduling.model.task import NewTask, Task, TaskError, TaskId
from tests.consensus.fsm.expiry import FakeLeases

encode = msgspec.msgpack.encode

START_MS = 1_700_000_000_000
TTL_MS = 5_000


def id_of(number: int) -> TaskId:
    """Return a deterministic task ID for a small number."""
    return ulid.make(START_MS, number)


def new(number: int, **overrides: Any) -> NewTask:
    """Build a task, referring to dependencies by number: `new(3, after=(1, 2))`."""
    after = tuple(id_of(item) for item in overrides.pop("after", ()))
    return NewTask(id_of(number), overrides.pop("handler", "h"), overrides.pop("args", b"{}"), after=after, **overrides)


class LogHarness:
    """Drives one state machine by applying log entries to it. Each entry advances the simulated time by 1 ms.

    `level` is the feature level: the cluster-wide version number that decides which commands are enabled.
    """

    def __init__(self, level: int = NEWEST) -> None:
        self.machine = StateMachine()
        self.machine._store.counters.touch("")
        self.machine._store.now.level = level
        self.leases = FakeLeases()
        self.expires_with_commands = True
        """If false, only entries without commands expire sessions."""
        self.elapsed = 0
        self.wall_ms = START_MS
        self.entries: list[bytes] = []
        self.changes: list[ApplyResult] = []
        self.numbers: dict[tuple[str, int], int] = {}

    def op(self, command: Command, peer: str = "client", incarnation: int = 1) -> msgspec.Raw:
        """Encode a command as a proposal from `peer`, with that peer's next sequence number.

        The proposal also tells the state machine that it may discard the cached results of the peer's earlier
        proposals.
        """
        number = self.numbers[peer, incarnation] = self.numbers.get((peer, incarnation), 0) + 1
        return msgspec.Raw(encode(Op(peer, incarnation, number, number, encode(command))))

    def entry(self, ops: list[msgspec.Raw], first_of_term: bool = False) -> ApplyResult:
        self.elapsed += 1
        self.wall_ms += 1
        if first_of_term:
            self.leases.begin_term(self.elapsed)
        expiry = self.leases.expiry(self.machine, self.elapsed) if self.expires_with_commands or not ops else None
        return self.raw(encode(LogEntry(self.elapsed, self.wall_ms << 16, first_of_term, ops, expiry)))

    def raw(self, entry: bytes) -> ApplyResult:
        change = self.machine.apply(len(self.entries) + 1, 1, entry)
        self.machine._store.rehash()  # This encodes the changed records, which `reading_back` then decodes.
        self.entries.append(entry)
        self.changes.append(change)
        self.leases.on_applied(self.machine, change)
        return change

    def recover(self) -> None:
        """Apply the first entry of a recovered or restored cluster, which raises the fencing tokens and versions."""
        self.raw(encode_recovery_entry(self.wall_ms))

    def do(self, command: Command, peer: str = "client", incarnation: int = 1) -> Applied:
        """Apply a command in its own log entry and return the result. Like a proposer, reject an undecodable one."""
        if read_command(encode(command)) is None:
            self.entry([])
            return Refused("malformed")
        change = self.entry([self.op(command, peer, incarnation)])
        return change.results[0][3]

    def done(self, command: Command, peer: str = "client", incarnation: int = 1) -> list[str]:
        """Apply a command, assert that it succeeds, and return its value."""
        outcome = self.do(command, peer, incarnation)
        assert isinstance(outcome, Done), outcome
        return outcome.value

    def rejected(self, command: Command, reason: str, field: str = "") -> Refused:
        """Apply a command, and assert that it is rejected without changing the state."""
        before = content(self.machine)
        outcome = self.do(command)
        assert isinstance(outcome, Refused), outcome
        assert (outcome.reason, outcome.field) == (reason, field), outcome
        assert content(self.machine) == before
        assert not self.changes[-1].events
        return outcome

    def wait(self, ms: int) -> ApplyResult:
        """Advance the wall clock and the monotonic clock, and apply an empty log entry."""
        self.elapsed += ms
        self.wall_ms += ms
        return self.entry([])

    def open(self, peer: str = "a", incarnation: int = 1, slots: int = 10) -> None:
        info = PeerDescriptor("", slots, ("h",))
        self.done(OpenSession(peer, incarnation, TTL_MS, info), peer, incarnation)

    def renew(self, *peers: str) -> None:
        """Act as a leader that has received a keepalive from each of `peers`."""
        self.leases.peers.update(dict.fromkeys(peers, self.elapsed))

    def renew_clients(self, *sessions: str) -> None:
        """Act as a leader that has received a keepalive for each client session."""
        self.leases.clients.update(dict.fromkeys(sessions, self.elapsed))

    def submit(self, *tasks: NewTask) -> list[str]:
        return self.done(Submit(tasks, self.machine.index))

    def task(self, number: int) -> Task:
        return self.machine.tasks[id_of(number)]

    def record(self, number: int) -> Task:
        """Return the record of a task that is unfinished or has ended recently."""
        task = self.machine.tasks.get(id_of(number)) or self.machine.tombstones[id_of(number)].record
        assert task is not None
        return task

    def claim(self, number: int, peer: str = "a", incarnation: int = 1) -> int:
        """Claim a task and return its fencing token."""
        claims = ((id_of(number), self.task(number).started_attempts),)
        (fence,) = self.done(Claim(peer, incarnation, claims), peer, incarnation)
        assert fence, f"task {number} was not granted: {self.task(number)}"
        return int(fence)

    def succeed(self, number: int, result: bytes = b"1") -> None:
        self.done(Finish(id_of(number), self.task(number).fence, (SetResult(result),)))

    def fail(self, number: int, retry_ms: int | None = None) -> None:
        outcome = SetError(TaskError("Broken", "it broke"), retry_ms)
        self.done(Finish(id_of(number), self.task(number).fence, (outcome,)))

    def run(self, number: int) -> None:
        """Claim a task and finish it successfully."""
        self.claim(number)
        self.succeed(number)

    def cancel(self, number: int) -> None:
        self.done(Cancel(id_of(number), "enough"))

    def row(self, number: int) -> Task:
        """Return the latest row of a task in the history."""
        return next(
            task for change in reversed(self.changes) for task in change.ended[::-1] if task.id == id_of(number)
        )

    def purge(self, *numbers: int) -> list[str]:
        return self.done(PurgeTasks(tuple([purge_target(self.row(number)) for number in numbers]), self.machine.index))

    def restore_commands(self, task: Task) -> list[RestoreArchive]:
        """Return the commands with which a peer restores the archive of an ended task."""
        if task.archive is None:
            return []
        parts = [row for change in self.changes for row in change.archived if row.end_seq in task.archive.end_seqs]
        return [RestoreArchive(task.id, task.archive, number, part.data) for number, part in enumerate(parts)]

    def retry_from_history(self, number: int) -> Applied:
        """Retry a task that has left the replicated state, as a peer does."""
        for command in self.restore_commands(self.row(number)):
            self.done(command)
        return self.do(RetryTask(id_of(number), encode(self.row(number)), self.machine.index))

    def state(self, number: int) -> str:
        task = self.machine.tasks.get(id_of(number))
        return str(task.state if task is not None else self.machine.tombstones[id_of(number)].state)

    def tasks_of(self, kind: str) -> list[TaskId]:
        """Return the tasks for which the last log entry emitted an event of the given kind."""
        return [event.task for event in self.changes[-1].events if isinstance(event, TaskEvent) and event.kind == kind]

    def kinds(self) -> list[str]:
        """Return the kinds of the events that the last log entry emitted."""
        return [event.kind for event in self.changes[-1].events]


def running(**overrides: Any) -> LogHarness:
    """Return a harness with task 1 running on peer a."""
    log = LogHarness()
    log.open()
    log.submit(new(1, **overrides))
    log.claim(1)
    return log


def purge_command(machine: StateMachine, task: TaskId) -> PurgeTasks:
    """Return the command that purges a task that has ended recently."""
    record = machine.tombstones[task].record
    assert record is not None
    return PurgeTasks((purge_target(record),), machine.index)


def content(machine: StateMachine) -> Any:
    """Return the state machine's data without the log index, the clocks and the cached results of proposals.

    Those parts are left out because even a rejected command changes them.
    """
    tables = dict(msgspec.msgpack.decode(machine.dump()))
    counters = tables.pop("counters")[0][4:]
    return counters, {name: rows for name, rows in tables.items() if name not in ("proposers", "proposal_results")}


def copy_of(machine: StateMachine, limit_bytes: int = 500) -> StateMachine:
    """Copy a state machine by taking and restoring a snapshot."""
    restore = SnapshotRestore()
    writer = machine.begin_snapshot()
    while (chunk := writer.chunk(limit_bytes)) is not None:
        restore.feed(chunk)
    return restore.finish()


def queued_tombstones(machine: StateMachine) -> list[TaskId]:
    """Return the IDs of the finished tasks whose tombstones wait for their expiry.

    A task is left out if its record has since been deleted or replaced, or has already expired.
    """
    entries = [(machine.tombstones.get(task), end_seq) for _, task, end_seq in machine._store.history.tombstone_expiry]
    return [
        tombstone.id
        for tombstone, end_seq in entries
        if tombstone and tombstone.end_seq == end_seq and tombstone.until_elapsed > machine.elapsed
    ]


def ready_head(machine: StateMachine, handlers: Collection[str], limit: int) -> list[Task]:
    """Return the first `limit` ready tasks for `handlers`, even if a pause or quota keeps them from starting."""
    store = machine._store
    return [store.by_seq[seq] for seq in store.ready.head(handlers, limit, lambda keys: keys)]


def is_due(machine: StateMachine, elapsed: int, scheduling_ms: int) -> bool:
    """Return whether housekeeping is due at the given times."""
    by_elapsed, by_wall = machine.next_due()
    return (by_elapsed is not None and by_elapsed <= elapsed) or (by_wall is not None and by_wall <= scheduling_ms)


INDEXES = (
    "workflows.abandoning",
    "barriers.index",
    "blob_index",
    "breaker_index",
    "checkpoints.size_bytes",
    "graph.children",
    "reconciliation.index",
    "history.copy_expiry",
    "graph.descendants",
    "history.index",
    "locks.index",
    "history.notify_queue",
    "history.recent_expiry",
    "history.recent_names",
    "resource_usage",
    "schedule_index",
    "staging.index",
    "workflows.update_index",
    "values.size_bytes",
    "values.keys",
    "values.expiring",
    "leases.requests",
    "leases.keys",
    "leases.orphaned_requests",
    "leases.orphaned_keys",
)


def dump_index(index: object) -> object:
    """Return the contents of an in-memory index as plain values that can be compared with `==`."""
    if isinstance(index, SortedIndex):
        return list(index)
    if isinstance(index, dict):
        return {key: dump_index(value) for key, value in index.items()}
    if isinstance(index, HistoryIndex):
        return index.floors, [
            (
                pool.size_bytes,
                pool.tasks,
                list(pool.expiring),
                pool.by_bytes.find_largest(),
                pool.by_tasks.find_largest(),
            )
            for pool in (index.ordinary, index.failures)
        ]
    if isinstance(index, ThrottleQueue):
        return list(index.waiting), index.admitted, dict(index.holders), index.live, index.due
    return (
        dump_index(vars(index)) if hasattr(index, "__dict__") and not isinstance(index, msgspec.Struct | str) else index
    )


def hash_of(table: AnyTable, record: msgspec.Struct) -> int:
    """Compute a record's hash independently of the implementation."""
    return xxh3_128_intdigest(canonical(record), xxh3_64_intdigest(table.name.encode()))


def hash_of_all(tables: Tables) -> bytes:
    total = sum([hash_of(table, record) for table in tables.tables.values() for record in table.records.values()])
    return (total % (1 << 128)).to_bytes(16, "big")


def check_journals(machine: StateMachine) -> None:
    """Assert that the chunks match the records, and that no workflow waits for something that will never come."""
    store = machine._store

    def is_pending(child: TaskId) -> bool:
        return child in machine.tasks or child in machine.stopping or child in store.workflows.abandoned.records

    assert all(
        each.children and all(map(is_pending, each.children)) for each in store.workflows.abandoned.records.values()
    )
    records = store.workflows.journals.records.values()
    assert set(store.workflows.chunks.records) == {
        (one.task, number) for one in records for number in range(one.chunks)
    }
    for record in records:
        entries = machine.workflows.read(record.task, 0, 1 << 40).entries
        assert (record.length, record.size_bytes) == (len(entries), sum([len(canonical(one)) for one in entries]))
        is_copy = record.is_closed and record.task in store.history.archive_copies.records
        assert is_copy or record.task in machine.tasks, "the journal of an ended task is open, or never expires"
        assert all(map(is_pending, record.children))
        backlog = [
            each.size_bytes
            for each in store.workflows.backlog_signals.records.values()
            if each.backlog == record.backlog
        ]
        assert (record.backlog_signals, record.backlog_bytes) == (len(backlog), sum(backlog))
    assert sum([record.backlog_signals for record in records]) == len(store.workflows.backlog_signals.records)


def check_claimable(machine: StateMachine) -> None:
    """Assert that the counts of claimable tasks equal those that result from examining every task on every peer."""
    store, claimable = machine._store, machine.claimable
    while claimable.unchecked:
        claimable.check_code()
    expected = Counter[SlotPool]()
    for task_class in store.ready.list_classes():
        for task in [store.by_seq[seq_in(key)] for key in task_class.keys]:
            pools = [
                machine.pool_of(session, task.current_handler)
                for session in machine.router.sessions_for(task).values()
                if task.current_handler in session.info.handlers and not class_blocking_reason(store, task, session)
            ]
            assert sorted(claimable.pools_of(task)) == sorted(pools), task.id
            expected.update(pools)
    assert claimable.counts == expected


def check_invariants(machine: StateMachine) -> None:
    """Assert that the state hash is correct and that all indexes equal those rebuilt from a snapshot."""
    store = machine._store
    assert machine.state_hash == hash_of_all(store), "a record changed without touch"
    rebuilt = copy_of(machine)
    assert rebuilt.dump() == machine.dump()
    restored = rebuilt._store
    assert list(restored.tasks.records.seqs.above(0)) == list(store.tasks.records.seqs.above(0))
    records: list[Task | Tombstone] = [*machine.tasks.values(), *machine.tombstones.values()]
    assert all(task.state == "scheduled" for task in machine.tasks.values() if task.reason == "retrying")
    keyed = [record for record in records if record.key]
    for keys in (store.tasks.keys, restored.tasks.keys):
        assert len(keys) == len(keyed)
        assert [keys.get((record.namespace, record.key)) for record in keyed] == [record.id for record in keyed]
    for derived in (
        "unique_keys.holders",
        "stopping_counts",
        "_stopping_in",
        "graph.dependents",
        "held.by_root",
        "namespace_counts",
        "live_bytes",
        "history.recent_bytes",
    ):
        assert attrgetter(derived)(restored) == attrgetter(derived)(store), derived
    for index in INDEXES:
        assert dump_index(attrgetter(index)(restored)) == dump_index(attrgetter(index)(store)), index
    check_journals(machine)
    assert store.staging.index.by_parent.keys() <= store.staging.attempts.records.keys()
    for staging in store.staging.attempts.records.values():
        assert (staging.state == "open") is store.leases.is_alive(f"{staging.parent}.{staging.fence}")
    assert all(
        task in machine.tasks or task in store.history.archive_copies.records for task in store.checkpoints.records
    )
    assert not any(task in machine.tasks for task in store.history.archive_copies.records)
    assert restored.held.parked == store.held.parked
    assert restored.peer_failures.recovering == store.peer_failures.recovering
    assert queued_tombstones(rebuilt) == queued_tombstones(machine)
    assert {peer: set(held) for peer, held in restored.running.items()} == {
        peer: set(held) for peer, held in store.running.items()
    }
    for timers in ("attempts", "delays", "starts", "deadlines", "totals"):
        assert list(getattr(restored.timers, timers)) == list(getattr(store.timers, timers)), timers
    assert store.timers.quiet_until <= machine._housekeeper._first_tracked(), "a timer is due before quiet_until"
    handlers = sorted({task.current_handler for task in machine.tasks.values()})
    heads = [ready_head(item, handlers, 1 << 20) for item in (machine, rebuilt)]
    assert [task.id for task in heads[0]] == [task.id for task in heads[1]]
    assert len(heads[0]) == machine.ready_count
    check_claimable(machine)
    check_claimable(rebuilt)
    assert rebuilt.claimable._awaited == machine.claimable._awaited
    assert dump_index(restored.throttle_index._queues) == dump_index(store.throttle_index._queues)
    assert restored.throttle_index.held_back == store.throttle_index.held_back
    assert not any(deadlocks._find_knot(store, key, ()) for key in store.throttles.records), "a deadlock was missed"
    for session in machine.sessions.values():
        assert session.running == len(machine.running_on(session.peer)) <= 999
