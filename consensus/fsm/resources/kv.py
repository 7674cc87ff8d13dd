"""The replicated key-value store, written by clients and by the staged side effects of tasks.

Invariants:
- Every write gets a version greater than all earlier versions in the cluster. A version is never reused, even after the
  key is deleted.
- A batch of changes is validated first and applied atomically. Expected versions are compared with the state before the
  batch.
"""

from collections import Counter

import msgspec
from msgspec.structs import replace

from quorate.consensus.fsm.records.kv import KvRecord, ValueKey
from quorate.consensus.fsm.store.ownership import check_owned
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import ChangeValue, Done, Rejection
from quorate.consensus.protocol.events import ValueEvent
from quorate.scheduling.model.effects import COUNTER_MAX, DeleteValue, IncrementValue, PutValue

Change = PutValue | DeleteValue | IncrementValue
MAX_EVENT_BYTES = 4_096
"""Size limit for a value in a change event. Watchers must fetch a larger value with a separate read."""


class KvChanges(msgspec.Struct):
    """A validated batch of key-value changes."""

    versions: int = 0
    """Number of version numbers that the batch consumes: one per write, even if a key is written twice."""
    after: dict[ValueKey, KvRecord | None] = {}
    """The final record for each key, or None if the key is deleted."""


def change(store: Store, command: ChangeValue) -> Done:
    """Apply a client's write, and return the key's new version. An increment also returns the counter's new value."""
    changes = plan_changes(store, [command.change])
    apply_changes(store, changes, "", command.principal)
    (record,) = changes.after.values()
    if record is None:  # A deleted key has no version.
        return Done([""])
    if isinstance(command.change, IncrementValue):
        return Done([str(record.version), record.value.decode()])
    return Done([str(record.version)])


def plan_changes(store: Store, writes: list[Change]) -> KvChanges:
    """Validate a batch of writes, and return the record that each key will have. The state is not modified."""
    # Reject the batch if one of its namespaces belongs to another shard.
    check_owned(store, [write.namespace for write in writes])
    changes = KvChanges()
    for write in writes:
        key = write.namespace, write.key
        # An expected version is compared with the state before the batch, but an increment sees the earlier writes.
        _check_version(store, write)
        if isinstance(write, DeleteValue):
            changes.after[key] = None
            continue
        old = changes.after.get(key, store.values.records.get(key))
        new = _record_of(store, write) if isinstance(write, PutValue) else _increment(old, write)
        changes.after[key] = new
        changes.versions += 1
        new.version = store.now.version + changes.versions
        new.stamp = store.now.stamp
    _check_limits(store, changes)
    return changes


def apply_changes(store: Store, changes: KvChanges, task: str, principal: str) -> None:
    """Apply validated changes, attributing them to `principal` and to `task` ("" for a client write)."""
    store.now.version += changes.versions
    for key, new in changes.after.items():
        old = store.values.records.get(key)
        if new is not None:
            new.task = task
            new.principal = principal
            store.values.put(new)
            _emit(store, "put", new)
            # The overwritten entry may have been the last thing that an ended session owned.
            store.leases.drop_session_if_drained("" if old is None else old.session)
        elif old is not None:
            delete(store, old, "deleted")


def _record_of(store: Store, change: PutValue) -> KvRecord:
    """Validate a write and return its record, whose version and author the caller fills in."""
    namespace = change.namespace
    key = change.key
    size = len(change.value)
    limit = store.bounds.kv_value_bytes
    if size > limit:
        raise Rejection("value_too_large", field="value", key=key, namespace=namespace, size=size, limit=limit)
    if change.session:
        store.leases.check_alive(change.session, store.now.recovered_index)
    until = store.age + change.ttl_ms if change.ttl_ms else 0
    return KvRecord(
        namespace, key, change.value, version=0, stamp=0, task="", principal="", until=until, session=change.session
    )


def delete(store: Store, old: KvRecord, kind: str = "expired") -> None:
    """Delete an entry, by default because its TTL or session has ended."""
    _emit(store, kind, store.values.drop(old.address))
    store.leases.drop_session_if_drained(old.session)


def _increment(old: KvRecord | None, change: IncrementValue) -> KvRecord:
    """Return the record of a counter after an increment. A missing counter starts at 0."""
    # The caller fills in the version and the author. An existing counter keeps its expiry time and its session.
    old = old or KvRecord(change.namespace, change.key, value=b"0", version=0, stamp=0, task="", principal="")
    digits = old.value.removeprefix(b"-")
    # The length is checked first, because `int` raises an error for a very long number.
    if not digits.isdigit() or len(digits) > len(str(COUNTER_MAX)):
        raise Rejection("not_a_number", field="key", key=change.key)
    number = int(old.value) + change.delta
    if abs(number) > COUNTER_MAX:
        raise Rejection("out_of_range", field="delta", key=change.key, value=number)
    return replace(old, value=b"%d" % number)


def _check_version(store: Store, change: Change) -> None:
    """Reject a conditional write if the key has another version than expected. A missing key has version 0."""
    if isinstance(change, IncrementValue) or change.expect is None:
        return
    namespace = change.namespace
    key = change.key
    record = store.values.records.get((namespace, key))
    version = 0 if record is None else record.version
    if version != change.expect:
        raise Rejection(
            "version_mismatch", field="expect", key=key, namespace=namespace, actual=version, expected=change.expect
        )


def _check_limits(store: Store, changes: KvChanges) -> None:
    """Reject changes that would grow the key-value store beyond its key count or size limit.

    Deleting keys and shrinking values is always allowed.
    """
    more_bytes = 0
    more_keys = Counter[str]()
    for (namespace, key), new in changes.after.items():
        if (old := store.values.records.get((namespace, key))) is not None:
            more_bytes -= old.size
            more_keys[namespace] -= 1
        if new is not None:
            more_bytes += new.size
            more_keys[namespace] += 1
    bounds = store.bounds
    for namespace, more in sorted(more_keys.items()):
        if more > 0 and len(store.values.keys.get(namespace, ())) + more > bounds.kv_keys:
            raise Rejection("too_many_values", field="key", namespace=namespace, limit=bounds.kv_keys)
    if more_bytes > 0 and store.values.size_bytes + more_bytes > bounds.kv_total_bytes:
        raise Rejection("too_many_bytes.kv", field="value", size=more_bytes, limit=bounds.kv_total_bytes)


def _emit(store: Store, kind: str, value: KvRecord) -> None:
    payload = value.value if kind == "put" and len(value.value) <= MAX_EVENT_BYTES else b""
    store.output.events.append(ValueEvent(kind, value.namespace, value.key, value.version, payload, store.now.stamp))
