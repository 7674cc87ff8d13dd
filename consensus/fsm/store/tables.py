"""The replicated tables and the state hash.

Invariant: code calls `touch` before it changes a record. The state hash is then updated by rehashing only touched
records, and a snapshot in progress can save the record's previous value.
"""

from collections.abc import Callable, Hashable, Sized
from itertools import compress
from typing import Any, Generic, TypeVar

import msgspec
from xxhash import xxh3_64_intdigest, xxh3_128_intdigest

from quorate.consensus.fsm.records.blobs import BlobRecord, HistoryBlobs
from quorate.consensus.fsm.records.conflicts import ConflictRecord, EpisodeKey, ReconciliationRecord
from quorate.consensus.fsm.records.coordination import (
    Address,
    BarrierArrival,
    BarrierGeneration,
    ClientSession,
    LockTicket,
    Primitive,
    VoteRecord,
)
from quorate.consensus.fsm.records.core import (
    HandlerRecord,
    IdempotencyRecord,
    JoinTokenRecord,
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
    unpack_task,
)
from quorate.consensus.fsm.records.kv import KvRecord, TaskCheckpoints, ValueKey
from quorate.consensus.fsm.records.resources import (
    Breaker,
    NamespaceRecord,
    PauseRecord,
    RolloutRecord,
    RunTime,
    ShareKey,
    ThrottleKey,
    ThrottleState,
    VirtualTime,
)
from quorate.consensus.fsm.records.resources import Key as BreakerKey
from quorate.consensus.fsm.records.schedules import Address as ScheduleAddress
from quorate.consensus.fsm.records.schedules import ScheduleRecord
from quorate.consensus.fsm.records.workflows import AbandonedChildren, JournalChunk, WorkflowRecord
from quorate.consensus.fsm.store.indexes import KeyIndex
from quorate.consensus.fsm.store.task_records import TaskRecords
from quorate.consensus.protocol import levels
from quorate.consensus.protocol.commands import Limits, OwnerRecord
from quorate.consensus.protocol.levels import NEWEST
from quorate.scheduling.model.configs import TaskConfigRecord
from quorate.scheduling.model.task import State, Task, TaskId

HASH_BYTES = 16
HASH_MODULUS = 1 << (8 * HASH_BYTES)
MAX_UNHASHED = 1_000
"""The state hash is updated once a table has more than this many changed records.

Deferring the update saves work, because a task that is created and deleted between two updates is never hashed. The
limit keeps the backlog small, so that reading the hash stays fast.
"""
PACK_ABOVE = 20_000
"""Waiting tasks are packed only while there are more unfinished tasks than this, so short queues cost no extra time."""
PACK_STEP = 2_000
"""Number of earlier tasks to pack with each update of the state hash, which takes a few milliseconds."""
MAX_PACKED_BYTES = 8_192
"""A larger task is never packed, because copying its arguments would take long and save comparatively little."""
RUNNING = State.RUNNING

K = TypeVar("K", bound=Hashable)
R = TypeVar("R", bound=msgspec.Struct)

encode = levels.canonical


class StateTable(Generic[K, R]):
    """Records of one type, by key."""

    __slots__ = ("_level", "_saved", "hashes", "key_of", "kind", "name", "records", "seed", "touch", "touched")

    def __init__(self, name: str, kind: type[R], key_of: Callable[[R], K]) -> None:
        self.name = name
        self.kind = kind
        self.key_of = key_of
        """Returns the key of a record."""
        self.records: dict[K, R] = {}
        self.hashes: dict[K, int] = {}
        self.touched: dict[K, None] = {}
        """Keys of the records changed since they were last hashed."""
        self.touch: Callable[[K], object] = self.touched.setdefault
        """Call this with a record's key before changing the record, so that the state hash gets updated.

        For speed it is normally a plain dict method. During a snapshot it also saves the record's old value.
        """
        self.seed = xxh3_64_intdigest(name.encode())
        """Makes equal records in different tables hash differently."""
        self._saved: dict[K, bytes] | None = None
        self._level = NEWEST

    def put(self, key: K, record: R) -> None:
        """Insert or replace a record."""
        self.touch(key)
        self.records[key] = record

    def drop(self, key: K) -> R:
        """Remove and return an existing record."""
        self.touch(key)
        return self.records.pop(key)

    def load(self, record: R) -> bool:
        """Insert a record from a snapshot. Return False if its key already exists."""
        key = self.key_of(record)
        if key in self.records:
            return False
        self.put(key, record)
        return True

    def begin_snapshot(self, level: int) -> dict[K, bytes]:
        """Start copy-on-write for a snapshot, and return the dict that collects the old values of changed records."""
        self._saved, self._level, self.touch = {}, level, self._touch_and_save
        return self._saved

    def image(self, record: R) -> bytes:
        """Encode a record for a snapshot, in a format that older releases in the cluster can also read.

        The cluster's feature level determines the format.
        """
        return levels.encode_state_record(record, self._level)

    def image_of(self, key: K) -> bytes:
        return self.image(self.records[key])

    def end_snapshot(self) -> None:
        self._saved, self.touch = None, self.touched.setdefault

    def rehash(self) -> int:
        """Hash the touched records, and return by how much the sum of all record hashes has changed."""
        records, hashes, seed = self.records, self.hashes, self.seed
        change = 0
        for key in self.touched:
            change -= hashes.pop(key, 0)
            if key in records:
                hashes[key] = new = xxh3_128_intdigest(encode(records[key]), seed)
                change += new
        self.touched.clear()
        return change

    def _touch_and_save(self, key: K) -> None:
        if key in self.touched:
            return
        self.touched[key] = None
        record = self.records.get(key)
        if self._saved is not None and record is not None and key not in self._saved:
            self._saved[key] = self.image(record)


class TaskTable(StateTable[TaskId, Task]):
    """The unfinished tasks.

    In a large backlog, a waiting task is packed when it is hashed, because it has to be encoded then anyway. The hash
    of a packed task is not stored but computed again when the task changes.
    """

    __slots__ = ("_earlier", "keys")

    records: TaskRecords  # type: ignore[assignment]  # The other tables use a plain dict for speed.

    def __init__(self) -> None:
        super().__init__("tasks", Task, lambda record: record.id)
        self.records = TaskRecords()
        self.keys = KeyIndex(self.records)
        self._earlier: list[TaskId] | None = None
        """The tasks from before packing began that are still to be packed, or None if the table is not packing."""

    def image_of(self, key: TaskId) -> bytes:
        task = self.records.stored[key]
        if isinstance(task, bytes):
            return task if self._level == NEWEST else self.image(unpack_task(task))
        return self.image(task)

    def rehash(self) -> int:
        records, hashes, seed = self.records, self.hashes, self.seed
        stored, originals = records.stored, records.originals
        is_packing = self._update_packing()
        change = 0
        for key in self.touched:
            if key in originals:
                change -= xxh3_128_intdigest(originals.pop(key), seed)
            else:
                change -= hashes.pop(key, 0)
            task = stored.get(key)
            if isinstance(task, Task):
                encoded = encode(task)
                new = xxh3_128_intdigest(encoded, seed)
                change += new
                if is_packing and task.state is not RUNNING and len(encoded) <= MAX_PACKED_BYTES:
                    records.pack(task, bytes(memoryview(encoded)))  # msgspec leaves spare capacity in its result.
                    self.keys.pack(task)
                else:
                    hashes[key] = new
        self.touched.clear()
        return change

    def _update_packing(self) -> bool:
        """Return whether to pack tasks. If so, touch some of the tasks from before packing began, to pack them too."""
        if len(self.records) <= PACK_ABOVE:
            self._earlier = None
            return False
        if self._earlier is None:
            self._earlier = [task.id for task in self.records.by_seq.values() if len(task.args) <= MAX_PACKED_BYTES]
        self.touched.update(dict.fromkeys(self._earlier[-PACK_STEP:]))
        del self._earlier[-PACK_STEP:]
        return True


AnyTable = StateTable[Any, Any]


class Tables:
    """All replicated tables and their combined hash."""

    def __init__(self) -> None:
        self.counters = StateTable[str, StateCounters]("counters", StateCounters, lambda _: "")
        self.limits = StateTable[str, Limits]("limits", Limits, lambda _: "")
        self.tasks = TaskTable()
        self.tombstones = StateTable[TaskId, Tombstone]("tombstones", Tombstone, lambda record: record.id)
        self.sessions = StateTable[str, PeerSession]("sessions", PeerSession, lambda record: record.peer)
        self.stopping = StateTable[TaskId, StoppingAttempt]("stopping", StoppingAttempt, lambda record: record.task)
        self.proposers = StateTable[str, ProposerRecord]("proposers", ProposerRecord, lambda record: record.peer)
        self.proposal_results = StateTable[tuple[str, int, int], ProposalResults](
            "proposal_results", ProposalResults, lambda record: (record.peer, record.incarnation, record.index)
        )
        self.handlers = StateTable[str, HandlerRecord]("handlers", HandlerRecord, lambda record: record.name)
        self.peer_losses = StateTable[str, PeerLoss]("peer_losses", PeerLoss, lambda record: record.peer)
        self.schedules = StateTable[ScheduleAddress, ScheduleRecord](
            "schedules", ScheduleRecord, lambda record: record.address
        )
        self.purged = StateTable[int, PurgedBlock]("purged", PurgedBlock, lambda record: record.block)
        self.values = StateTable[ValueKey, KvRecord]("values", KvRecord, lambda record: (record.namespace, record.key))
        self.checkpoints = StateTable[TaskId, TaskCheckpoints](
            "checkpoints", TaskCheckpoints, lambda record: record.task
        )
        self.configs = StateTable[str, TaskConfigRecord]("configs", TaskConfigRecord, lambda record: record.name)
        self.breakers = StateTable[BreakerKey, Breaker]("breakers", Breaker, lambda record: record.key)
        self.shares = StateTable[ShareKey, VirtualTime](
            "shares", VirtualTime, lambda record: (record.kind, record.namespace, record.queue)
        )
        self.namespaces = StateTable[str, NamespaceRecord]("namespaces", NamespaceRecord, lambda record: record.name)
        self.pauses = StateTable[tuple[str, str], PauseRecord](
            "pauses", PauseRecord, lambda record: (record.kind, record.name)
        )
        self.throttles = StateTable[ThrottleKey, ThrottleState](
            "throttles", ThrottleState, lambda record: (record.namespace, record.key)
        )
        self.run_times = StateTable[str, RunTime]("run_times", RunTime, lambda record: record.handler)
        self.client_sessions = StateTable[str, ClientSession](
            "client_sessions", ClientSession, lambda record: record.id
        )
        self.primitives = StateTable[Address, Primitive]("primitives", Primitive, lambda record: record.address)
        self.tickets = StateTable[int, LockTicket]("tickets", LockTicket, lambda record: record.number)
        self.idempotency = StateTable[str, IdempotencyRecord](
            "idempotency", IdempotencyRecord, lambda record: record.key
        )
        self.generations = StateTable[int, BarrierGeneration](
            "generations", BarrierGeneration, lambda record: record.number
        )
        self.arrivals = StateTable[int, BarrierArrival]("arrivals", BarrierArrival, lambda record: record.number)
        self.votes = StateTable[int, VoteRecord]("votes", VoteRecord, lambda record: record.number)
        self.join_tokens = StateTable[str, JoinTokenRecord]("join_tokens", JoinTokenRecord, lambda record: record.name)
        self.reconciliations = StateTable[EpisodeKey, ReconciliationRecord](
            "reconciliations", ReconciliationRecord, lambda record: record.key
        )
        self.conflicts = StateTable[int, ConflictRecord]("conflicts", ConflictRecord, lambda record: record.number)
        self.rollouts = StateTable[str, RolloutRecord]("rollouts", RolloutRecord, lambda record: record.name)
        self.failures = StateTable[int, PeerFailure]("failures", PeerFailure, lambda record: record.number)
        self.shard = StateTable[str, ShardRecord]("shard", ShardRecord, lambda _: "")
        self.owners = StateTable[str, OwnerRecord]("owners", OwnerRecord, lambda record: record.namespace)
        self.workflows = StateTable[TaskId, WorkflowRecord]("workflows", WorkflowRecord, lambda record: record.task)
        self.journal_chunks = StateTable[tuple[TaskId, int], JournalChunk](
            "journal_chunks", JournalChunk, lambda record: (record.task, record.number)
        )
        self.abandoned = StateTable[TaskId, AbandonedChildren](
            "abandoned", AbandonedChildren, lambda record: record.parent
        )
        self.blobs = StateTable[str, BlobRecord]("blobs", BlobRecord, lambda record: record.id)
        self.history_blobs = StateTable[int, HistoryBlobs]("history_blobs", HistoryBlobs, lambda record: record.end_seq)
        self._hash = 0
        self._touched = [table.touched for table in self.all()]
        self._all = self.all()
        self._growing: tuple[Sized, ...] = (
            self.tasks.touched,
            self.tombstones.touched,
            self.proposal_results.touched,
            self.journal_chunks.touched,
        )

    def all(self) -> tuple[AnyTable, ...]:
        """Return all tables in snapshot order."""
        return (
            self.counters,
            self.limits,
            self.handlers,
            self.sessions,
            self.stopping,
            self.client_sessions,
            self.proposers,
            self.peer_losses,
            self.proposal_results,
            self.tombstones,
            self.tasks,
            self.schedules,
            self.purged,
            self.values,
            self.checkpoints,
            self.configs,
            self.breakers,
            self.shares,
            self.namespaces,
            self.pauses,
            self.throttles,
            self.run_times,
            self.primitives,
            self.tickets,
            self.idempotency,
            self.generations,
            self.arrivals,
            self.votes,
            self.join_tokens,
            self.reconciliations,
            self.conflicts,
            self.rollouts,
            self.failures,
            self.shard,
            self.owners,
            self.workflows,
            self.journal_chunks,
            self.abandoned,
            self.blobs,
            self.history_blobs,
        )

    def rehash(self) -> None:
        """Update the state hash for all records that changed since the last update."""
        change = sum([table.rehash() for table in compress(self._all, self._touched)])
        self._hash = (self._hash + change) % HASH_MODULUS

    def begin_entry(self) -> None:
        """Prepare the tables for the changes of one log entry."""
        self.counters.touch("")
        self.tasks.records.is_applying = True

    def end_entry(self) -> None:
        """Pack the tasks that were only read, and update the state hash if many records have changed.

        Only the busiest tables are checked, because changes accumulate fastest there.
        """
        self.tasks.records.is_applying = False
        self.tasks.records.trim_cache(self.tasks.touched)
        if max(map(len, self._growing)) > MAX_UNHASHED:
            self.rehash()

    @property
    def state_hash(self) -> bytes:
        """The sum of all record hashes modulo 2**128, which is independent of insertion order."""
        self.rehash()
        return self._hash.to_bytes(HASH_BYTES, "big")

    def dump(self) -> bytes:
        """Encode all tables in canonical form. Equal states produce equal bytes."""
        return encode([[table.name, [table.records[key] for key in sorted(table.records)]] for table in self.all()])
