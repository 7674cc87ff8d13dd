"""The journal of a workflow: the calls that it made and the events that it received, in commit order.

Invariant: entries are only appended. A restart, or a retry from the start, begins a new journal. The end of a workflow
may erase the values of the signals that it passes on.
"""

from collections.abc import Container, Iterable, Mapping, Sequence
from typing import Annotated, Final, Literal

import msgspec

from quorate.scheduling.model.published import Publication
from quorate.scheduling.model.retries import RetryPoint
from quorate.scheduling.model.types import Count, FailedCalls, Ms, TaskError, TaskId

MAX_UNFINISHED_CHILDREN = 1_000
MAX_DEPTH = 32
"""The maximum number of workflows in a chain of parents and children."""
MAX_REPORTED_SIGNALS = 1_000
MAX_CANCELLED_RESTARTS = 100
"""How often a cancelled workflow may restart while it reads the signals that were sent before the cancellation."""
TEXT_MAX = 200
FINGERPRINT_MAX = 4_096
REJECTION_MAX = 1_000
REPLY_MAX_BYTES = 2 * 1024 * 1024
CLOCK_RESET_MS = 10_000
"""If the cluster's time is set back by this much, a workflow's clock and its pending timers move back with it."""
SIGNAL_NAME_PATTERN = r"[A-Za-z0-9_][A-Za-z0-9_.:-]{0,127}"
SIGNAL_NAME_DESCRIPTION = "1 to 128 letters, digits or `_.:-`"

Text = Annotated[str, msgspec.Meta(max_length=TEXT_MAX)]
SignalNames = Annotated[tuple[Text, ...], msgspec.Meta(max_length=MAX_REPORTED_SIGNALS)]
CallKind = Literal["task", "detached", "step", "timer", "signal", "find", "send"]
ObservedKind = Literal[
    "argument", "defaults", "result", "signal", "types", "random", "uuid", "difference", "message", "encoding",
    "uncompensated",
]  # fmt: skip
UpdateState = Literal["pending", "replied", "rejected", "unread", "unanswered"]
Hold = Literal["", "diverged", "value_lost", "journal_full", "needs_intervention", "deadlocked", "changed_call"]
CHANGED_CALL: Final = "changed_call"
"""The hold of a retried workflow that changes or omits a kept call. Its task has the `reason` "diverged"."""
STEP_START_SLACK_MS = 1_000
"""A step that starts this soon after a write needs no further one, because the attempt's timeout has a margin."""


class _Event(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    pass


class Started(_Event, frozen=True, tag="started"):
    """The first attempt was claimed. `seed` determines the IDs of the calls and the random values."""

    seed: bytes
    limits: tuple[Count, Count] = (20_000, 16 * 1024 * 1024)
    """The journal's limits in entries and bytes at the start, to which `Context.journal_used` refers."""
    runtime: Count = 1
    """The version of the rules by which the whole journal is written and replayed.

    It is the cluster's feature level at the start, so every release to which the cluster can be rolled back knows it.
    """


class Called(_Event, frozen=True, tag="called"):
    """The workflow submitted a child task, called an inline step, started a timer or stopped to wait for a signal.

    The kinds `find` and `send` look up another workflow and signal one. They end in the write that records them.
    """

    call: TaskId
    """A hash of the name, the arguments and the occurrence among such calls. A child has this task ID."""
    kind: CallKind
    name: Text
    arguments: Text = ""
    """The beginning of the JSON arguments, for display."""
    line: Text = ""
    """The place in the workflow's code, as `file:line`."""
    due_ms: Ms = 0
    """The Unix time at which a timer fires."""
    undoes: Text = ""
    """For a compensation, the ID of the call that it undoes."""
    round: Count = 0
    """The number of times that this call was made before an operator retried it."""
    fingerprint: Annotated[str, msgspec.Meta(max_length=FINGERPRINT_MAX)] = ""
    """What a replay compares with its arguments, as JSON. See `scheduling.workflows.arguments`."""
    has_typed_result: bool = False
    """Whether the handler had a return annotation without which the JSON form of its result loses its type."""
    compensation: Text = ""
    """For a call in a saga, the name of the compensation that its handler had. Only the check of a deploy reads it."""

    @property
    def can_take_effect(self) -> bool:
        """Whether the call can change something outside the workflow, other than by undoing an earlier call."""
        return self.kind not in ("timer", "signal", "find") and not self.undoes


class Ended(_Event, frozen=True, tag="ended"):
    """A child task or a try of an inline step ended. With neither a result nor an error, it was cancelled."""

    call: TaskId
    result: bytes | None = None
    error: TaskError | None = None
    retry_ms: Ms | None = None
    """If set, the step runs again this long after the entry."""
    peer: Text = ""
    namespace: Text = ""
    """The child's namespace, if it differs from the workflow's."""
    failed_calls: FailedCalls = ()
    """For a failed child, the calls that made it fail, and then the child itself."""
    rejection: Literal["", "invalid", "limit"] = ""
    """Why the child was not created, or "" if it was."""
    has_completed_calls: bool = False
    """Whether a child workflow without a result has received a signal, or has made a call that was not undone."""


class CallCancelled(_Event, frozen=True, tag="call_cancelled"):
    """The workflow cancelled a child task, whose `Ended` entry follows, or stopped a timer before it fired."""

    call: TaskId
    if_unstarted: bool = False
    """Whether a child that has started an attempt runs to its end instead. See `Call.must_finish`."""


class Patched(_Event, frozen=True, tag="patched"):
    name: Text


class Tick(_Event, frozen=True, tag="tick"):
    """An entry that only advances the workflow's clock, so that a timer fires."""


class Signalled(_Event, frozen=True, tag="signalled"):
    name: Text
    value: bytes
    update: Count = 0
    """The number of the update whose caller waits for a reply, or 0 for a plain signal."""
    start: bytes = b""
    """For a signal with start, the encoded `NewTask` of its request, with the handler's `types_digest` at that time.

    It starts the next run, if one is needed.
    """
    backlog_number: Count = 0
    """If not 0, the signal arrived before this journal began, and the number gives its order among such signals.

    The workflow can read it from its start, although the entry may be appended only when it is needed.
    """
    child: Text = ""
    """The receiver's child that has sent the signal, itself or through a descendant."""


class SignalsWithdrawn(_Event, frozen=True, tag="signals_withdrawn"):
    """The workflow ended without reading the signals at `positions`, and a retry must not read them either.

    They were passed to `next_run`. Without one, they are updates whose callers were told that they had no effect.
    """

    positions: tuple[Count, ...]
    next_run: str = ""


class Replied(_Event, frozen=True, tag="replied"):
    """The workflow answered the update at `position` in the journal."""

    position: Count
    result: bytes | None = None
    """The reply. It is stored with the update and not in the journal, because no replay needs it."""
    rejection: Annotated[str, msgspec.Meta(max_length=REJECTION_MAX)] | None = None
    update_key: Text = ""
    """The key under which the reply is stored. The state machine fills it in."""


class SignalSkipped(_Event, frozen=True, tag="signal_skipped"):
    """The value of the signal at `position` in the journal did not convert to the signal's type."""

    position: Count
    problem: Text


class Observed(_Event, frozen=True, tag="observed"):
    """The workflow saw a value that a replay could not otherwise be sure to see again.

    | `kind` | `name` | `value` |
    |---|---|---|
    | `argument` | The parameter | The converted form, or None if that is the original data |
    | `signal` | The signal's position in the journal | The same |
    | `result` | The ID of the call | The result with the defaults of new fields |
    | `types` | One of these kinds and its name | The types in the value that only its annotation gives |
    | `defaults` | Empty | The defaults of the workflow's omitted parameters, by name |
    | `random`, `uuid` | `Replay.moment` | How far the generators that the code has just used had advanced |
    | `difference` | The ID of the call | The fingerprint of other arguments, which an operator has accepted |
    | `message` | The position of a call's `Ended` entry | The wording of its coded error, which a release may change |
    | `encoding` | A number, a handler and a parameter | An argument of a call, as the application has encoded it |
    | `uncompensated` | The ID of a call that a failed saga has passed without a compensation | None |
    """

    kind: ObservedKind
    name: Text
    value: bytes | None = None
    is_verifiable: bool = True
    """False if the type cannot convert the value back to JSON, as with a secret."""
    namespace: Text = ""
    """For a result and its types, `Ended.namespace`."""


class CancelRequested(_Event, frozen=True, tag="cancel_requested"):
    reason: Text = ""
    restarts: Count = 0
    """How often the workflow has restarted since the request."""


class TimedOut(_Event, frozen=True, tag="timed_out"):
    """A try of a step has exceeded its timeout. Its `Ended` entry follows when it has stopped.

    Without `call`, the cluster has appended this entry, because an attempt has written nothing for too long.
    """

    stack: str = ""
    """Where the step or the attempt was."""
    call: TaskId | None = None


class Released(_Event, frozen=True, tag="released"):
    """An operator made the held workflow ready."""

    skip: bool = False
    """Whether to omit the compensation that has failed or, after `CHANGED_CALL`, to forget the kept call."""
    accept: Text = ""
    """The name of a step or task whose recorded calls now match calls with other arguments."""
    hold: Hold = ""
    """Why the workflow was held."""


class Raised(_Event, frozen=True, tag="raised"):
    """The function ended with an exception or a cancellation. See `scheduling.workflows.rewind`."""

    repeated: tuple[TaskId, ...] = ()
    """The calls that a retry makes again with the same IDs."""
    discarded: tuple[TaskId, ...] = ()
    """The calls that a retry forgets. If the code requests them again, they get new IDs."""
    unordered: tuple[TaskId, ...] = ()
    """The other calls after the retry point. The code may now request them later, or not at all."""
    replies: tuple[Count, ...] = ()
    """The positions of the updates that were answered after that point. These replies stand, whatever the code does."""
    watched: tuple[TaskId, ...] = ()
    """The kept and repeated calls that new results or values may affect. See `scheduling.workflows.kept_calls`."""
    reopened: tuple[TaskId, ...] = ()
    """The calls of the failed sagas that were not undone. If a saga fails again, it decides anew how to undo them."""
    reseeded_sagas: tuple[Text, ...] = ()
    """The keys of the sagas that have new random values in a retry."""
    point: RetryPoint = RetryPoint()
    error_type: Text = ""
    """The type of the error, or "" after a cancellation. An attempt that fails with another was interrupted."""
    failed_calls: FailedCalls = ()
    """The calls that led to the error, including those that child workflows have made."""


class Retried(_Event, frozen=True, tag="retried"):
    """The ended workflow was retried. This removes its cancellation, and rewinds it as its `Raised` entry says."""


Record = Called | Ended | CallCancelled | Patched | Tick | SignalSkipped | Observed | Replied | Raised | TimedOut
"""What a workflow appends to its own journal."""
JournalEvent = Record | Started | Signalled | SignalsWithdrawn | CancelRequested | Released | Retried


class JournalEntry(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    at_ms: Ms
    """The cluster's scheduling time at the commit."""
    event: JournalEvent


class JournalPage(msgspec.Struct, frozen=True, array_like=True, tag="journal"):
    """Consecutive entries of a journal, and the state of the whole journal."""

    entries: tuple[JournalEntry, ...]
    length: Count
    room: Count
    """How many more calls the journal accepts, or 0 if it has reached its limit in entries or bytes."""
    seen: Count = 0
    """How many entries the workflow has processed in any attempt. Code that runs up to this point is a replay."""
    start: Count = 0
    """The position of the first of `entries`."""
    size_bytes: Count = 0
    is_draining: bool = False
    """Whether the peer is draining or stopping, so that the workflow should start nothing more on it."""
    awaited: SignalNames = ()
    """The signals for which the cluster believes the body to be waiting."""
    problem: str = ""
    """Why the peer cannot decode the requested entries, in which case the page has none."""
    backlog: tuple[Text, ...] = ()
    """The names of the signals that arrived before the journal began, and are not in it yet."""
    signals_read: Count = 0
    """How many of the journal's signals the cluster counts as read."""


class WorkflowStatus(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """What an attempt reports with each write, because the state machine cannot derive it from the journal."""

    seen: Count
    """How many entries the attempt has processed."""
    signals_read: dict[Text, Count] = {}
    """By name, how many of the journal's signals the workflow has read or skipped."""
    progress: tuple[float, float | None, Text] | None = None
    """The arguments of the body's latest call of `Context.progress`."""
    is_suspect: bool = False
    """Whether one of the attempt's first steps is still running. It may have crashed the earlier attempts."""
    published: dict[Text, Publication] = {}
    """The values that the body has set since they were last reported, by name."""
    awaited: SignalNames = ()
    """The signals for which the body is waiting, sorted by name."""
    undeclared_signals: SignalNames = ()
    """The latest signals that the body has used although its peer has not published their types."""


class FinalWrite(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """What a workflow that has returned still has to record. It is committed with the result, which saves an entry."""

    status: WorkflowStatus
    records: tuple[Observed | SignalSkipped | Replied | CallCancelled, ...]


class Suspend(_Event, frozen=True, tag="suspend"):
    """The outcome of an attempt that waits. The workflow is ready again once its journal is longer than `seen`."""

    status: WorkflowStatus
    wake_at_ms: Ms | None
    """The Unix time at which the workflow becomes ready without an event. A time in the past means at once."""
    reason: Annotated[str, msgspec.Meta(max_length=1_000)]
    """What the workflow waits for, or why it is held."""
    hold: Hold = ""
    is_cached: bool = False
    """Whether the peer keeps the function in memory, so that the next attempt can continue it there."""
    awaited_children: Annotated[bytes, msgspec.Meta(max_length=MAX_UNFINISHED_CHILDREN // 8)] = b""
    """If only the end of a child can continue the function, which of the unfinished ones. See `encode_subset`."""


class Restart(_Event, frozen=True, tag="restart"):
    """The outcome of an attempt that called `quorate.restart`. `args` is JSON."""

    status: WorkflowStatus
    args: bytes


class AcceptCancel(_Event, frozen=True, tag="accept_cancel"):
    """The outcome of an attempt that has finished its cleanup after a `CancelRequested` entry."""


WorkflowOutcome = Suspend | Restart | AcceptCancel


def find_failure(entries: Sequence[JournalEntry]) -> JournalEntry | None:
    """Return the `Raised` entry with which a journal ends, unless new code or a retry has continued after it."""
    for entry in reversed(entries):
        if isinstance(entry.event, Raised | Called | Retried):
            return entry if isinstance(entry.event, Raised) else None
    return None


def name_receivers(records: tuple[Record, ...], originals: Mapping[TaskId, TaskId]) -> tuple[Record, ...]:
    """Correct the result of each signal with start that has reached an existing run instead of starting its own."""
    if not originals:
        return records
    return tuple(
        msgspec.structs.replace(record, result=msgspec.json.encode(originals[record.call]))
        if isinstance(record, Ended) and record.call in originals
        else record
        for record in records
    )


def encode_subset(subset: Container[TaskId], children: Iterable[TaskId]) -> bytes:
    """Encode some of a workflow's children as a little-endian bitmap, with one bit for each child in ID order."""
    bits = sum([1 << position for position, child in enumerate(sorted(children)) if child in subset])
    return bits.to_bytes((bits.bit_length() + 7) // 8, "little")


def decode_subset(bitmap: bytes, children: Iterable[TaskId]) -> list[TaskId]:
    """Reverse `encode_subset`."""
    bits = int.from_bytes(bitmap, "little")
    return [child for position, child in enumerate(sorted(children)) if bits >> position & 1]
