"""Incremental snapshots of the state machine, and restoring from them.

A chunk is `[header or nil, [[table name, [record, ...]], ...]]` in msgpack. Only the first chunk has a header.

Invariants:
- A snapshot contains the state at its start, even if entries are applied while it is written. Each table saves a copy
  of a record before its first change.
- A restored state equals the original, or the restore raises `CorruptStateError`. It verifies each chunk, the record
  counts and the state hash.
- Snapshots of older releases stay readable. A missing table is empty, and a missing field has its default value.
  `tests/formats` checks this.
"""

import msgspec

from quorate.consensus.fsm.coordination.wait_queues import refresh
from quorate.consensus.fsm.records.coordination import (
    LockTicket,
)
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import AnyTable, encode
from quorate.consensus.protocol.bounds import Index
from quorate.consensus.protocol.levels import NEWEST
from quorate.consensus.storage.snapshot import InvalidSnapshotError
from quorate.scheduling.model.task import Count, Task

VERSION = 2


class CorruptStateError(InvalidSnapshotError):
    """A snapshot is corrupt, incomplete or in a format that this version cannot read."""


class StateHeader(msgspec.Struct, frozen=True, array_like=True):
    version: int
    index: Index
    state_hash: bytes
    counts: dict[str, Count]
    """Number of records in each non-empty table."""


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
        counts = {name: len(table.records) for name, table in store.tables.items() if table.records}
        self.index = store.now.index
        self._header: StateHeader | None = StateHeader(VERSION, self.index, store.state_hash, counts)
        # For each table, this has the table, the dict in which it saves the original of each record that changes, and
        # the keys that are still to be written. Only the keys are copied now, which costs 8 bytes per record.
        self._unwritten = [
            (table, table.begin_snapshot(), iter(list(table.records))) for table in store.tables.values()
        ]

    def chunk(self, limit_bytes: int) -> bytes | None:
        """Return about `limit_bytes` of records (at least one record), or None when the snapshot is complete."""
        slices: dict[str, list[msgspec.Raw]] = {}
        while limit_bytes > 0 and self._unwritten:
            table, saved, keys = self._unwritten[0]
            key = next(keys, None)
            if key is None:
                table.end_snapshot()
                del self._unwritten[0]
                continue
            # `saved` has the original encoding of each record that was changed or deleted since the snapshot began.
            image = saved.pop(key, None) or table.image_of(key)
            slices.setdefault(table.name, []).append(msgspec.Raw(image))
            limit_bytes -= len(image)
        header = self._header
        self._header = None  # Only the first chunk has the header.
        return encode(StateChunk(header, list(slices.items()))) if slices or header else None

    def close(self) -> None:
        """Abort the snapshot and stop saving record copies. This has no effect after completion."""
        for table, _, _ in self._unwritten:
            table.end_snapshot()
        self._header = None
        self._unwritten = []

    @property
    def is_open(self) -> bool:
        return bool(self._unwritten)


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
        # These two indexes postpone ordering the queues and admitting throttled tasks until all records are known.
        self.store.ready.begin_loading()
        self.store.throttle_index.begin_loading()
        self._header: StateHeader | None = None
        # These tables have one record each, under the key "". The snapshot's records replace the default ones.
        for table in (self.store.counters, self.store.limits):
            table.drop("")

    def feed(self, data: bytes) -> None:
        """Load the next chunk. If this raises CorruptStateError, the loader must be discarded."""
        try:
            chunk = _decode(data)
            if chunk.header is not None:
                self._open(chunk.header)
            for name, images in chunk.slices:
                if name not in self.store.tables:
                    raise CorruptStateError(f"the snapshot has an unknown table {name!a}; {NEWER}")
                self._load(self.store.tables[name], images)
            self.store.rehash()
        except LOAD_ERRORS as error:
            raise CorruptStateError(f"cannot decode a snapshot chunk of {len(data)} bytes: {error}") from error

    def verified_store(self) -> Store:
        """Verify the loaded records, complete the indexes that need all of them, and return the store.

        Raise `CorruptStateError` if the snapshot is incomplete, if the record counts or the hash differ from its
        header, or if its feature level is too new for this release.
        """
        header = self._header
        store = self.store
        if header is None:
            raise CorruptStateError("the snapshot has no header")
        counts = {name: len(table.records) for name, table in store.tables.items() if table.records}
        if counts != header.counts:
            raise CorruptStateError(f"expected {header.counts} records in the tables, got {counts}")
        # These tables have one record each, under the key "".
        if "" not in store.counters.records or "" not in store.limits.records:
            raise CorruptStateError("the snapshot lacks the counters or limits record")
        store.now = store.counters.records[""]
        store.bounds = store.limits.records[""]
        if store.now.level > NEWEST:
            raise CorruptStateError(
                f"the snapshot has feature level {store.now.level}, but the maximum is {NEWEST}; {NEWER}"
            )
        if store.state_hash != header.state_hash:
            raise CorruptStateError(
                f"expected state hash {header.state_hash.hex()}, got {store.state_hash.hex()}; if another version of "
                "Quorate wrote the snapshot, its records are incompatible, so install that version"
            )
        store.history.end_loading()
        store.throttle_index.end_loading()
        store.ready.end_loading()
        return store

    def _load(self, table: AnyTable, images: list[msgspec.Raw]) -> None:
        """Decode records into a table, and add them to the indexes that the table does not maintain itself.

        Those are the indexes of unfinished tasks, and the index of the locks that a waiter can acquire now.
        """
        for record in map(msgspec.msgpack.Decoder(table.kind).decode, images):
            if table.key_of(record) in table.records:
                raise CorruptStateError(f"table {table.name} has a duplicate key {table.key_of(record)!a}")
            table.put(record)
            if isinstance(record, Task):
                self.store.attach(record)
                self.store.enter(record)
            elif isinstance(record, LockTicket):
                refresh(self.store, record.address)

    def _open(self, header: StateHeader) -> None:
        """Accept the header of the snapshot."""
        if header.version > VERSION:
            raise CorruptStateError(f"the snapshot has version {header.version}, but the maximum is {VERSION}; {NEWER}")
        if self._header is not None:
            raise CorruptStateError("the snapshot has more than one header")
        self._header = header
