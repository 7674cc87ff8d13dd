"""A machine from the chunks of a walk.

Laws:
- A chunk is checked before it counts, derived tables are rebuilt as records come, and the whole must have the counts
  that its header promised, and the hash, where this version reckons it alike.
- What an older version wrote is read for ever: a table it did not know is empty, a field it did not know has its
  default. `tests/formats` has files of each.
"""

from collections.abc import Callable
from typing import Any

import msgspec

from quorate.consensus.levels import NEWEST
from quorate.consensus.machine import elder
from quorate.consensus.machine.breaker_records import Breaker
from quorate.consensus.machine.checkpoint_records import Checkpoints
from quorate.consensus.machine.coordination.barriers import take_up as take_up_arrival
from quorate.consensus.machine.coordination.places import take_up as take_up_place
from quorate.consensus.machine.coordination.records import ClientSession, Limiter, Place, Primitive
from quorate.consensus.machine.coordination.rounds import Arrival, Round
from quorate.consensus.machine.coordination.vote_records import Vote
from quorate.consensus.machine.group_records import Group, Item, Member
from quorate.consensus.machine.peer_failure_records import PeerFailure
from quorate.consensus.machine.reconciling.conflicts import take_up as take_up_conflict
from quorate.consensus.machine.reconciling.records import Conflict, Reconciliation
from quorate.consensus.machine.records import Ended, Remembered
from quorate.consensus.machine.schedule_records import Schedule
from quorate.consensus.machine.shape import of_records
from quorate.consensus.machine.store import Store
from quorate.consensus.machine.tables import AnyTable
from quorate.consensus.machine.value_records import Value
from quorate.consensus.machine.values import take_up as take_up_value
from quorate.consensus.machine.walk import VERSION, Chunk, DamagedSnapshot, Header
from quorate.scheduling.task import Count, Task

_decode = msgspec.msgpack.Decoder(Chunk).decode
NEWER = "a newer version of Quorate wrote it, start that one"


def _name_of(table: str | int) -> str:
    return table if isinstance(table, str) else elder.TABLES[table]


def _by_name(counts: list[Count]) -> dict[str, Count]:
    """Of version 1."""
    return {name: count for name, count in zip(elder.TABLES, counts, strict=True) if count}


class Restoring:
    """A store being filled."""

    def __init__(self) -> None:
        self.store = Store()
        self.store.ready.begin_loading()
        self.store.throttled.begin_loading()
        self._header: Header | None = None
        self._promised: dict[str, Count] = {}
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
                    raise DamagedSnapshot(f"it has a table {name!a}, which this version does not know: {NEWER}")
                self._load(self._tables[name], [self._decoders[name].decode(image) for image in images])
        except (msgspec.MsgspecError, ValueError, RecursionError, LookupError) as error:
            raise DamagedSnapshot(f"a chunk of {len(data)} bytes cannot be read: {error}") from error
        self.store.rehash()

    def finish(self) -> Store:
        """Raises DamagedSnapshot if anything is missing or different."""
        header, store = self._header, self.store
        if header is None:
            raise DamagedSnapshot("there is no header")
        counts = {name: len(table.records) for name, table in self._tables.items() if table.records}
        if counts != self._promised:
            raise DamagedSnapshot(f"expected {self._promised} records in the tables, got {counts}")
        if header.shape == of_records() and store.state_hash != header.state_hash:
            raise DamagedSnapshot(f"expected state hash {header.state_hash.hex()}, got {store.state_hash.hex()}")
        if "" not in store.counters.records or "" not in store.limits.records:
            raise DamagedSnapshot("there are no counters or no limits")
        store.now, store.bounds = store.counters.records[""], store.limits.records[""]
        if store.now.level > NEWEST:
            raise DamagedSnapshot(f"it has feature level {store.now.level}, this version knows up to {NEWEST}: {NEWER}")
        store.sort_lines()
        store.throttled.end_loading()
        store.ready.end_loading()
        store.grouped.settle_in(store.groups.records, store.members.records)
        return store

    def _open(self, header: Header) -> None:
        if header.version > VERSION:
            raise DamagedSnapshot(f"it has version {header.version}, this program reads up to {VERSION}: {NEWER}")
        if self._header is not None:
            raise DamagedSnapshot("there is a second header")
        self._promised = header.counts if isinstance(header.counts, dict) else _by_name(header.counts)
        self._header = header

    def _load(self, table: AnyTable, records: list[Any]) -> None:
        for record in records:
            if not table.load(record):
                raise DamagedSnapshot(f"table {table.name} has {table.of(record)!a} twice")
            take_up = _TAKEN_UP.get(type(record))
            if take_up is not None:
                take_up(self.store, record)


def _take_up_task(store: Store, task: Task) -> None:
    store.attach(task)
    store.enter(task)


_TAKEN_UP: dict[type, Callable[[Store, Any], None]] = {
    Task: _take_up_task,
    Ended: Store.attach_stub,
    Schedule: Store.attach_schedule,
    Value: take_up_value,
    Breaker: lambda store, record: store.breaking.enter(record),
    Checkpoints: lambda store, record: store.checkpoint_index.add(record),
    Group: lambda store, record: store.grouped.attach(record),
    Member: Store.attach_member,
    Item: Store.attach_item,
    ClientSession: lambda store, record: store.lines.enter_session(record),
    Primitive: lambda store, record: store.lines.enter_primitive(record),
    Place: take_up_place,
    Remembered: Store.remember,
    Limiter: lambda store, record: store.limiting.add((record.busy_until, (record.namespace, record.name))),
    Round: lambda store, record: store.gathered.enter(record),
    Arrival: take_up_arrival,
    Vote: Store.attach_vote,
    Reconciliation: lambda store, record: store.diverged.enter(record),
    Conflict: take_up_conflict,
    PeerFailure: Store.attach_failure,
}
"""How derived tables learn of a record of a snapshot."""
