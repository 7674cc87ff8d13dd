"""Idempotency keys for commands. Task submissions store their keys in their own records.

A submission that returns an existing task because of its unique key creates no task, so its key is stored here.

Invariant: while its record is retained, a command is applied once, no matter how often or through which peer it is
sent. Only successful results are recorded. They are retained for `RETENTION_MS` unless the table is full. A full
table drops the oldest record of the principal that has the most, so one tenant cannot evict the records of the others.
"""

from collections.abc import Callable
from hashlib import blake2b
from typing import NamedTuple

import msgspec

from quorate.consensus.fsm.codec import read_command
from quorate.consensus.fsm.records.core import IdempotencyRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Applied, Done, RetryTask, reject
from quorate.consensus.protocol.commands.entry import IdempotentCommand, principal_of
from quorate.scheduling.model.task import NewTask, TaskId

RETENTION_MS = 3_600_000
MAX_RECORDS = 100_000
DIGEST_BYTES = 16


def apply_once(store: Store, command: IdempotentCommand, apply_command: Callable[[bytes], Applied]) -> Applied:
    """Apply a command, or return the recorded result if its idempotency key was already used."""
    digest = blake2b(_without_lookup(command.command), digest_size=DIGEST_BYTES).digest()
    known = store.idempotency.records.get(command.key)
    if known is not None:
        if known.digest == digest:
            return known.result
        return reject("key_reused", field="Idempotency-Key")
    outcome = apply_command(command.command)
    if isinstance(outcome, Done) and command.key not in store.idempotency.records:
        _store_result(store, command.key, digest, outcome, principal_of(command.key))
    return outcome


class KeyUse(NamedTuple):
    """The task that the first submission with an idempotency key returned, and the request hash of that submission."""

    id: TaskId
    digest: bytes


def record_duplicate(store: Store, duplicate: NewTask, existing: TaskId) -> None:
    """Record that a submission returned `existing`, so that its retry does the same even after that task has ended."""
    key = _submission_key(duplicate)
    if key not in store.idempotency.records:
        _store_result(store, key, duplicate.digest, Done([existing]), duplicate.principal)


def find_duplicate(store: Store, task: NewTask) -> KeyUse | None:
    """Return what `record_duplicate` stored for a task's idempotency key, or None."""
    known = store.idempotency.records.get(_submission_key(task)) if store.idempotency.records else None
    if known is None or not known.result.value:
        return None
    return KeyUse(TaskId(known.result.value[0]), known.digest)


def _submission_key(task: NewTask) -> str:
    """Build a record key. The keys of other commands start with a principal, which has no control characters."""
    return f"\0{task.namespace}/{task.key}"


def _without_lookup(data: bytes) -> bytes:
    """Return a command without the data that the proposing peer added from its task history.

    That data can differ between retries of one request, so it must be ignored when the retries are compared.
    """
    command = read_command(data)
    return msgspec.msgpack.encode(RetryTask(command.task)) if isinstance(command, RetryTask) else data


def _store_result(store: Store, key: str, digest: bytes, result: Done, principal: str) -> None:
    if len(store.idempotency.records) >= MAX_RECORDS:
        store.idempotency.drop(store.idempotency_index.evict())
    store.now.idempotency_seq += 1
    record = IdempotencyRecord(
        key, store.now.idempotency_seq, store.now.elapsed + RETENTION_MS, digest, result, principal
    )
    store.idempotency.put(key, record)
    store.idempotency_index.add(record)
    store.timers.expect(record.until)


def expire_one(store: Store) -> bool:
    due = next_record_expiry(store)
    if due is None or due > store.now.elapsed:
        return False
    store.idempotency.drop(store.idempotency_index.pop_oldest())
    return True


def next_record_expiry(store: Store) -> int | None:
    """Return the cluster monotonic time (ms) at which the oldest idempotency key expires, or None."""
    return store.idempotency_index.next_expiry()
