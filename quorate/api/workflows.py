"""Schemas and endpoints for signalling a workflow and reading its journal and its published values."""

from datetime import datetime
from typing import Any, Final, Literal

import msgspec

from quorate.api.endpoint import KEY_HEADERS, WAIT_HEADERS, post
from quorate.api.parameters import PageQuery, ReadQuery, RecordNumber, SignalName
from quorate.api.tasks import TASK, ErrorInfo, PublishedValueInfo, TaskInfo
from quorate.api.types import Key, WaitSeconds
from quorate.scheduling.model.journal import UpdateState
from quorate.scheduling.model.task import TERMINAL_STATES, State


class SignalRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A signal for a workflow.

    Attributes:
        value: Any JSON value. It has the same size limit as the arguments of a task.
    """

    value: Any = None


class ReplyQuery(ReadQuery, kw_only=True):
    """Selects an update of a workflow.

    Attributes:
        key: The idempotency key with which the update was sent.
    """

    key: Key


class UpdateInfo(msgspec.Struct):
    """An update and the workflow's answer to it.

    Attributes:
        task: ID of the workflow that has the update. An update with start may have been passed to a later run.
        name: Name of the update.
        key: Idempotency key of the update.
        state: `pending`, and then `replied` or `rejected`. It is `unread` if the workflow ended without reading the
            update, and `unanswered` if it ended or restarted after reading it.
            It is `unknown` if a repeated request is recognized, but its outcome has been deleted.
        value: The reply.
        message: Why the workflow rejected the update, or why there is no reply.
        warnings: Why the workflow may never read a pending update that was just sent, such as an unknown name.
    """

    task: str
    name: str
    key: str
    state: Literal[UpdateState, "unknown"]
    value: Any = None
    message: str = ""
    warnings: tuple[str, ...] = ()


class JournalEntryInfo(msgspec.Struct, omit_defaults=True):
    """One entry of a workflow's journal. Only the fields that belong to its `event` are present.

    Attributes:
        number: Position in the journal, from 0.
        at: When the entry was committed.
        event: `started`, `called`, `ended`, `call_cancelled`, `patched`, `tick`, `signalled`, `signal_skipped`,
            `observed`, `cancel_requested`, `timed_out`, `released`, `raised`, `retried`, `replied` or
            `signals_withdrawn`.
        call: ID of the call that an entry begins, ends, cancels or times out. A child has this task ID.
        kind: What was called: a child `task`, a `detached` task, an inline `step`, a `timer` or a wait for a `signal`.
            `find` is the lookup of another workflow by its key, and `send` is a signal to one.
            In an `observed` entry, what the workflow saw: an `argument`, the `defaults` of its parameters, a `result`,
            a `signal`, the `types` in such a value, values of `random` or `uuid`, a `difference` in arguments that
            an operator has accepted, the `message` of an error that the cluster has detected, or a call that a failed
            saga has left `uncompensated`.
        name: Name of the handler, step, patch or signal, or the subject of an `observed` entry.
        is_workflow: Whether the handler of a child or detached task is a workflow.
        arguments: The call's JSON arguments. After 80 bytes, they are shortened and end with `...`.
        line: The place of the call in the workflow's code, as `file:line`.
        due: When a timer fires.
        undoes: For a compensation, the ID of the call that it undoes.
        compensation: For a call in a saga, the name of the compensation that its handler had.
        if_unstarted: Whether a cancelled child runs to its end if it has started, because a saga needs its result.
        round: How often the call was made before an operator retried it.
        fingerprint: What a replay compares with the arguments of its call.
        outcome: How a child task, or one try of an inline step, ended.
        value: The result of a call that succeeded, the value of a signal, what an `observed` entry records, or
            the reply to an update while it is retained.
        has_value: Whether an `observed` entry has a `value`. Otherwise the workflow saw the original data.
        has_typed_result: Whether the result of a call needed the return annotation of its handler.
        is_verifiable: False if the type of an observed value cannot convert it back to JSON.
        error: The error of a call that failed.
        retry_s: Seconds after which the failed step runs again.
        peer: The peer that ran the call.
        namespace: The child's namespace, if it differs from the workflow's. Without the `read` permission there, the
            entry has no `value`, `error` or `peer`.
        position: The `number` of the signal that was skipped, or of the update that was answered.
        update: If a signal is an update, a number that identifies it across restarts and runs.
        start_bytes: If a signal was sent with start, the size of the request that is stored with it.
        backlog_number: If a signal arrived before the latest restart or for an earlier run, its order among such
            signals. The workflow reads them first, although their entries are added only when it needs them.
        rejection: The message with which the workflow rejected an update.
        positions: The `number` of each unread signal that a retry of the ended workflow does not receive.
        next_run: The workflow that received those signals instead. Only the first 16 keep their `value` here.
        problem: Why the value of that signal does not have the signal's type.
        reason: The reason for the cancellation request.
        restarts: How often the workflow has restarted since that request.
        stack: Where the workflow or its step was when the attempt timed out.
        skip: Whether the operator who released the workflow skipped its failed compensation or its kept call.
        hold: Why the released workflow was held. With `changed_call`, a retry had changed or omitted a kept call.
        accept: The step or task whose other arguments the operator accepted.
        child: The child of the workflow that has sent a signal, itself or through a descendant.
        repeated: The calls that a retry of the failed workflow makes again with the same IDs.
        discarded: The calls that the retry forgets. If the code makes them again, they get new IDs.
        unordered: The other calls after the retry's point. The code may make them in another order, or not at all.
        replies: The `number` of each update that was answered after that point.
        watched: The calls that the retry keeps or repeats, and that the code must not change or omit.
        reopened: The calls of the failed sagas that were not undone.
        reseeded_sagas: The keys of the sagas that have new random values in the retry.
        error_type: The type of the error with which the function ended, or "" after a cancellation.
        seed: The bytes that determine the IDs of the calls and the random values.
        limits: The journal's limits in entries and bytes when it started.
        runtime: The version of the rules by which the journal is replayed, which is the feature level at its start.
    """

    number: int
    at: datetime
    event: str
    call: str = ""
    kind: str = ""
    name: str = ""
    is_workflow: bool = False
    arguments: str = ""
    line: str = ""
    due: datetime | None = None
    undoes: str = ""
    compensation: str = ""
    if_unstarted: bool = False
    round: int = 0
    fingerprint: str = ""
    outcome: Literal["succeeded", "failed", "cancelled"] | None = None
    value: Any = None
    has_value: bool = False
    has_typed_result: bool = False
    is_verifiable: bool = True
    error: ErrorInfo | None = None
    retry_s: float | None = None
    peer: str = ""
    namespace: str = ""
    position: int | None = None
    update: int = 0
    start_bytes: int = 0
    backlog_number: int = 0
    rejection: str | None = None
    positions: tuple[int, ...] = ()
    next_run: str = ""
    problem: str = ""
    reason: str = ""
    restarts: int = 0
    stack: str = ""
    skip: bool = False
    accept: str = ""
    hold: str = ""
    child: str = ""
    repeated: tuple[str, ...] = ()
    discarded: tuple[str, ...] = ()
    unordered: tuple[str, ...] = ()
    replies: tuple[int, ...] = ()
    watched: tuple[str, ...] = ()
    reopened: tuple[str, ...] = ()
    reseeded_sagas: tuple[str, ...] = ()
    error_type: str = ""
    seed: bytes | None = None
    limits: tuple[int, int] | None = None
    runtime: int | None = None


class JournalInfo(msgspec.Struct):
    """A page of a workflow's journal. The journal of a workflow that has ended is retained as long as its task.

    Attributes:
        id: Task ID.
        entries: The entries on this page, oldest first.
        cursor: Cursor of the next page, which is the `number` of its first entry. Null on the last page.
    """

    id: str
    entries: list[JournalEntryInfo]
    cursor: str | None = None


class PublishedQuery(ReadQuery, kw_only=True):
    """The options of a request for the published values of a workflow.

    Attributes:
        name: Return and wait for only the value of this name.
        after: The version that the caller has seen. A wait ends when a higher one exists or the workflow has ended.
        wait: Seconds to wait. After that time, the response has the current values.
    """

    name: SignalName | None = None
    after: RecordNumber = 0
    wait: WaitSeconds | None = None


class PublishedInfo(msgspec.Struct):
    """The published values of a workflow, and its state at the same moment.

    Attributes:
        id: Task ID.
        state: Lifecycle state. A workflow that has failed or was cancelled keeps its last values.
        version: The highest version among `values`, or 0 if there are none.
        values: The values by name.
    """

    id: str
    state: State
    version: int
    values: dict[str, PublishedValueInfo]

    @property
    def has_ended(self) -> bool:
        """Whether the workflow has succeeded, failed or been cancelled."""
        return self.state in TERMINAL_STATES


SIGNAL: Final = post(
    "/v1/tasks/{id}/signals/{name}",
    "signal",
    "Send a signal to a workflow",
    "submit",
    SignalRequest,
    TaskInfo,
    headers=KEY_HEADERS,
    namespaced=True,
)
UPDATE: Final = post(
    "/v1/tasks/{id}/updates/{name}",
    "update",
    "Send an update to a workflow, optionally waiting for its reply. The caller also needs the `read` permission",
    "submit",
    SignalRequest,
    UpdateInfo,
    headers=(*KEY_HEADERS, "Prefer"),
    may_be_pending=True,
    namespaced=True,
)
REPLY: Final = TASK.view(
    "reply",
    "Get the reply to an update, optionally waiting for it",
    UpdateInfo,
    ReplyQuery,
    headers=WAIT_HEADERS,
    may_be_pending=True,
)
JOURNAL: Final = TASK.view("journal", "Get the journal of a workflow", JournalInfo, PageQuery)
PUBLISHED: Final = TASK.view(
    "published",
    "Get the published values of a workflow, optionally waiting for a change",
    PublishedInfo,
    PublishedQuery,
    headers=WAIT_HEADERS,
)
