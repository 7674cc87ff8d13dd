"""Idempotency keys for commands. Task submissions store their keys in their own records.

A submission that returns an existing task because of its unique key creates no task, so its key is stored here.

Invariant: while its record is retained, a command is applied once, no matter how often or through which peer it is
sent. Only successful results are recorded. They are retained for `RETENTION_MS` unless the table is full. A full
table drops the oldest record of the principal that has the most, so one tenant cannot evict the records of the others.
The signals of workflows in other shards are retained longer, and count as those of a separate principal.
"""

from collections.abc import Callable
from hashlib import blake2b
from typing import NamedTuple

from quorate.consensus.fsm.codec import decode_command
from quorate.consensus.fsm.records.core import IdempotencyRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Command, Done, Rejection, RetryTask
from quorate.consensus.protocol.commands.entry import IdempotentCommand, principal_of
from quorate.consensus.protocol.levels import pack
from quorate.scheduling.model.journal import WORKFLOW_CALL_RETENTION_MS
from quorate.scheduling.model.task import NewTask, TaskId

RETENTION_MS = 3_600_000
MAX_RECORDS = 100_000
DIGEST_BYTES = 16


def apply_once(store: Store, wrapper: IdempotentCommand, apply_command: Callable[[Store, Command], Done]) -> Done:
    """Apply a command, or return the recorded result if its idempotency key was already used."""
    command = decode_command(wrapper.command)
    # What the proposing peer adds from its task history can differ between the retries of one request.
    request = pack(RetryTask(command.task, rerun=command.rerun)) if isinstance(command, RetryTask) else wrapper.command
    digest = blake2b(request, digest_size=DIGEST_BYTES).digest()
    if (known := store.idempotency.records.get(wrapper.key)) is not None:
        if known.digest != digest:
            raise Rejection("key_reused", field="Idempotency-Key")
        return known.result
    result = apply_command(store, command)
    _store_result(store, wrapper.key, digest, result, principal_of(wrapper.key), wrapper.is_workflow_call)
    if wrapper.recipient is not None:
        key, task = wrapper.recipient
        _store_result(store, key, digest, Done([task]), principal_of(wrapper.key), wrapper.is_workflow_call)
    return result


class KeyUse(NamedTuple):
    """The task that the first submission with an idempotency key returned, and the request hash of that submission."""

    id: TaskId
    digest: bytes


def record_duplicate(store: Store, duplicate: NewTask, existing: TaskId) -> None:
    """Record that a submission returned `existing`, so that its retry does the same even after that task has ended."""
    key = _submission_key(duplicate.namespace, duplicate.key)
    is_workflow_call = duplicate.signal is not None and duplicate.signal.is_workflow_call
    _store_result(store, key, duplicate.digest, Done([existing]), duplicate.principal, is_workflow_call)


def find_duplicate(store: Store, task: NewTask) -> KeyUse | None:
    """Return what `record_duplicate` stored for a task's idempotency key, or None.

    The key of an update with start lasts as long as the update.
    """
    if task.signal is not None:
        return find_key_use(store, task.namespace, task.key)
    return _find_recorded(store, task.namespace, task.key) if store.idempotency.records else None


def find_key_use(store: Store, namespace: str, key: str) -> KeyUse | None:
    """Return the task that an update with start or a deduplicated submission with this key has reached, or None."""
    for number in store.update_index.by_submission.get((namespace, key), ()):
        update = store.updates.records[number]
        return KeyUse(update.first_run, update.submission_digest or b"")
    return _find_recorded(store, namespace, key)


def _find_recorded(store: Store, namespace: str, key: str) -> KeyUse | None:
    known = store.idempotency.records.get(_submission_key(namespace, key))
    if known is None or not known.result.value:
        return None
    return KeyUse(TaskId(known.result.value[0]), known.digest)


def _submission_key(namespace: str, key: str) -> str:
    """Build a record key. The keys of other commands start with a principal, which has no control characters."""
    return f"\0{namespace}/{key}"


def _store_result(store: Store, key: str, digest: bytes, result: Done, principal: str, is_workflow_call: bool) -> None:
    if key in store.idempotency.records:
        return
    if len(store.idempotency.records) >= MAX_RECORDS:
        store.idempotency.drop(store.idempotency_index.next_eviction())
    store.now.idempotency_seq += 1
    until = store.now.elapsed + (WORKFLOW_CALL_RETENTION_MS if is_workflow_call else RETENTION_MS)
    share = f"{principal}\0workflows" if is_workflow_call else principal
    store.idempotency.put(IdempotencyRecord(key, store.now.idempotency_seq, until, digest, result, share))
    store.timers.expect(until)
