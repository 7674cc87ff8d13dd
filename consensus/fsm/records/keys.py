"""The archived records of idempotency keys, and their names.

Invariants:
- A name is a hash of a key and its whole scope, so no principal, namespace or workflow can reach the key of another.
- Neither a name nor a `KeyRecord` contains a key or a value, so a record can outlive the purge of its task.
"""

from hashlib import blake2b
from typing import NamedTuple

import msgspec

from quorate.scheduling.model.history import ArchivedRecord
from quorate.scheduling.model.types import TaskId

DIGEST_BYTES = 16


class KeyRecord(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """The result of the first request with an idempotency key."""

    digest: bytes
    """A hash of the request, which detects the reuse of the key for another request."""
    result: list[str]


class KeyUse(NamedTuple):
    """The task that the first submission with an idempotency key returned, and the request hash of that submission."""

    id: TaskId
    digest: bytes


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(KeyRecord).decode


def read_key(record: ArchivedRecord | None) -> KeyRecord | None:
    return None if record is None else _decode(record.data)


def read_key_use(record: ArchivedRecord | None) -> KeyUse | None:
    """Decode the record of a submission or a recipient, whose result is a task ID."""
    known = read_key(record)
    return None if known is None else KeyUse(TaskId(known.result[0]), known.digest)


def hash_bytes(data: bytes) -> bytes:
    return blake2b(data, digest_size=DIGEST_BYTES).digest()


def name_command(key: str) -> str:
    """Name the result of the `IdempotentCommand` with a key, which begins with the principal."""
    return _build_name("command", key)


def name_recipient(key: str) -> str:
    """Name the task that a request has reached by its address. See `IdempotentCommand.recipient`."""
    return _build_name("recipient", key)


def name_submission(namespace: str, key: str) -> str:
    """Name the task that a submission has returned, although the task does not have the submission's key."""
    return _build_name("submission", namespace, key)


def name_update(task: TaskId, key: str) -> str:
    """Name the outcome of an update. Its data is an `UpdateRecord`."""
    return _build_name("update", task, key)


def name_superseded(task: TaskId) -> str:
    """Name the empty record which says that a newer task has had the unique key of a failed one."""
    return _build_name("superseded", task)


def _build_name(kind: str, *scope: str) -> str:
    return f"{kind}/{hash_bytes(_encode(scope)).hex()}"
