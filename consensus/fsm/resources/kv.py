"""The replicated key-value store, written by clients and by the staged side effects of tasks.

Invariants:
- Every write gets a version greater than all earlier versions in the cluster. A version is never reused, even after the
  key is deleted.
- A batch of changes is validated first and applied atomically. Expected versions are compared with the state before the
  batch.
"""

import msgspec

from quorate.consensus.fsm.coordination.wait_queues import drop_session_if_drained, is_alive, is_orphaned
from quorate.consensus.fsm.records.kv import KvRecord, ValueKey
from quorate.consensus.fsm.store.ownership import check_owned
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Applied, ChangeValue, Done, Refused, reject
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


def change(store: Store, command: ChangeValue) -> Applied:
    changes = plan_changes(store, [command.change])
    if isinstance(changes, Refused):
        return changes
    apply_changes(store, changes, "", command.principal)
    record = store.values.records.get(_key(command.change))
    if record is None:
        return Done([""])
    counted = [record.value.decode()] if isinstance(command.change, IncrementValue) else []
    return Done([str(record.version), *counted])


def plan_changes(store: Store, writes: list[Change]) -> KvChanges | Refused:
    """Validate a batch of changes without modifying the state."""
    if store.shard.records and (rejection := check_owned(store, [write.namespace for write in writes])) is not None:
        return rejection
    changes = KvChanges()
    for write in writes:
        key = _key(write)
        old = changes.after[key] if key in changes.after else store.values.records.get(key)
        new = _check_version(store, write) or _new_record(store, changes, old, write)
        if isinstance(new, Refused):
            return new
        changes.after[key] = new
    return _check_limits(store, changes) or changes


def apply_changes(store: Store, changes: KvChanges, task: str, principal: str) -> None:
    """Apply validated changes, attributing them to `principal` and to `task` ("" for a client write)."""
    store.now.version += changes.versions
    for key, new in changes.after.items():
        old = store.values.records.get(key)
        if old is not None:
            store.value_index.remove(old)
        if new is not None:
            new.task, new.principal = task, principal
            store.values.put(key, new)
            index_value(store, new)
            _emit(store, "put", new)
        elif old is not None:
            store.values.drop(key)
            _emit(store, "deleted", old)
        if old is not None and old.session:
            drop_session_if_drained(store, old.session)


def index_value(store: Store, value: KvRecord) -> None:
    """Index a new or restored key-value entry, and queue it for deletion if its owning session has already ended."""
    store.value_index.add(value)
    if value.session and is_orphaned(store, value.session):
        store.value_index.orphans.add(value.address)


def expire_one(store: Store) -> bool:
    """Delete one entry whose TTL or session has ended. Return False if there is none."""
    index = store.value_index
    expiring, orphans = index.expiring.head, index.orphans.head
    if expiring and expiring[0][0] <= store.age:
        key = expiring[0][1]
    elif orphans:
        key = orphans[0]
    else:
        return False
    old = store.values.drop(key)
    index.remove(old)
    _emit(store, "expired", old)
    if old.session:
        drop_session_if_drained(store, old.session)
    return True


def _key(change: Change) -> ValueKey:
    return change.namespace, change.key


def _new_record(store: Store, changes: KvChanges, old: KvRecord | None, change: Change) -> KvRecord | Refused | None:
    if isinstance(change, DeleteValue):
        return None
    if isinstance(change, IncrementValue):
        new = _increment(old, change)
    else:
        new = _put(store, change)
    if isinstance(new, Refused):
        return new
    changes.versions += 1
    new.version, new.stamp = store.now.version + changes.versions, store.now.stamp
    return new


def _put(store: Store, change: PutValue) -> KvRecord | Refused:
    limit = store.bounds.kv_value_bytes
    if len(change.value) > limit:
        return reject(
            "value_too_large",
            field="value",
            key=change.key,
            namespace=change.namespace,
            size=len(change.value),
            limit=limit,
        )
    if change.session and not is_alive(store, change.session):
        return reject("no_session.client", field="session", session=change.session)
    until = store.age + change.ttl_ms if change.ttl_ms else 0
    return KvRecord(*_key(change), change.value, 0, 0, "", "", until, change.session)


def _increment(old: KvRecord | None, change: IncrementValue) -> KvRecord | Refused:
    number = _number_in(old)
    if number is None:
        return reject("not_a_number", field="key", key=change.key)
    number += change.delta
    if abs(number) > COUNTER_MAX:
        return reject("out_of_range", field="delta", key=change.key, value=number)
    if old is None:
        return KvRecord(*_key(change), b"%d" % number, 0, 0, "", "")
    return msgspec.structs.replace(old, value=b"%d" % number)


def _number_in(old: KvRecord | None) -> int | None:
    if old is None:
        return 0
    digits = old.value.removeprefix(b"-")
    return int(old.value) if digits.isdigit() and len(digits) <= len(str(COUNTER_MAX)) else None


def _check_version(store: Store, change: Change) -> Refused | None:
    if isinstance(change, IncrementValue) or change.expect is None:
        return None
    record = store.values.records.get(_key(change))
    version = 0 if record is None else record.version
    if version == change.expect:
        return None
    return reject(
        "version_mismatch",
        field="expect",
        key=change.key,
        namespace=change.namespace,
        actual=version,
        expected=change.expect,
    )


def _check_limits(store: Store, changes: KvChanges) -> Refused | None:
    """Reject changes that would grow the key-value store beyond its key count or size limit.

    Deleting keys and shrinking values is always allowed.
    """
    bounds, more_bytes = store.bounds, 0
    more_keys: dict[str, int] = {}
    for key, new in changes.after.items():
        old = store.values.records.get(key)
        more_bytes += (0 if new is None else new.size) - (0 if old is None else old.size)
        more_keys[key[0]] = more_keys.get(key[0], 0) + (new is not None) - (old is not None)
    for namespace, more in sorted(more_keys.items()):
        if more > 0 and store.value_index.keys_in(namespace) + more > bounds.kv_keys:
            return reject("too_many_values", field="key", namespace=namespace, limit=bounds.kv_keys)
    if more_bytes > 0 and store.value_index.size + more_bytes > bounds.kv_total_bytes:
        return reject("too_many_bytes.kv", field="value", size=more_bytes, limit=bounds.kv_total_bytes)
    return None


def _emit(store: Store, kind: str, value: KvRecord) -> None:
    payload = value.value if kind == "put" and len(value.value) <= MAX_EVENT_BYTES else b""
    store.events.append(ValueEvent(kind, value.namespace, value.key, value.version, payload, store.now.stamp))
