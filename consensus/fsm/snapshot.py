"""Incremental snapshots of the state machine, and restoring from them.

A chunk is `[header or nil, [[table name, [record, ...]], ...]]` in msgpack. Only the first chunk has a header.

Invariants:
- A snapshot contains the state at its start, even if entries are applied while it is written. Each table saves a copy
  of a record before its first change.
- A restored state equals the original, or the restore raises `CorruptStateError`. It verifies each chunk, the record
  counts and, if the schema is unchanged, the state hash.
- Snapshots of older releases stay readable. A missing table is empty, and a missing field has its default value.
  `tests/formats` checks this.
"""

from collections.abc import Callable
from functools import cache
from hashlib import blake2b
from typing import Any

import msgspec

from quorate.consensus.fsm.coordination.barriers import restore_arrival
from quorate.consensus.fsm.coordination.wait_queues import restore_ticket
from quorate.consensus.fsm.reconciliation.conflicts import restore_conflict
from quorate.consensus.fsm.records.blobs import BlobRecord, HistoryBlobs
from quorate.consensus.fsm.records.conflicts import ConflictRecord, ReconciliationRecord
from quorate.consensus.fsm.records.coordination import (
    BarrierArrival,
    BarrierGeneration,
    LockTicket,
    Primitive,
    VoteRecord,
)
from quorate.consensus.fsm.records.core import IdempotencyRecord, PeerFailure, StoppingAttempt, Tombstone
from quorate.consensus.fsm.records.kv import KvRecord, TaskCheckpoints
from quorate.consensus.fsm.records.resources import Breaker
from quorate.consensus.fsm.records.schedules import ScheduleRecord
from quorate.consensus.fsm.records.workflows import AbandonedChildren, JournalChunk, WorkflowRecord
from quorate.consensus.fsm.resources.kv import index_value
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import AnyTable, Tables, encode
from quorate.consensus.protocol.levels import NEWEST, structs_in
from quorate.consensus.storage.snapshot import InvalidSnapshotError
from quorate.scheduling.model.task import Count, Task

SCHEMA_HASH_BYTES = 4


@cache
def schema_hash() -> bytes:
    """Return a hash of the names of all tables and record fields.

    Releases with different fields compute different state hashes, so peers compare state hashes only if this hash
    matches. Only names are hashed, because a full JSON schema would also vary with docstrings and library versions.
    """
    fields = [
        (table.name, sorted(kind.__struct_fields__ for kind in structs_in(table.kind, NEWEST)))
        for table in Tables().all()
    ]
    return blake2b(msgspec.json.encode(fields), digest_size=SCHEMA_HASH_BYTES).digest()


VERSION = 2


class CorruptStateError(InvalidSnapshotError):
    """A snapshot is corrupt, incomplete or in a format that this version cannot read."""


class StateHeader(msgspec.Struct, frozen=True, array_like=True):
    version: int
    index: Count
    state_hash: bytes
    counts: dict[str, Count]
    """Number of records in each non-empty table."""
    schema: bytes
    """The writer's `schema_hash`. `state_hash` can be verified only by a reader with the same schema."""


class StateChunk(msgspec.Struct, frozen=True, array_like=True):
    header: StateHeader | None
    slices: list[tuple[str, list[msgspec.Raw]]]
    """(table name, encoded records) pairs."""


class IncrementalSnapshot:
    """A snapshot that is written in chunks while log entries continue to be applied.

    To keep the snapshot consistent, each table saves a record's original value before changing it. The tables stop
    doing so when `chunk` returns None or `close` is called.
    """

    def __init__(self, store: Store) -> None:
        self._tables = store.all()
        counts = {table.name: len(table.records) for table in self._tables if table.records}
        self._header: StateHeader | None = StateHeader(
            VERSION, store.now.index, store.state_hash, counts, schema_hash()
        )
        self.index = store.now.index
        self._saved = [table.begin_snapshot(store.now.level) for table in self._tables]
        # Copy only the keys, which costs 8 bytes per record.
        self._keys = [iter(list(table.records)) for table in self._tables]
        self._position = 0

    def chunk(self, limit_bytes: int) -> bytes | None:
        """Return about `limit_bytes` of records (at least one record), or None when the snapshot is complete."""
        slices: list[tuple[str, list[msgspec.Raw]]] = []
        left = limit_bytes
        while left > 0 and self._position < len(self._tables):
            position = self._position
            images, left = self._take(position, left)
            if images:
                slices.append((self._tables[position].name, images))
        header, self._header = self._header, None
        return encode(StateChunk(header, slices)) if slices or header else None

    def close(self) -> None:
        """Abort the snapshot and stop saving record copies. This has no effect after completion."""
        self._header = None
        while self._position < len(self._tables):
            self._finish_table()

    @property
    def is_open(self) -> bool:
        return self._position < len(self._tables)

    def _take(self, position: int, left: int) -> tuple[list[msgspec.Raw], int]:
        """Encode records of one table until `left` bytes are used or the table is complete."""
        table, saved = self._tables[position], self._saved[position]
        images = []
        for key in self._keys[position]:
            image = saved.pop(key, None) or table.image_of(key)
            images.append(msgspec.Raw(image))
            left -= len(image)
            if left <= 0:
                return images, left
        self._finish_table()
        return images, left

    def _finish_table(self) -> None:
        self._tables[self._position].end_snapshot()
        self._position += 1


_decode = msgspec.msgpack.Decoder(StateChunk).decode
LOAD_ERRORS = (
    msgspec.MsgspecError,
    ValueError,
    RecursionError,
    LookupError,
    ArithmeticError,
    AssertionError,
    AttributeError,
    TypeError,
)
"""The exceptions raised by decoding an invalid record, or by indexing records that contradict each other."""
NEWER = "a newer version of Quorate wrote it, so upgrade this peer"


class StoreLoader:
    """Fills a new `Store` from snapshot chunks."""

    def __init__(self) -> None:
        self.store = Store()
        self.store.ready.begin_loading()
        self.store.throttle_index.begin_loading()
        self._header: StateHeader | None = None
        self._expected_counts: dict[str, Count] = {}
        self._tables = {table.name: table for table in self.store.all()}
        self._decoders = {name: msgspec.msgpack.Decoder(table.kind) for name, table in self._tables.items()}
        for table in (self.store.counters, self.store.limits):
            table.drop("")

    def feed(self, data: bytes) -> None:
        """Load the next chunk. If this raises CorruptStateError, the loader must be discarded."""
        try:
            chunk = _decode(data)
            if chunk.header is not None:
                self._open(chunk.header)
            for name, images in chunk.slices:
                if name not in self._tables:
                    raise CorruptStateError(f"the snapshot has an unknown table {name!a}; {NEWER}")
                self._load(self._tables[name], [self._decoders[name].decode(image) for image in images])
            self.store.rehash()
        except LOAD_ERRORS as error:
            raise CorruptStateError(f"cannot decode a snapshot chunk of {len(data)} bytes: {error}") from error

    def finish(self) -> Store:
        """Verify the record counts and hash, and return the store. Raise CorruptStateError on a mismatch."""
        header, store = self._header, self.store
        if header is None:
            raise CorruptStateError("the snapshot has no header")
        counts = {name: len(table.records) for name, table in self._tables.items() if table.records}
        if counts != self._expected_counts:
            raise CorruptStateError(f"expected {self._expected_counts} records in the tables, got {counts}")
        if header.schema == schema_hash() and store.state_hash != header.state_hash:
            raise CorruptStateError(f"expected state hash {header.state_hash.hex()}, got {store.state_hash.hex()}")
        if "" not in store.counters.records or "" not in store.limits.records:
            raise CorruptStateError("the snapshot lacks the counters or limits record")
        store.now, store.bounds = store.counters.records[""], store.limits.records[""]
        if store.now.level > NEWEST:
            raise CorruptStateError(
                f"the snapshot has feature level {store.now.level}, but the maximum is {NEWEST}; {NEWER}"
            )
        store.sort_queues()
        store.throttle_index.end_loading()
        store.ready.end_loading()
        return store

    def _open(self, header: StateHeader) -> None:
        if header.version > VERSION:
            raise CorruptStateError(f"the snapshot has version {header.version}, but the maximum is {VERSION}; {NEWER}")
        if self._header is not None:
            raise CorruptStateError("the snapshot has more than one header")
        self._expected_counts = header.counts
        self._header = header

    def _load(self, table: AnyTable, records: list[Any]) -> None:
        for record in records:
            if not table.load(record):
                raise CorruptStateError(f"table {table.name} has a duplicate key {table.key_of(record)!a}")
            indexer = _INDEXERS.get(type(record))
            if indexer is not None:
                indexer(self.store, record)


def _restore_task(store: Store, task: Task) -> None:
    store.attach(task)
    store.enter(task)


_INDEXERS: dict[type, Callable[[Store, Any], None]] = {
    Task: _restore_task,
    StoppingAttempt: lambda store, record: store.count_stopping(record, 1),
    Tombstone: Store.attach_tombstone,
    ScheduleRecord: Store.attach_schedule,
    KvRecord: index_value,
    Breaker: lambda store, record: store.breaker_index.add(record),
    TaskCheckpoints: lambda store, record: store.checkpoint_index.add(record),
    Primitive: lambda store, record: store.lock_index.add_primitive(record),
    LockTicket: restore_ticket,
    IdempotencyRecord: lambda store, record: store.idempotency_index.add(record),
    BarrierGeneration: lambda store, record: store.barrier_index.add(record),
    BarrierArrival: restore_arrival,
    VoteRecord: Store.attach_vote,
    ReconciliationRecord: lambda store, record: store.conflict_index.add_episode(record),
    ConflictRecord: restore_conflict,
    PeerFailure: Store.attach_failure,
    WorkflowRecord: lambda store, record: store.count_journal(record, 1),
    JournalChunk: lambda store, record: store.blob_index.count(record.data, 1),
    BlobRecord: lambda store, record: store.blob_index.add(record),
    HistoryBlobs: lambda store, record: store.blob_index.count_history(record, 1),
    AbandonedChildren: lambda store, record: store.abandoning.add(record.parent) if record.to_cancel else None,
}
"""For each record type, the function that adds a restored record to the in-memory indexes."""
