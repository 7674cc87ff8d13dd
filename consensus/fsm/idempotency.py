"""Idempotency keys for commands, and for the submissions that return an existing task.

A task holds its own key, and `workflows/updates.py` keeps those of updates. Every other key is an archived record.

Invariants:
- While the history retains its record, a command is applied once, however often and through whichever peer it is sent.
  The state machine checks the recent records, and the proposer has checked the older ones (`replica/keys.py`).
- Only successful results are recorded.
"""

from collections.abc import Callable

from msgspec.structs import replace

from quorate.consensus.fsm.codec import decode_command
from quorate.consensus.fsm.history import archive
from quorate.consensus.fsm.records.conflicts import NO_TASK
from quorate.consensus.fsm.records.keys import (
    KeyRecord,
    KeyUse,
    hash_bytes,
    name_command,
    name_recipient,
    name_submission,
    read_key,
    read_key_use,
)
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.workflows import updates
from quorate.consensus.protocol.commands import (
    Cancel,
    ChangeValue,
    Command,
    Done,
    MakeReady,
    Rejection,
    RetryTask,
    SendSignal,
    TriggerSchedule,
)
from quorate.consensus.protocol.commands.entry import IdempotentCommand
from quorate.consensus.protocol.levels import pack
from quorate.scheduling.model.task import NewTask, TaskId


def apply_once(store: Store, wrapper: IdempotentCommand, apply_command: Callable[[Store, Command], Done]) -> Done:
    """Apply a command, or return the recorded result if its idempotency key was already used.

    `wrapper` has the key and the encoded command. Only recent keys are in the replicated state. The proposer has
    searched its history for older ones at the log index `wrapper.lookup_index`. The command is rejected if that search
    was too early to be complete. A successful result is recorded under the key.
    """
    command = decode_command(wrapper.command)
    name = name_command(wrapper.key)
    if (known := read_key(archive.find_recent(store, name))) is not None:
        return repeat_result(known, command)
    store.check_lookup(wrapper.lookup_index)
    digest = hash_request(command)
    # `send_signal` checks the lookup index too, for the key of an update. The command receives the index only after
    # hashing, because the index differs between the retries of one request.
    if isinstance(command, SendSignal) and command.update_key:
        command = replace(command, lookup_index=wrapper.lookup_index)
    result = apply_command(store, command)
    namespace = _find_namespace(store, command)
    _put_key(store, name, namespace, KeyRecord(digest, result.value))
    # If the request has named its task by a unique key, record that task. A repetition must reach the same one, even if
    # the key has since passed to another.
    if wrapper.recipient is not None:
        key, task = wrapper.recipient
        _put_key(store, name_recipient(key), namespace, KeyRecord(b"", [task]))
    return result


def repeat_result(known: KeyRecord, command: Command) -> Done:
    """Return the recorded result of a command. Reject a key that belongs to another command."""
    if known.digest != hash_request(command):
        raise Rejection("key_reused", field="Idempotency-Key")
    return Done(known.result)


def hash_request(command: Command) -> bytes:
    """Hash what the client has requested, in order to detect the reuse of its key for another request."""
    # What the proposing peer adds, such as a record of its history or a new ID, differs between retries of a request.
    if isinstance(command, RetryTask):
        command = RetryTask(command.task, choice=command.choice)
    elif isinstance(command, TriggerSchedule):
        command = replace(command, task=NO_TASK, priority_offset_ms=None)
    return hash_bytes(pack(command))


def _find_namespace(store: Store, command: Command) -> str:
    """Return the namespace whose share of the history holds the key of an applied command.

    The result is "" for a command that belongs to no namespace, such as `OpenClientSession`, or whose task is unknown.
    """
    if isinstance(command, ChangeValue):
        return command.change.namespace
    if isinstance(command, TriggerSchedule):
        return command.namespace
    if not isinstance(command, SendSignal | Cancel | MakeReady | RetryTask):
        return ""
    task = store.tasks.records.get(command.task) or store.history.tombstones.records.get(command.task)
    return "" if task is None else task.namespace


def record_duplicate(store: Store, duplicate: NewTask, existing: TaskId) -> None:
    """Record that a submission returned `existing`, so that its retry does the same even after that task has ended."""
    name = name_submission(duplicate.namespace, duplicate.key)
    _put_key(store, name, duplicate.namespace, KeyRecord(duplicate.digest, [existing]))


def find_key_use(store: Store, namespace: str, key: str) -> KeyUse | None:
    """Return the task that an earlier request with this idempotency key received, or None.

    A task stores the key of the request that created it. This function finds the keys that no task stores:

    - The key of an unanswered update that was sent as a signal with start.
    - The key of a recent submission that received an existing task with the same unique key. It is an archived record.
    """
    pending = updates.find_pending_start(store, namespace, key)
    # This runs for every submission, so the expensive `name_submission` is skipped if no archived record is recent.
    if pending is not None or not store.history.recent_names:
        return pending
    return read_key_use(archive.find_recent(store, name_submission(namespace, key)))


def _put_key(store: Store, name: str, namespace: str, record: KeyRecord) -> None:
    """Record a key under `name` in the history, unless the replicated state still has a record with that name.

    The record belongs to no task. If it did, purging that task would delete the key, and a repeated request would be
    applied again, possibly to a later run.
    """
    if archive.find_recent(store, name) is None:
        archive.put(store, name, namespace, NO_TASK, pack(record))
