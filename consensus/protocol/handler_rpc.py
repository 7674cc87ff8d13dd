"""The requests that a running handler can send to its peer, and the responses.

Invariant: all messages are plain data, so they also work for handlers in worker processes.
"""

import msgspec

from quorate.consensus.protocol.commands import (
    Acquire,
    AppendJournal,
    Done,
    Refused,
    RejectCheckpoint,
    Release,
    SaveCheckpoint,
    Unknown,
    Withdraw,
)
from quorate.consensus.protocol.commands.resources import BlobName
from quorate.scheduling.model.addresses import Address
from quorate.scheduling.model.configs import TaskConfigRecord
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.journal import JournalPage
from quorate.scheduling.model.task import Count, Retry, State
from quorate.scheduling.model.types import KvVersion, TaskId

RPC_TIMEOUT_S = 10.0
"""The time within which every request is answered, possibly with a timeout."""
GRANT_POLL_S = 1.0
"""The duration of one long poll for a lock. The handler checks for cancellation between polls."""
PUSHED_PAGE_BYTES = 32 * 1024
"""The approximate limit on the journal entries that a worker receives unasked. It reads the others."""


class GetValue(msgspec.Struct, frozen=True, array_like=True, tag="get"):
    namespace: str
    key: str


class ValueReply(msgspec.Struct, frozen=True, array_like=True, tag="found"):
    """A JSON value and its version, or None and 0 if the key does not exist."""

    value: bytes | None
    version: KvVersion


class AwaitGrant(msgspec.Struct, frozen=True, array_like=True, tag="await_grant"):
    """A handler's request to wait until the locks that it has queued for are granted.

    The reply contains the fencing tokens, or is empty if the handler is still queued after `GRANT_POLL_S`. If the locks
    can no longer be granted, the reply is a rejection with the reason.
    """

    request: Count


class ReadJournal(msgspec.Struct, frozen=True, array_like=True, tag="read_journal"):
    """Read the entries of the attempt's journal from `start`."""

    task: TaskId
    start: Count


class FindTask(msgspec.Struct, frozen=True, array_like=True, tag="find_task"):
    """Look up a task by its address or ID. It is found only with this handler and in these namespaces, if given."""

    target: Address | str
    handler: str
    namespaces: tuple[str, ...] | None

    def reject_absent(self) -> Refused:
        if isinstance(self.target, Address):
            return Refused("not_found", self.target.describe_absence())
        return Refused("not_found", f"task {self.target[:64]!r} does not exist")

    def check_match(self, namespace: str, handler: str) -> Refused | None:
        """Return why the task that the target names is not found, or None."""
        if self.namespaces is not None and namespace not in self.namespaces:
            return self.reject_absent()
        if self.handler not in ("", handler):
            return Refused("not_found", f"{self.target} is not a task of the handler {self.handler}")
        return None


class TaskReply(msgspec.Struct, frozen=True, array_like=True, tag="task"):
    task: TaskId
    namespace: str
    state: State


class FetchBlob(msgspec.Struct, frozen=True, array_like=True, tag="fetch_blob"):
    """Ask the peer for an intact local copy of a blob that the worker could not read."""

    blob: BlobName


class GetDefaults(msgspec.Struct, frozen=True, array_like=True, tag="defaults"):
    """Request the task defaults of a handler, a namespace and optionally a task config."""

    handler: str
    namespace: str
    config: str


class DefaultsReply(msgspec.Struct, frozen=True, array_like=True, tag="defaults"):
    """Task defaults from the local replica. `retry` is the namespace's retry policy."""

    declared: Declaration | None
    retry: Retry | None
    configured: TaskConfigRecord | None


RpcRequest = (
    GetValue | SaveCheckpoint | RejectCheckpoint | GetDefaults | Acquire | AwaitGrant | Release | Withdraw
    | ReadJournal | AppendJournal | FetchBlob | FindTask
)  # fmt: skip
RpcResponse = ValueReply | DefaultsReply | TaskReply | JournalPage | Done | Refused | Unknown
