"""The tables that hold the replicated records, and the state hash.

The state hash is the sum of the hashes of all records. Peers compare it to detect that their states have diverged.

Invariants:
- Code calls `touch` before it changes a record. The state hash is then updated by rehashing only touched records, and
  a snapshot in progress can save the record's previous value.
- A table keeps the indexes of its records up to date. Code that changes an indexed field does so inside `edit`.
"""

from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from functools import cache
from itertools import compress
from operator import attrgetter
from typing import Any, Generic, TypeVar

import msgspec
from xxhash import xxh3_64_intdigest, xxh3_128_intdigest

from quorate.consensus.fsm.store.indexes import KeyIndex
from quorate.consensus.fsm.store.task_records import TaskRecords
from quorate.consensus.protocol import levels
from quorate.scheduling.model.task import State, Task, TaskId

HASH_BYTES = 16
HASH_MODULUS = 1 << (8 * HASH_BYTES)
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


def record_from(source: msgspec.Struct, kind: type[R], **fields: object) -> R:
    """Build a record from `fields`, and take its other fields from those of `source` that have the same name."""
    return kind(**{name: getattr(source, name) for name in _shared_fields(type(source), kind)} | fields)


@cache
def _shared_fields(first: type[msgspec.Struct], second: type[msgspec.Struct]) -> list[str]:
    return [name for name in first.__struct_fields__ if name in second.__struct_fields__]


class StateTable(Generic[K, R]):
    """Records of one type, by key."""

    __slots__ = ("_saved", "hashes", "index", "key_of", "kind", "name", "records", "touch", "touched")

    def __init__(self, kind: type[R], *key_fields: str, index: Callable[[R, int], object] | None = None) -> None:
        """Create a table. Without `key_fields`, it has a single record whose key is ""."""
        self.name = ""
        """The table's name in snapshots."""
        self.kind = kind
        self.key_of: Callable[[R], Any] = attrgetter(*key_fields) if key_fields else lambda _record: ""
        self.index = index
        """Adds a record to the in-memory indexes when it is called with 1, and removes it when called with -1."""
        self.records: dict[K, R] = {}
        self.hashes: dict[K, int] = {}
        """The hash of each record at the latest `rehash`, which subtracts it once the record has changed."""
        self.touched: dict[K, None] = {}
        """Keys of the records changed since they were last hashed."""
        self.touch: Callable[[K], object] = self.touched.setdefault
        """Call this with a record's key before changing the record, so that the state hash gets updated.

        For speed it is normally a plain dict method. During a snapshot it also saves the record's old value.
        """
        self._saved: dict[K, bytes] | None = None
        """The old encoding of each record that has changed since a snapshot began, or None outside a snapshot."""

    def put(self, record: R) -> None:
        """Insert or replace a record."""
        key = self.key_of(record)
        self.touch(key)
        if self.index is not None and key in self.records:
            self.index(self.records[key], -1)
        self.records[key] = record
        if self.index is not None:
            self.index(record, 1)

    def drop(self, key: K) -> R:
        """Remove and return an existing record."""
        self.touch(key)
        if self.index is not None:
            self.index(self.records[key], -1)
        return self.records.pop(key)

    @contextmanager
    def edit(self, record: R) -> Iterator[None]:
        """Remove a record from the indexes while the caller changes its indexed fields, and then add it again."""
        assert self.index is not None, "use `touch` for a table without indexes"
        self.touch(self.key_of(record))
        self.index(record, -1)
        yield
        self.index(record, 1)

    def begin_snapshot(self) -> dict[K, bytes]:
        """Start copy-on-write for a snapshot, and return the dict that collects the old values of changed records."""
        self._saved = {}
        self.touch = self._touch_and_save
        return self._saved

    def image_of(self, key: K) -> bytes:
        """Return the encoding of a record for a snapshot."""
        return encode(self.records[key])

    def end_snapshot(self) -> None:
        self._saved = None
        self.touch = self.touched.setdefault

    def rehash(self) -> int:
        """Hash the touched records, and return by how much the sum of all record hashes has changed.

        The table's name seeds the hashes, so that equal records in different tables hash differently.
        """
        records = self.records
        hashes = self.hashes
        seed = xxh3_64_intdigest(self.name.encode())
        change = 0
        for key in self.touched:
            change -= hashes.pop(key, 0)
            if key in records:
                hashes[key] = new = xxh3_128_intdigest(encode(records[key]), seed)
                change += new
        self.touched.clear()
        return change

    def _touch_and_save(self, key: K) -> None:
        """Implement `touch` during a snapshot: mark a record as changed, and save its old value for the snapshot."""
        if key in self.touched:
            # The snapshot began with no touched records, so this one has been saved already.
            return
        self.touched[key] = None
        record = self.records.get(key)
        # A rehash during the snapshot clears `touched`, so a record can get here twice. Its first value counts.
        if self._saved is not None and record is not None and key not in self._saved:
            self._saved[key] = encode(record)


class TaskTable(StateTable[TaskId, Task]):
    """The unfinished tasks.

    In a large backlog, a waiting task is packed when it is hashed, because it has to be encoded then anyway. The hash
    of a packed task is not stored but computed again when the task changes.
    """

    __slots__ = ("_left_to_pack", "keys")

    records: TaskRecords  # type: ignore[assignment]  # The other tables use a plain dict for speed.

    def __init__(self) -> None:
        super().__init__(Task, "id")
        self.records = TaskRecords()
        self.keys = KeyIndex(self.records)
        self._left_to_pack: list[TaskId] | None = None
        """The tasks from before packing began that are still to be packed, or None if the table is not packing."""

    def image_of(self, key: TaskId) -> bytes:
        task = self.records.stored[key]
        return task if isinstance(task, bytes) else encode(task)

    def rehash(self) -> int:
        """Hash the touched tasks, and return by how much the sum of all task hashes has changed.

        If the table is large, also pack the touched tasks that are small and not running.
        """
        records = self.records
        hashes = self.hashes
        seed = xxh3_64_intdigest(self.name.encode())
        stored = records.stored
        packed_forms = records.packed_forms
        is_packing = self._update_packing()
        change = 0
        for key in self.touched:
            # Subtract the old hash. That of a task which was packed is computed from its old encoding.
            if key in packed_forms:
                change -= xxh3_128_intdigest(packed_forms.pop(key), seed)
            else:
                change -= hashes.pop(key, 0)
            task = stored.get(key)
            if isinstance(task, Task):  # Otherwise, the task was deleted, or is still packed and thus unchanged.
                encoded = encode(task)
                new = xxh3_128_intdigest(encoded, seed)
                change += new
                # A running task stays unpacked, because `Store.running` refers to the same object.
                if is_packing and task.state is not RUNNING and len(encoded) <= MAX_PACKED_BYTES:
                    records.pack(task, bytes(memoryview(encoded)))  # msgspec leaves spare capacity in its result.
                    self.keys.pack(task)
                else:
                    hashes[key] = new
        self.touched.clear()
        return change

    def _update_packing(self) -> bool:
        """Queue some older tasks for packing if the table is large enough to pack, and return whether it is.

        `rehash` packs only the touched tasks, so a task that was hashed while the table was small would never be
        packed. These tasks are listed once, and each call touches `PACK_STEP` of them, so that no call blocks for long.
        """
        if len(self.records) <= PACK_ABOVE:
            self._left_to_pack = None
            return False
        if self._left_to_pack is None:
            self._left_to_pack = [
                task.id for task in self.records.by_seq.values() if len(task.args) <= MAX_PACKED_BYTES
            ]
        self.touched.update(dict.fromkeys(self._left_to_pack[-PACK_STEP:]))
        del self._left_to_pack[-PACK_STEP:]
        return True


AnyTable = StateTable[Any, Any]


class Tables:
    """A set of tables and their combined hash."""

    def __init__(self, tables: dict[str, AnyTable]) -> None:
        """Take the tables by their stored names, in the order in which a snapshot has them."""
        self.tables = tables
        for name, table in tables.items():
            table.name = name
        self._hash = 0
        """The sum of all record hashes at the latest `rehash`."""
        self._touched = [table.touched for table in tables.values()]
        """Each table's own `touched` dict, not a copy. `rehash` skips the tables whose dict is empty."""

    def rehash(self) -> None:
        """Update the state hash for all records that changed since the last update."""
        change = sum([table.rehash() for table in compress(self.tables.values(), self._touched)])
        self._hash = (self._hash + change) % HASH_MODULUS

    @property
    def state_hash(self) -> bytes:
        """The sum of all record hashes modulo 2**128, which is independent of insertion order."""
        self.rehash()
        return self._hash.to_bytes(HASH_BYTES, "big")

    def dump(self) -> bytes:
        """Encode all tables in canonical form. Equal states produce equal bytes."""
        tables = self.tables.items()
        return encode([[name, [table.records[key] for key in sorted(table.records)]] for name, table in tables])
