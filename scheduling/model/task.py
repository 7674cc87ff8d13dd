"""Task records, attempts and attempt outcomes.

Invariant: a `Task` is identical on every peer, from submission to history. Only the state machine modifies it, in
place. All other code treats it as read-only.

Fields named `*_stamp` are hybrid logical clock timestamps, `*_ms` are durations or Unix times in milliseconds,
`*_elapsed` are milliseconds of cluster monotonic time, and `*_age` add the cluster's downtime to that.
"""

import re
from collections.abc import Container, Iterable
from typing import TYPE_CHECKING, Annotated, Literal, cast

import msgspec
from msgspec import UNSET, Meta
from msgspec.structs import force_setattr

from quorate.conversion.durations import Duration, to_seconds
from quorate.scheduling.messages import Detail
from quorate.scheduling.model.effects import Effect, SavedCheckpoint
from quorate.scheduling.model.footprint import Footprint
from quorate.scheduling.model.journal import FinalWrite, JournalPage, Text, WorkflowOutcome
from quorate.scheduling.model.options import HandlerCall, OnPartition, OwnOptions, TaskOptions, Throttle
from quorate.scheduling.model.published import Moment
from quorate.scheduling.model.runtime import TaskRuntime
from quorate.scheduling.model.types import (
    ERROR_PATTERN,
    MAX_DURATION_S,
    Count,
    ErrorName,
    FencingToken,
    HlcTimestamp,
    Instant,
    Ms,
    Priority,
    State,
    TaskError,
    TaskId,
)

TERMINAL_STATES = frozenset({State.SUCCEEDED, State.FAILED, State.CANCELLED})


RetryOverride = Literal["", "fail", "retry"]
MAX_RETRY_ERRORS = 50
RETRY_PRESETS = {"online": (99, (30, 30, 60, 60, 120, 120, 180, 180, 300)), "on-premises": (9, (120, 120, 240, 900))}
"""The retry limit and the delays of each preset. Stored tasks contain the delays, so they must not change.

`online` suits a monitored service that recovers quickly, and `on-premises` suits one that may need a manual restart.
"""
RetryDelays = Annotated[
    tuple[Annotated[float, Meta(ge=0, le=MAX_DURATION_S)], ...],
    Meta(max_length=100, description=f"at most 100 delays in seconds, each 0 to {MAX_DURATION_S}"),
]
if TYPE_CHECKING:
    RetryErrors = tuple[str, ...]  # `Retry` splits a string when it is constructed or decoded.
else:
    RetryErrors = Annotated[
        Annotated[tuple[ErrorName, ...], Meta(max_length=MAX_RETRY_ERRORS)] | Annotated[str, Meta(max_length=8000)],
        Meta(description="errors as `Class` or `Class:code`, in a list or separated by `;`"),
    ]


class Retry(msgspec.Struct, frozen=True, gc=False, forbid_unknown_fields=True, omit_defaults=True):
    """A retry policy for attempts that fail with a handler error.

    Attributes:
        max: Maximum number of retries after the first attempt. Defaults to the preset's limit or to the length of
            `schedule`.
        schedule: Seconds (in Python, also a `timedelta`) to wait before each retry. The last value repeats. If empty,
            the delay doubles from 1 to 300 seconds, with jitter.
        on: Errors to retry, as `Class` or `Class:code` or, in Python, as exception classes. An error matches if its
            class or a base class has the same name. If empty, all errors are retried.
        preset: A predefined schedule, `online` or `on-premises`, to use instead of `schedule`.
    """

    max: Annotated[int, Meta(ge=0, le=1_000, description="a whole number from 0 to 1,000")] = cast(int, UNSET)
    schedule: RetryDelays = ()
    on: RetryErrors = ()
    preset: Annotated[Literal["", "online", "on-premises"], Meta(description="`online` or `on-premises`")] = ""

    if TYPE_CHECKING:

        def __init__(
            self,
            max: int = ...,  # noqa: A002
            schedule: Iterable[Duration] = (),
            on: str | type[BaseException] | Iterable[str | type[BaseException]] = (),
            preset: str = "",
        ) -> None: ...

    def __post_init__(self) -> None:
        """Complete the policy, so that it is the same in code, in requests, in the cluster file and in the log."""
        given: tuple[object, object, object] = (self.max, self.schedule, self.on)
        limit, schedule, on = given
        if schedule != ():
            if isinstance(schedule, str) or not isinstance(schedule, Iterable):
                raise TypeError(f"retry.schedule: got {schedule!r}, expected a list of delays such as [1, 10, 60]")
            force_setattr(self, "schedule", tuple(map(to_seconds, schedule)))
        if on != ():
            errors = split_errors(on) if isinstance(on, str) else on if isinstance(on, Iterable) else (on,)
            force_setattr(self, "on", tuple(map(_name_error, errors)))
        default_limit = len(self.schedule)
        if self.preset:
            if self.preset not in RETRY_PRESETS:
                raise ValueError(f"retry.preset: got {self.preset!r}, expected one of {', '.join(RETRY_PRESETS)}")
            default_limit, delays = RETRY_PRESETS[self.preset]
            if self.schedule not in ((), delays):
                raise ValueError("retry.schedule: cannot be combined with a preset; set only one of them")
            force_setattr(self, "schedule", tuple(map(float, delays)))
        if limit is UNSET:
            force_setattr(self, "max", default_limit)


def split_errors(text: str) -> tuple[str, ...]:
    """Split and validate a list of errors such as `Exception1;Exception2:ErrorCode2`."""
    names = tuple(name for part in text.split(";") if (name := part.strip()))
    if len(names) > MAX_RETRY_ERRORS:
        raise ValueError(f"retry.on: the policy lists {len(names)} error types, expected at most {MAX_RETRY_ERRORS}")
    if not names or not all(re.fullmatch(ERROR_PATTERN, name) for name in names):
        raise ValueError(f"retry.on: got {text[:100]!r}, expected errors as `Class` or `Class:code`, separated by `;`")
    return names


def _name_error(error: object) -> str:
    if isinstance(error, type) and issubclass(error, BaseException):
        return error.__name__
    if not isinstance(error, str):
        raise TypeError(f"retry.on: got {error!r}, expected an exception class or its name")
    return error


class StartSignal(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """A signal for the workflow that a submission starts, or that already has its unique key."""

    name: Text
    value: bytes
    is_update: bool = False
    """Whether the caller waits for a reply, which it finds by the submission's idempotency key."""

    @property
    def value_field(self) -> str:
        """The place of the value in a task request."""
        return "update.value" if self.is_update else "signal.value"


class NewTask(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    """A validated task submission, as stored in the Raft log.

    `args` is JSON. Any `$result` placeholder in it refers to a dependency by its task ID.
    """

    id: TaskId
    handler: str
    args: bytes
    namespace: str = "default"
    queue: str = "default"
    priority: Priority = 0
    key: str = ""
    digest: bytes = b""
    """A 16-byte hash of the request, used to detect reuse of an idempotency key for a different request."""
    held: bool = False
    not_before_ms: Ms = 0
    deadline_ms: Ms = 0
    timeout_ms: Ms = 300_000
    after: tuple[TaskId, ...] = ()
    run_after_failure: bool = False
    """Whether the task runs even if a dependency fails or is cancelled. Otherwise it fails too."""
    retry: Retry | None = None
    labels: dict[str, str] | None = None
    principal: str = ""
    trace: str = ""
    """The submitter's W3C `traceparent`."""
    options: TaskOptions | None = None
    delay_ms: Ms = 0
    """If not 0, the task starts no earlier than this long after the log entry that accepts it."""
    dependency_scope: tuple[str, ...] | None = None
    """The namespaces in which the tasks in `after` must be, or None for any. The proposing peer checks this."""
    waited_ms: Ms = 0
    """The time that the submission has spent in an outbox, which counts towards its delay, expiry and deadline."""
    deadline_in_ms: Ms = 0
    """If not 0, the task's deadline is this long after its submission."""
    has_recorded_arguments: bool = False
    """See `Task.has_recorded_arguments`. A client's request has no such field."""
    signal: StartSignal | None = None
    inherits_priority: bool = False
    """Whether the task is a workflow's call, and neither the call nor its handler sets a priority."""
    supersedes: TaskId | None = None
    """For a debounced task, the last task with its unique key if that has failed. The proposer looks this up."""
    own_options: OwnOptions = ()
    """See `TaskRuntime.own_options`. The state machine adds those that are fields of `options`."""


class Lineage(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """The task that created a task, and the ancestor that has no parent itself.

    Only the state machine assigns a lineage. A submission has no field for it, so it cannot be forged.
    """

    parent: TaskId
    parent_namespace: str
    root: TaskId
    root_namespace: str

    def visible_in(self, namespaces: Container[str] | None) -> tuple[TaskId | None, TaskId | None]:
        """Return the parent and the root, with None for one that is outside `namespaces`, if those are given."""
        return (
            self.parent if namespaces is None or self.parent_namespace in namespaces else None,
            self.root if namespaces is None or self.root_namespace in namespaces else None,
        )


class Task(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """The replicated record of a task. Field order is the storage format, so only append fields.

    A caller without the `read` permission sees only the fields that `task_fields.redact` names.
    """

    id: TaskId
    seq: Count
    """The task's position in submission order, used to sort and paginate task listings."""
    handler: str
    args: bytes
    namespace: str
    queue: str
    priority: Priority
    key: str
    digest: bytes
    not_before_ms: Ms
    deadline_ms: Ms
    timeout_ms: Ms
    after: tuple[TaskId, ...]
    run_after_failure: bool
    retry: Retry | None
    labels: dict[str, str] | None
    principal: str
    trace: str
    submitted_stamp: HlcTimestamp
    state: State
    reason: str = ""
    attempt: Count = 0
    fence: FencingToken = 0
    peer: str = ""
    incarnation: Count = 0
    failures: Count = 0
    """Handler errors since the submission or the last manual retry. `retry.max` limits this count."""
    peer_failures: Count = 0
    """Number of times that a peer failed while running this task, excluding failures of several peers at once.

    When it reaches `poison_limit`, the task is put on hold as the suspected cause.
    """
    pending_dependencies: Count = 0
    """Number of dependencies that have not finished."""
    due_ms: Instant = 0
    """When a scheduled task becomes ready, or when a running task's attempt times out. 0 means never.

    A timeout is a cluster monotonic time. A start is an age of the cluster if `due_by_age`, and otherwise a Unix time.
    """
    due_by_age: bool = False
    ready_stamp: HlcTimestamp = 0
    started_stamp: HlcTimestamp = 0
    ended_stamp: HlcTimestamp = 0
    result: bytes | None = None
    """The result, encoded as JSON."""
    error: TaskError | None = None
    end_seq: Count = 0
    """The task's position in completion order, or 0 while it is unfinished. The task history is sorted by it."""
    timeline: bytes = b""
    """The last 64 `TimelineEvent`s as concatenated msgpack arrays, oldest first."""
    event_count: Count = 0
    """Total number of timeline events, including those that were dropped."""
    options: TaskOptions | None = None
    runtime: TaskRuntime | None = None
    delegated: bool = False
    """Whether the latest attempt was claimed on behalf of its peer, which then needs a confirmation to start it."""
    ready_elapsed: Instant = 0
    """When the task became ready. Unlike `ready_stamp`, it keeps the order of the queue if the clocks are set."""
    ended_age: Instant = 0
    """The cluster's age, without revoked downtime, at which the task ended and its retention period began."""
    lineage: Lineage | None = None
    has_recorded_arguments: bool = False
    """Whether a workflow converted the arguments by the handler's annotations, for a call or a restart.

    Their validators have then accepted them. If a worker cannot convert them back, its code has changed, so the task is
    held instead of failed.
    """
    types_digest: bytes = b""
    """`Declaration.types_digest` at the submission, for a workflow or the child of one."""
    is_failure: bool = False
    """Whether the ended task has the retention of failures, because it has failed or the retry of another needs it."""
    history_bytes: Count = 0
    """The estimated disk space of the ended task's row in the history."""
    archive: Footprint | None = None
    """The rows that hold the ended task's journal, its checkpoints and the results of its dependencies."""

    @property
    def started_attempts(self) -> int:
        """The number of attempts, without a withdrawn claim. The next attempt reuses the number of that claim."""
        return self.attempt - (self.attempt > 0 and not self.started_stamp)

    @property
    def producer(self) -> tuple[str, str]:
        """The name and version of the handler that returns the task's result."""
        return self.handler, "" if self.runtime is None else self.runtime.variants.version

    @property
    def schedule(self) -> str:
        """The full name of the schedule that created the task, or "" if none did."""
        return "" if self.options is None else self.options.schedule

    @property
    def key_turn(self) -> int:
        """See `TaskRuntime.key_turn`."""
        return 0 if self.runtime is None else self.runtime.key_turn

    @property
    def is_in_failure_handler(self) -> bool:
        """Whether the task has failed, and its attempts now run its failure handler."""
        return self.runtime is not None and self.runtime.failure_handler.is_active

    @property
    def can_expire(self) -> bool:
        return self.runtime is not None and self.runtime.limits.expires_at_ms > 0

    @property
    def is_woken_by_timer(self) -> bool:
        return self.runtime is not None and self.runtime.position.is_woken_by_timer

    @property
    def start_rank(self) -> int:
        return 0 if self.runtime is None else self.runtime.position.start_rank

    @property
    def throttle(self) -> Throttle | None:
        """The throttle of the current or next attempt."""
        if self.options is None:
            return None
        return (None if self.runtime is None else self.runtime.throttle) or self.options.throttle

    @property
    def current_handler(self) -> str:
        """The handler of the current or next attempt. After the task has failed, this is its failure handler."""
        if self.runtime is None or not self.runtime.failure_handler.is_active:
            return self.handler
        call = self._active_failure_handler
        return self.handler if call is None else call.handler

    @property
    def current_args(self) -> bytes:
        call = self._active_failure_handler
        return self.args if call is None else call.args

    @property
    def _active_failure_handler(self) -> HandlerCall | None:
        if self.runtime is None or not self.runtime.failure_handler.is_active or self.options is None:
            return None
        return self.options.on_failure


def lineage_below(parent: Task) -> Lineage:
    """Return the lineage of the tasks that `parent` creates."""
    if parent.lineage is None:
        return Lineage(parent.id, parent.namespace, parent.id, parent.namespace)
    return Lineage(parent.id, parent.namespace, parent.lineage.root, parent.lineage.root_namespace)


def has_failure_handler(task: "Task | NewTask") -> bool:
    return task.options is not None and task.options.on_failure is not None


def total_args_bytes(task: "Task | NewTask") -> int:
    """Return the combined size of the arguments of a task and its failure handler."""
    on_failure = None if task.options is None else task.options.on_failure
    return len(task.args) + (0 if on_failure is None else len(on_failure.args))


def all_arguments(task: "Task | NewTask") -> bytes:
    """Return the arguments of a task, its failure handler and its compensation, joined for a search."""
    if (options := task.options) is None:
        return task.args
    calls = (options.on_failure, None if options.partition is None else options.partition.compensation)
    return b"".join([task.args, *[call.args for call in calls if call is not None]])


def live_bytes_of(task: "Task | NewTask") -> int:
    """Return the size that an unfinished task counts towards the cluster's limit: arguments, labels and constraints."""
    size = total_args_bytes(task)
    if task.labels:
        size += sum([len(name) + len(text) for name, text in task.labels.items()])
    if (options := task.options) is None:
        return size
    if options.partition is not None and options.partition.compensation is not None:
        size += len(options.partition.compensation.args)
    if options.where or options.prefer:
        size += len(msgspec.msgpack.encode(options.where + options.prefer))
    return size


UniqueKey = tuple[str, str, str]
"""A namespace, a handler name and a `unique_key` option."""


def unique_key_of(task: "Task | NewTask") -> UniqueKey | None:
    """Return a task's unique key together with its scope, or None if the task has no unique key."""
    options = task.options
    return (task.namespace, task.handler, options.unique_key) if options is not None and options.unique_key else None


class TimelineEvent(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """An entry in a task's timeline."""

    kind: str
    """A key of `lifecycle.EVENT_DESCRIPTIONS`, such as `submitted` or `retrying`."""
    stamp: HlcTimestamp
    attempt: Count = 0
    peer: str = ""
    detail: Detail = ""


MAX_TIMELINE_EVENTS = 64
"""Number of events that `Task.timeline` retains."""
_timeline_decoder = msgspec.msgpack.Decoder(list[TimelineEvent])


def decode_timeline(timeline: bytes, event_count: int) -> list[TimelineEvent]:
    """Decode a task's timeline, which is stored as consecutive MessagePack values, by adding an array header."""
    return _timeline_decoder.decode(b"\xdc" + min(event_count, MAX_TIMELINE_EVENTS).to_bytes(2) + timeline)


class Attempt(msgspec.Struct, frozen=True):
    """Everything that a worker needs to run one attempt of a task."""

    task: TaskId
    handler: str
    args: bytes
    """The JSON arguments, before their `$result` placeholders are replaced with the results of dependencies."""
    attempt: Count
    fence: FencingToken
    """The fencing token, or 0 if the attempt started in a minority partition."""
    timeout_ms: Ms
    """The time limit of the attempt, or 0 for no limit."""
    deadline_ms: Ms
    results: dict[TaskId, bytes]
    """JSON results of the tasks named in `after`."""
    namespace: str
    queue: str
    principal: str
    labels: dict[str, str]
    trace: str
    seq: Count = 0
    checkpoints: tuple[SavedCheckpoint, ...] = ()
    """Checkpoints from which the attempt can resume, in order of preference."""
    failure: TaskError | None = None
    """The task's error if this attempt runs its failure handler, and otherwise None."""
    checkpoint_interval_ms: Ms = 0
    """Time between checkpoints, or 0 to use the handler's default."""
    schedule: str = ""
    """The schedule that created the task, as `namespace/name`, if any."""
    occurrence_ms: Ms = 0
    """The time for which a schedule created this task, or 0 if the task was submitted or triggered manually."""
    priority: int = 0
    """Orders the attempts that wait for a worker thread on this peer."""
    on_partition: OnPartition = "stop"
    """Whether the attempt stops when its peer loses contact with the majority."""
    version: str = ""
    """The handler version. If empty, the peer uses its oldest version."""
    rollouts: tuple[str, ...] = ()
    """Names of the rollouts that assign this attempt to their new variant, including feature flags that are on."""
    group_size: int = 0
    """If the task is suspected of blocking or ending workers, the most attempts that its worker may hold, or else 0."""
    clock_offset_ms: int | None = None
    """The cluster's Unix time minus the monotonic clock of the peer's host, or None if no peer started the attempt."""
    producers: dict[TaskId, tuple[str, str]] = {}
    """The name and version of the handler that returned each of the `results`, where known and used in `args`."""
    id_key: bytes = b""
    """The cluster's secret for deriving the IDs of the tasks that the handler submits."""
    timeline: bytes = b""
    """The task's encoded timeline up to the start of this attempt. It is empty if the attempt has no fencing token."""
    event_count: Count = 0
    lineage: Lineage | None = None
    needs_replay: bool = False
    """Whether the task has made progress as a workflow, which a plain handler would repeat."""
    has_recorded_arguments: bool = False
    types_digest: bytes = b""
    """The types for which the arguments were written. A worker with other types holds the task if it rejects them."""
    resumed_fence: FencingToken = 0
    """The fencing token of the attempt whose cached workflow this attempt may continue, or 0 if it must replay."""
    key: str = ""
    """The task's idempotency key, if it has one."""
    journal: JournalPage | None = None
    """For a workflow, the first entries that the worker needs. The peer pushes those that are appended later."""
    defaults_index: Count = 0
    """Task defaults that a worker has read during an attempt with the same value are still current."""
    published_moments: dict[str, Moment] | None = None
    """For a workflow, the moment at which it set each of its published values."""
    undoes: str = ""
    """For a compensation, the ID of the call that it undoes."""
    task_priority: int = 0
    """The priority of the task, without a promotion. The calls of a workflow inherit it."""
    has_retry_left: bool = False
    """Whether the retry policy's `max` allows another attempt after this one fails. It only selects a log level."""

    @property
    def owner_id(self) -> str:
        """The ID under which this attempt owns locks."""
        return attempt_owner_id(self.task, self.fence)


def attempt_owner_id(task: TaskId, fence: int) -> str:
    """Return an attempt's lock owner ID. It cannot collide with a client session ID, which never contains a dot."""
    return f"{task}.{fence}"


class Succeeded(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """The attempt returned a JSON result.

    The tasks that it submitted (`staged`) and its other side effects (`effects`, in order) are committed atomically
    with the result. If the tasks are too many for one command, all but the last batch of them commit before it.
    """

    result: bytes
    staged: tuple[NewTask, ...] = ()
    ran_ms: int = 0
    effects: tuple[Effect, ...] = ()
    final_write: FinalWrite | None = None


class Failed(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """The attempt raised an error, timed out (`TimeoutError`) or found no handler (`UnknownHandler`)."""

    error: TaskError
    ran_ms: int = 0
    retry_override: RetryOverride = ""
    """`fail` after `Fail` or a result that cannot be stored, `retry` after `RetryAfter`, and otherwise empty."""
    delay_ms: Ms = 0


class Snoozed(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """The handler raised `Snooze`, which counts as neither a success nor a failure."""

    delay_ms: Ms
    reason: str = ""


class Returned(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """The outcome of an attempt that ended without a result or an error. It does not count as a failure.

    Either the handler never started, or it was stopped because the task was cancelled, the peer lost its session or the
    peer is being drained. `group_size` is set if the attempt may have blocked or ended its shared worker, and becomes
    the `Attempt.group_size` of the next ones. If `has_started` is false, the claim is withdrawn and not counted.
    """

    reason: str
    group_size: int = 0
    has_started: bool = True


NO_ROOM = Returned("the peer's disk has no room for a large value that the task needs")
"""The outcome after which a peer leaves the task to the others for a while."""


class Stopping(msgspec.Struct, frozen=True, tag=True):
    """A handler was asked to stop and is still running. Its outcome follows when it has stopped.

    `stack` shows where it was. `timeout` is the outcome to commit now if the attempt has reached its timeout. It is
    `Returned` if other attempts have used up that time.
    """

    stack: str
    timeout: Failed | Returned | None = None


AttemptOutcome = Succeeded | Failed | Snoozed | Returned | WorkflowOutcome
