"""Idempotency keys for commands. Task submissions store their keys in their own records.

A submission that returns an existing task because of its unique key creates no task, so its key is stored here.

Invariant: while its record is retained, a command is applied once, no matter how often or through which peer it is
sent. Only successful results are recorded. They are retained for `RETENTION_MS` unless the table is full. A full
table drops the oldest record of the principal that has the most, so one tenant cannot evict the records of the others.
"""

from collections.abc import Callable
from hashlib import blake2b
from typing import NamedTuple

from quorate.consensus.fsm.codec import read_command
from quorate.consensus.fsm.records.core import IdempotencyRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Command, Done, Rejection, RetryTask
from quorate.consensus.protocol.commands.entry import IdempotentCommand, principal_of
from quorate.consensus.protocol.levels import pack
from quorate.scheduling.model.task import NewTask, TaskId

RETENTION_MS = 3_600_000
MAX_RECORDS = 100_000
DIGEST_BYTES = 16


def apply_once(store: Store, wrapper: IdempotentCommand, apply_command: Callable[[Store, Command], Done]) -> Done:
    """Apply a command, or return the recorded result if its idempotency key was already used."""
    command = read_command(wrapper.command)
    # What the proposing peer adds from its task history can differ between the retries of one request.
    request = pack(RetryTask(command.task)) if isinstance(command, RetryTask) else wrapper.command
    digest = blake2b(request, digest_size=DIGEST_BYTES).digest()
    if (known := store.idempotency.records.get(wrapper.key)) is not None:
        if known.digest != digest:
            raise Rejection("key_reused", field="Idempotency-Key")
        return known.result
    if command is None or isinstance(command, IdempotentCommand):
        raise Rejection("malformed")
    result = apply_command(store, command)
    _store_result(store, wrapper.key, digest, result, principal_of(wrapper.key))
    if wrapper.recipient is not None:
        key, task = wrapper.recipient
        _store_result(store, key, digest, Done([task]), principal_of(wrapper.key))
    return result


class KeyUse(NamedTuple):
    """The task that the first submission with an idempotency key returned, and the request hash of that submission."""

    id: TaskId
    digest: bytes


def record_duplicate(store: Store, duplicate: NewTask, existing: TaskId) -> None:
    """Record that a submission returned `existing`, so that its retry does the same even after that task has ended."""
    _store_result(store, _submission_key(duplicate), duplicate.digest, Done([existing]), duplicate.principal)


def find_duplicate(store: Store, task: NewTask) -> KeyUse | None:
    """Return what `record_duplicate` stored for a task's idempotency key, or None.

    The key of an update with start lasts as long as the update.
    """
    if task.signal is not None:
        for number in store.update_index.by_submission.get((task.namespace, task.key), ()):
            update = store.updates.records[number]
            return KeyUse(update.first_run, update.submission_digest or b"")
    known = store.idempotency.records.get(_submission_key(task)) if store.idempotency.records else None
    if known is None or not known.result.value:
        return None
    return KeyUse(TaskId(known.result.value[0]), known.digest)


def _submission_key(task: NewTask) -> str:
    """Build a record key. The keys of other commands start with a principal, which has no control characters."""
    return f"\0{task.namespace}/{task.key}"


def _store_result(store: Store, key: str, digest: bytes, result: Done, principal: str) -> None:
    if key in store.idempotency.records:
        return
    if len(store.idempotency.records) >= MAX_RECORDS:
        store.idempotency.drop(store.idempotency_index.next_eviction())
    store.now.idempotency_seq += 1
    until = store.now.elapsed + RETENTION_MS
    store.idempotency.put(IdempotencyRecord(key, store.now.idempotency_seq, until, digest, result, principal))
    store.timers.expect(until)
