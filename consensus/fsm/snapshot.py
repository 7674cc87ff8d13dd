"""The shape of the replicated records: which tables there are, and of which fields each record is made.

Law: peers whose shapes are equal reckon the same hash from the same state. A version that knows more tables or fields
has another shape, reckons other hashes, and is not compared with this one.

Snapshots of the state in slices.

Law: a walk shows the state at its cut, however much is applied while it goes on: `Table` keeps the image of each
record from before its first change. A restored machine is equal to the one that was walked, or `DamagedSnapshot` is
raised.

The form: a chunk is `[header or nil, [[table, [record, ...]], ...]]` in msgpack; only the first has a header. Tables
go by name: one that a snapshot does not name was empty, or not yet known to who wrote it.

A machine from the chunks of a walk.

Laws:
- A chunk is checked before it counts, derived tables are rebuilt as records come, and the whole must have the counts
  that its header promised, and the hash, where this version reckons it alike.
- What an older version wrote is read for ever: a table it did not know is empty, a field it did not know has its
  default. `tests/formats` has files of each.
"""

from collections.abc import Callable
from functools import cache
from hashlib import blake2b
from typing import Any

import msgspec

from quorate.consensus.fsm import elder
from quorate.consensus.fsm.coordination.barriers import restore_arrival as take_up_arrival
from quorate.consensus.fsm.coordination.wait_queues import restore_ticket as take_up_place
from quorate.consensus.fsm.reconciliation.conflicts import restore_conflict as take_up_conflict
from quorate.consensus.fsm.records.barriers import BarrierArrival, BarrierGeneration
from quorate.consensus.fsm.records.breakers import Breaker
from quorate.consensus.fsm.records.checkpoints import TaskCheckpoints
from quorate.consensus.fsm.records.conflicts import ConflictRecord, ReconciliationRecord
from quorate.consensus.fsm.records.core import IdempotencyRecord, Tombstone
from quorate.consensus.fsm.records.groups import GroupMember, GroupRecord, WorkItem
from quorate.consensus.fsm.records.kv import KvRecord
from quorate.consensus.fsm.records.locks import ClientSession, LimiterRecord, LockTicket, Primitive
from quorate.consensus.fsm.records.peer_failures import PeerFailure
from quorate.consensus.fsm.records.schedules import ScheduleRecord
from quorate.consensus.fsm.records.votes import VoteRecord
from quorate.consensus.fsm.resources.kv import index_value as take_up_value
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import AnyTable, Tables, encode
from quorate.consensus.protocol.levels import NEWEST, structs_in
from quorate.scheduling.model.task import Count, Task

SCHEMA_HASH_BYTES = 4


@cache
def schema_hash() -> bytes:
    """`SHAPE_BYTES` long. Of names alone: a schema would also differ with docstrings, Python and msgspec."""
    said = [
        (table.name, sorted(kind.__struct_fields__ for kind in structs_in(table.kind, NEWEST)))
        for table in Tables().all()
    ]
    return blake2b(msgspec.json.encode(said), digest_size=SCHEMA_HASH_BYTES).digest()


VERSION = 2


class CorruptStateError(Exception):
    """The bytes are not those of a snapshot that this version reads, or not all of them. Take another one."""


class StateHeader(msgspec.Struct, frozen=True, array_like=True):
    version: int
    index: Count
    state_hash: bytes
    counts: dict[str, Count] | list[Count]
    """Records of each table that has any; in version 1 of all tables, in the order of `elder.TABLES`."""
    schema: bytes = b""
    """`shape.of_records` of who reckoned the hash: another one reckons another hash from the same state."""


class StateChunk(msgspec.Struct, frozen=True, array_like=True):
    header: StateHeader | None
    slices: list[tuple[str | int, list[msgspec.Raw]]]
    """A table by its name; in version 1 by its place in `elder.TABLES`."""


class IncrementalSnapshot:
    """One walk. `chunk` until it returns None, or `close`: until then images are kept."""

    def __init__(self, store: Store) -> None:
        self._tables = store.all()
        counts = {table.name: len(table.records) for table in self._tables if table.records}
        self._header: StateHeader | None = StateHeader(
            VERSION, store.now.index, store.state_hash, counts, schema_hash()
        )
        self.index = store.now.index
        self._saved = [table.begin_snapshot(store.now.level) for table in self._tables]
        # The keys, not the records: 8 bytes each.
        self._keys = [iter(list(table.records)) for table in self._tables]
        self._position = 0

    def chunk(self, limit_bytes: int) -> bytes | None:
        """The next records, about `limit_bytes` of them (one at least); None at the end."""
        slices: list[tuple[str | int, list[msgspec.Raw]]] = []
        left = limit_bytes
        while left > 0 and self._position < len(self._tables):
            at = self._position
            images, left = self._take(at, left)
            if images:
                slices.append((self._tables[at].name, images))
        header, self._header = self._header, None
        return encode(StateChunk(header, slices)) if slices or header else None

    def close(self) -> None:
        """Keep no more images. Harmless after the end."""
        self._header = None
        while self._position < len(self._tables):
            self._finish_table()

    @property
    def is_open(self) -> bool:
        return self._position < len(self._tables)

    def _take(self, at: int, left: int) -> tuple[list[msgspec.Raw], int]:
        """Images of one table until `left` bytes are used up or the table is done."""
        table, saved = self._tables[at], self._saved[at]
        images = []
        for key in self._keys[at]:
            image = saved.pop(key, None) or table.image(table.records[key])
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
NEWER = "a newer version of Quorate wrote it, start that one"


def _name_of(table: str | int) -> str:
    return table if isinstance(table, str) else elder.TABLES[table]


def _by_name(counts: list[Count]) -> dict[str, Count]:
    """Of version 1."""
    return {name: count for name, count in zip(elder.TABLES, counts, strict=True) if count}


class StoreLoader:
    """A store being filled."""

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
        """The next chunk. Raises DamagedSnapshot; then all of it is to be thrown away."""
        try:
            chunk = _decode(data)
            if chunk.header is not None:
                self._open(chunk.header)
            for at, images in chunk.slices:
                name = _name_of(at)
                if name not in self._tables:
                    raise CorruptStateError(f"it has a table {name!a}, which this version does not know: {NEWER}")
                self._load(self._tables[name], [self._decoders[name].decode(image) for image in images])
        except (msgspec.MsgspecError, ValueError, RecursionError, LookupError) as error:
            raise CorruptStateError(f"a chunk of {len(data)} bytes cannot be read: {error}") from error
        self.store.rehash()

    def finish(self) -> Store:
        """Raises DamagedSnapshot if anything is missing or different."""
        header, store = self._header, self.store
        if header is None:
            raise CorruptStateError("there is no header")
        counts = {name: len(table.records) for name, table in self._tables.items() if table.records}
        if counts != self._expected_counts:
            raise CorruptStateError(f"expected {self._expected_counts} records in the tables, got {counts}")
        if header.schema == schema_hash() and store.state_hash != header.state_hash:
            raise CorruptStateError(f"expected state hash {header.state_hash.hex()}, got {store.state_hash.hex()}")
        if "" not in store.counters.records or "" not in store.limits.records:
            raise CorruptStateError("there are no counters or no limits")
        store.now, store.bounds = store.counters.records[""], store.limits.records[""]
        if store.now.level > NEWEST:
            raise CorruptStateError(
                f"it has feature level {store.now.level}, this version knows up to {NEWEST}: {NEWER}"
            )
        store.sort_queues()
        store.throttle_index.end_loading()
        store.ready.end_loading()
        store.group_index.finish_restore(store.groups.records, store.members.records)
        return store

    def _open(self, header: StateHeader) -> None:
        if header.version > VERSION:
            raise CorruptStateError(f"it has version {header.version}, this program reads up to {VERSION}: {NEWER}")
        if self._header is not None:
            raise CorruptStateError("there is a second header")
        self._expected_counts = header.counts if isinstance(header.counts, dict) else _by_name(header.counts)
        self._header = header

    def _load(self, table: AnyTable, records: list[Any]) -> None:
        for record in records:
            if not table.load(record):
                raise CorruptStateError(f"table {table.name} has {table.key_of(record)!a} twice")
            take_up = _INDEXERS.get(type(record))
            if take_up is not None:
                take_up(self.store, record)


def _restore_task(store: Store, task: Task) -> None:
    store.attach(task)
    store.enter(task)


_INDEXERS: dict[type, Callable[[Store, Any], None]] = {
    Task: _restore_task,
    Tombstone: Store.attach_tombstone,
    ScheduleRecord: Store.attach_schedule,
    KvRecord: take_up_value,
    Breaker: lambda store, record: store.breaker_index.add(record),
    TaskCheckpoints: lambda store, record: store.checkpoint_index.add(record),
    GroupRecord: lambda store, record: store.group_index.attach(record),
    GroupMember: Store.attach_member,
    WorkItem: Store.attach_item,
    ClientSession: lambda store, record: store.lock_index.add_session(record),
    Primitive: lambda store, record: store.lock_index.add_primitive(record),
    LockTicket: take_up_place,
    IdempotencyRecord: Store.attach_idempotency_record,
    LimiterRecord: lambda store, record: store.limiter_expiry.add((record.busy_until, (record.namespace, record.name))),
    BarrierGeneration: lambda store, record: store.barrier_index.add(record),
    BarrierArrival: take_up_arrival,
    VoteRecord: Store.attach_vote,
    ReconciliationRecord: lambda store, record: store.conflict_index.add_episode(record),
    ConflictRecord: take_up_conflict,
    PeerFailure: Store.attach_failure,
}
"""How derived tables learn of a record of a snapshot."""
