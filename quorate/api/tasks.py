"""Schemas and endpoints for submitting, reading, awaiting, cancelling and retrying tasks, and for their checkpoints."""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from quorate.api.endpoint import (
    BINARY,
    IDEMPOTENT,
    KEY_HEADERS,
    NDJSON,
    WAIT_HEADERS,
    Endpoint,
    Resource,
    ResponseVariant,
    RetrySafety,
    post,
    read,
)
from quorate.api.parameters import FilteredPageQuery, NamespaceQuery, Query, ReadQuery, SignalName, TaskReference
from quorate.api.shards import MergedListInfo
from quorate.api.types import (
    MAX_QUOTA,
    MAX_TIMEOUT_S,
    CancelReason,
    ErrorName,
    FailureGroupName,
    HandlerName,
    Identifier,
    Key,
    Labels,
    Priority,
    ProblemInfo,
    Ref,
    ScheduleName,
    SearchText,
    Timestamp,
    Traceparent,
    UlidString,
    WaitSeconds,
    integer_range,
    matching,
    seconds_range,
)
from quorate.scheduling.model.options import DeadlineAction, OnConflict, OnPartition
from quorate.scheduling.model.retries import RetryFrom
from quorate.scheduling.model.task import TERMINAL_STATES, Count, Retry, State, TaskId
from quorate.scheduling.model.types import PATTERN_END
from quorate.scheduling.placement.constraints import ATTRIBUTE_DESCRIPTION
from quorate.scheduling.placement.resources import AMOUNT_DESCRIPTION, MAX_RESOURCES, NAME_PATTERN

LINKS_HEADER: Final = "Quorate-Blobs"
"""With the value `link`, a response refers to the blobs of a result instead of including their content."""
PREFERRED_PEER_HEADER: Final = "Quorate-Preferred-Peer"
"""Response header in which a follower names the leader, if further submissions should go there."""
SHORT_STREAM_BYTES: Final = 512 * 1024
"""An NDJSON submission up to this size counts as an ordinary request, not against the limit on streams."""
MAX_DELAY_S: Final = 3_650 * 24 * 3600
MAX_THROTTLE_STARTS: Final = 1_000
MAX_THROTTLE_PERIOD_S: Final = 7 * 24 * 3600
MAX_FILTER_LABELS: Final = 16

Arguments = Annotated[dict[str, Any] | list[Any], Meta(description="an object or an array")]
AttemptSeconds = Annotated[
    float, Meta(ge=0, le=MAX_TIMEOUT_S, description=f"seconds per attempt, at most {MAX_TIMEOUT_S}; 0 for none")
]
SecondsFromNow = Annotated[float, Meta(le=MAX_DELAY_S, description=f"seconds, at most {MAX_DELAY_S:,}")]
"""The time until a moment. It is negative if the moment has passed."""
TimeOrSeconds = Annotated[
    Annotated[float, Meta(le=MAX_DELAY_S)] | Timestamp,
    Meta(description=f"seconds, at most {MAX_DELAY_S:,}, or an RFC 3339 time with a time zone"),
]
StrategyName = Annotated[
    str,
    matching(
        "[a-z0-9][a-z0-9._-]{0,62}", "spread, round-robin, load, capability, geographic, cost, or the name of a plugin"
    ),
]
_ResourceName = Annotated[str, Meta(pattern=f"^{NAME_PATTERN.pattern}{PATTERN_END}")]
Requires = Annotated[
    dict[_ResourceName, float | str],
    Meta(
        max_length=MAX_RESOURCES,
        description='resource requests, e.g. {"cpu": 1.5, "memory": "2GiB", "gpu": 1}: '
        f"at most {MAX_RESOURCES} names, each with {AMOUNT_DESCRIPTION}",
    ),
]
Where = Annotated[
    dict[str, Any],
    Meta(
        max_length=64,
        description=f"constraints on {ATTRIBUTE_DESCRIPTION}, e.g. "
        '{"region": "eu-west", "capability": ["disk"], "label:zone": {"not in": ["c"]}}',
    ),
]


class FailureHandlerRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A handler that runs after the task's final failure. The task still ends as `failed`.

    Attributes:
        handler: Name of the registered handler.
        args: Keyword arguments (object) or positional arguments (array).
    """

    handler: HandlerName
    args: Arguments = {}


class CompensationRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, kw_only=True):
    """The handler that undoes a task that ran on the minority side of a network partition.

    Attributes:
        handler: Name of the registered handler.
        args: Arguments of the handler. Defaults to the task's arguments. `$result` may refer to the run that is undone
            and yields null if that run has no result.
        retries: Number of retries before an operator has to intervene.
        timeout: Timeout of each attempt, in seconds.
    """

    handler: HandlerName
    args: dict[str, Any] | list[Any] | None = None
    retries: Annotated[int, integer_range(0, 1000)] = 20
    timeout: AttemptSeconds | None = None


class PartitionRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, kw_only=True):
    """How a task behaves in a network partition. Omitted fields default to the handler's, then to the queue's.

    Attributes:
        on_partition: What happens to a running attempt when its peer loses quorum.
        island: Whether the task may run without a quorum if it is submitted to a peer that is cut off from the
            majority.
        on_conflict: Which result to keep if both sides of the partition handled the task.
        merge: Handler that combines the two results when `on_conflict` is `merge`.
        compensate: Handler that undoes a run on the minority side that conflicts with the majority's.
    """

    on_partition: OnPartition | None = None
    island: Literal["wait", "run"] | None = None
    on_conflict: OnConflict | None = None
    merge: HandlerName | None = None
    compensate: CompensationRequest | None = None


class ThrottleRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Concurrency and rate limits shared by all tasks in a namespace that use the same key.

    Attributes:
        key: Name of the throttle. Defaults to the name of the handler.
        running: Maximum number of concurrent attempts. A workflow counts from its start to its end, also while it
            waits.
        starts: Maximum number of attempts that start in any period of `per` seconds.
        per: Length of the period, in seconds.
    """

    key: Key | None = None
    running: Annotated[int, Meta(ge=1, le=MAX_QUOTA, description="an integer, at least 1")] | None = None
    starts: Annotated[int, integer_range(1, MAX_THROTTLE_STARTS)] | None = None
    per: Annotated[float, seconds_range(0.001, MAX_THROTTLE_PERIOD_S)] | None = None


class StartSignalRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A signal or update that is sent together with a submission.

    Attributes:
        name: Name of the signal or update.
        value: Any JSON value. It has the same size limit as the arguments of a task.
    """

    name: SignalName
    value: Any = None


class TaskRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, kw_only=True):
    """A task to submit.

    The labels, resources and constraints that the handler declares are added to those of the request. Other declared
    options apply if the request omits them, and a declared throttle cannot be changed.

    Attributes:
        handler: Name of the registered handler.
        args: Keyword arguments (object) or positional arguments (array). To pass both, put the array in the object's
            `$args` member. `{"$result": "<ref or id>", "path": "a.b"}` is replaced by the result of a task listed
            in `after`. In data, write the key `$result` as `$$result`.
            An object such as `{"$quorate": "uuid", "value": "..."}` gives a value a type that JSON does not have.
        key: Idempotency key. Repeating the request returns the first task. Reusing the key with a different body fails
            with 422.
        unique_key: While an unfinished task has the same namespace, handler and unique key, the submission returns that
            task instead of creating one, even if the arguments differ.
        signal: A signal for the workflow that has `unique_key`, which is started if necessary. If the workflow ends
            without reading the signal, a new run receives it. It cannot be combined with `debounce` or `after`.
        update: Like `signal`, but with a reply. It needs a `key`, by which `GET /v1/tasks/{id}/reply` finds the reply.
        debounce: Seconds to wait for another debounced submission with the same `unique_key`, which replaces the
            arguments and options and restarts the wait. Once the task has started, a submission creates a new task that
            runs after it. It cannot be combined with `delay`, `not_before`, `held` or `after`.
        debounce_max: Seconds from the first submission after which a debounced task is no longer postponed.
        namespace: Namespace name.
        queue: Queue name. Defaults to the handler's queue, then to that of the calling workflow, then to `default`.
        priority: Higher priorities run first. Defaults to the handler's priority, then to that of the calling workflow,
            then to 0.
        deadline: Time by which the task should finish, or the seconds from the commit of the submission until then.
        not_before: Earliest start time.
        delay: Seconds from the commit of the submission to the earliest start time, on the cluster's clock. It cannot
            be combined with `not_before`. A negative delay means now.
        expires: Seconds from the submission, or a time, after which the task is cancelled if it has not started.
        timeout: Seconds per attempt, or 0 for no limit. Defaults to the handler's timeout, then to the cluster's.
        at_deadline: Action at the deadline: do nothing, cancel the task, or escalate it to the highest priority.
        total_timeout: Seconds allowed from submission to completion, including all attempts and delays.
        held: Whether to hold the task until it is made ready.
        after: Tasks that must finish before this one starts.
        ref: Name by which other tasks in the same request can depend on this one.
        retry: Retry policy. Defaults to that of the handler, then the namespace, then the cluster.
        on_failure: Handler to run after the final failure.
        labels: User-defined labels for filtering.
        on_dependency_failure: Whether the task fails or still runs when a dependency fails or is cancelled.
        partition: How the task behaves in a network partition (provisional).
        requires: Resources that each attempt reserves on its peer. Peers are never overcommitted.
        where: Placement constraints. The task runs only on peers that satisfy all of them.
        prefer: Placement preferences. Peers that satisfy more of them rank higher.
        strategy: Placement strategy. Defaults to the cluster's.
        throttle: Concurrency and rate limits shared with other tasks.
        config: Name of a task config that supplies defaults (provisional).
        allow_unknown_handler: Whether to accept a handler that no peer has registered yet.
        traceparent: W3C trace context of this task. It overrides the `traceparent` header, and may differ when a
            request is repeated with the same idempotency key.
    """

    handler: HandlerName
    args: Arguments = {}
    key: Key | None = None
    unique_key: Key | None = None
    signal: StartSignalRequest | None = None
    update: StartSignalRequest | None = None
    debounce: SecondsFromNow | None = None
    debounce_max: SecondsFromNow | None = None
    namespace: Identifier = "default"
    queue: Identifier | UnsetType = UNSET
    priority: Priority | UnsetType = UNSET
    deadline: TimeOrSeconds | None = None
    not_before: Timestamp | None = None
    delay: SecondsFromNow = 0.0
    expires: TimeOrSeconds | None = None
    timeout: AttemptSeconds | None = None
    at_deadline: DeadlineAction = "nothing"
    total_timeout: Annotated[float, Meta(ge=0, le=MAX_TIMEOUT_S, description="seconds; 0 for the handler's limit")] = (
        0.0
    )
    held: bool = False
    after: Annotated[tuple[Ref, ...], Meta(max_length=10000, description="task IDs, or refs from this request")] = ()
    ref: Ref | None = None
    retry: Retry | None = None
    on_failure: FailureHandlerRequest | None = None
    labels: Labels = {}
    on_dependency_failure: Literal["fail", "run"] = "fail"
    partition: PartitionRequest | None = None
    requires: Requires = {}
    where: Where = {}
    prefer: Where = {}
    strategy: StrategyName | None = None
    throttle: ThrottleRequest | None = None
    config: Identifier | None = None
    allow_unknown_handler: bool = False
    traceparent: Traceparent | None = None


class TaskBatchRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Several tasks to submit atomically.

    Attributes:
        tasks: The tasks to submit.
    """

    tasks: list[TaskRequest]


class WaitRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The tasks to wait for on one connection.

    Attributes:
        ids: Task IDs, without duplicates.
        wait: Maximum time to wait, in seconds.
    """

    ids: list[UlidString]
    wait: WaitSeconds = 30.0


class ReadyRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Options for allowing a held task to run.

    Attributes:
        not_before: Earliest start time.
        skip: Whether a workflow omits the compensation that has failed, instead of running it again. If a retry has
            changed or omitted a kept call, the workflow forgets that call, and a changed one runs with a new ID.
        accept: The name of a step or task. A diverged workflow then continues although it now passes other arguments to
            the calls of that name which it has recorded. A name that it has not called is rejected.
    """

    not_before: Timestamp | None = None
    skip: bool = False
    accept: HandlerName | None = None


class TaskRetryRequest(
    msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, rename={"from_": "from"}
):
    """How to retry a failed task.

    Attributes:
        from_: Where a workflow continues: `failure` even if that is not certainly safe, or `start` to repeat all
            its calls. The JSON field is named `from`.
    """

    from_: RetryFrom | None = None


class TaskCancelRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Options for cancelling a task.

    Attributes:
        reason: Free-text reason, recorded for operators.
        if_unstarted: Whether to respond with 409, and leave the task alone, if one of its attempts has started.
        force: Whether a workflow ends at once, without its cleanup. Otherwise, it is only asked to cancel.
    """

    reason: CancelReason = ""
    if_unstarted: bool = False
    force: bool = False


class CheckpointRestoreRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Selects the checkpoint from which the next attempt resumes.

    Attributes:
        checkpoint: Checkpoint number.
    """

    checkpoint: Annotated[int, Meta(ge=1, le=1 << 48, description="a checkpoint number of this task")]


class GroupedErrorInfo(msgspec.Struct):
    """An exception inside an exception group.

    Attributes:
        type: Name of the exception class.
        message: The start of the exception message.
        code: Application-specific error code, if any.
        classes: The exception's class and its bases, each as `module:qualified_name`, most specific first.
        attributes: As in `ErrorInfo`, but at most 2 KiB.
        omitted: As in `ErrorInfo`.
        importable: As in `ErrorInfo`.
        namesakes: As in `ErrorInfo`.
        unset: As in `ErrorInfo`.
    """

    type: str = ""
    message: str = ""
    code: str = ""
    classes: tuple[str, ...] = ()
    attributes: dict[str, Any] = {}
    omitted: tuple[str, ...] = ()
    importable: tuple[str, ...] = ()
    namesakes: tuple[str, ...] = ()
    unset: tuple[str, ...] = ()


class FailedCallInfo(msgspec.Struct):
    """A task or step whose failure has made a workflow fail.

    Attributes:
        handler: Name of the task's handler, or of the step.
        error: Type of its error.
    """

    handler: str
    error: str


class ErrorInfo(msgspec.Struct):
    """The exception that failed an attempt.

    Attributes:
        type: Name of the exception class.
        message: Exception message.
        code: Application-specific error code, if any.
        traceback: Formatted traceback.
        classes: The exception's class and its bases, each as `module:qualified_name`, most specific first. It is empty
            if the cluster detected the error, as it does a timeout.
        members: Up to 16 of the exceptions inside an exception group, at any depth.
        attributes: Up to 16 KiB of the exception's attributes, in the JSON form of arguments that have no annotation.
        omitted: The names of the attributes that were too large or had no such form.
        importable: The `classes` that were attributes of their modules. A caller finds them even if they have moved.
        namesakes: Unrelated classes that had the name of an importable one.
        unset: The attributes that the exception's class declared, and that are in neither `attributes` nor `omitted`.
    """

    type: str = ""
    message: str = ""
    code: str = ""
    traceback: str = ""
    classes: tuple[str, ...] = ()
    members: tuple[GroupedErrorInfo, ...] = ()
    attributes: dict[str, Any] = {}
    omitted: tuple[str, ...] = ()
    importable: tuple[str, ...] = ()
    namesakes: tuple[str, ...] = ()
    unset: tuple[str, ...] = ()


class RetryInfo(msgspec.Struct, omit_defaults=True):
    """A `Retry` in a response, where a newer peer may add fields and presets.

    Attributes:
        max: Maximum number of retries.
        schedule: Seconds to wait before each retry. The last delay repeats.
        on: Errors to retry. If empty, all errors are retried.
        preset: Name of the built-in retry schedule that was selected, if any.
    """

    max: int
    schedule: tuple[float, ...]
    on: tuple[str, ...]
    preset: str = ""


class HandlerCallInfo(msgspec.Struct):
    """A handler and its arguments.

    Attributes:
        args: Arguments of the handler.
    """

    handler: str
    args: Any


class PartitionInfo(msgspec.Struct):
    """How a task behaves in a network partition, with its defaults applied.

    Attributes:
        on_partition: What happens to a running attempt when its peer loses quorum.
        island: Whether the task may run without a quorum if it is submitted to a peer that is cut off from the
            majority.
        on_conflict: Which result to keep if both sides of the partition handled the task.
        merge: Handler that combines the two results when `on_conflict` is `merge`.
        compensate: Handler that undoes a run on the minority side that conflicts with the majority's.
    """

    on_partition: str
    island: str
    on_conflict: str
    merge: str | None = None
    compensate: HandlerCallInfo | None = None


class ThrottleInfo(ThrottleRequest, frozen=True, forbid_unknown_fields=False, omit_defaults=True):
    """The limits that a task shares with all tasks that have the same throttle key."""


class RecoveryPlanInfo(msgspec.Struct):
    """The recovery decision made after a failed attempt.

    Attributes:
        failure: Failure type, such as `handler_error` or `peer_lost`.
        action: The chosen action, such as `retry` or `fail`.
        strategy: Recovery strategy that made the decision.
        attempt: Number of the attempt that failed.
        impact: Number of unfinished tasks that depend on this one.
        delay: Seconds until the next attempt.
        recovery: Estimated seconds until the task succeeds, or 0 if success is not expected.
        outcome: `succeeded`, `failed again` or `ended`. Null while the plan is in progress.
    """

    failure: str
    action: str
    strategy: str
    attempt: int
    impact: int
    delay: float
    recovery: float
    outcome: str | None


class WorkflowProgressInfo(msgspec.Struct):
    """The progress that the body of a workflow reported last.

    Attributes:
        done: Amount of work that is complete.
        total: Total amount of work, or null if the workflow did not give one.
        message: The workflow's description of the current step.
    """

    done: float
    total: float | None = None
    message: str = ""


class PublishedValueInfo(msgspec.Struct):
    """A value that a workflow has published.

    Attributes:
        value: The latest value.
        version: Increases whenever the value changes. The values of a workflow share one sequence of versions.
    """

    value: Any
    version: int


class WorkflowInfo(msgspec.Struct):
    """The details that only a workflow has.

    Attributes:
        waiting_for: What the suspended workflow waits for, or why it is held. Null in all other states.
        journal_length: Number of entries in the journal.
        unread_signals: Number of signals that the workflow has not read.
        progress: The latest progress that the workflow reported, if any.
        cancel_requested: Whether the workflow has been asked to cancel, and has not finished its cleanup.
        rollouts: The rollouts that give the workflow their new variant, including the feature flags that are on.
        published: The values that the workflow has published, by name.
        awaited_signals: The names of the signals for which the body is waiting, even while it also runs a step.
        next_run: ID of the workflow that received the unread signals with start when this one ended.
        dropped_signals: How many of the unread signals were sent with start and have gone to no other run. If this run
            has failed, a retry recovers them. If it was cancelled with force, they were discarded.
        is_waiting: Whether the workflow is `scheduled` or `blocked` because it waits for a timer, a signal or a child.
        retry_effect: What a retry of the failed workflow would do, such as "continue at `ship`".
        retry_needs: The value of `from` that this retry needs, or null if it is safe without a choice.
        retry_effect_from_start: If `retry_needs` is `failure`, what the other choice would do.
        has_changed_call: Whether the workflow is held as `diverged` because its retry has changed or omitted a call.
    """

    waiting_for: str | None = None
    journal_length: int = 0
    unread_signals: int = 0
    progress: WorkflowProgressInfo | None = None
    cancel_requested: bool = False
    rollouts: tuple[str, ...] = ()
    published: dict[str, PublishedValueInfo] = {}
    awaited_signals: tuple[str, ...] = ()
    next_run: str | None = None
    dropped_signals: int = 0
    is_waiting: bool = False
    retry_effect: str | None = None
    retry_needs: RetryFrom | None = None
    retry_effect_from_start: str | None = None
    has_changed_call: bool = False


class TaskInfo(msgspec.Struct):
    """The current state of a task.

    The server omits the fields after `principal` when they do not apply to the task.

    Attributes:
        state: Lifecycle state.
        reason: Why the task is in this state, such as `quota`, `retrying` or a cancellation reason.
        handler: Name of the registered handler.
        args: Arguments of the handler. The response to a submission omits them.
        priority: Higher priorities run first.
        key: Idempotency key.
        after: IDs of the tasks that this task depends on.
        on_dependency_failure: Whether the task fails or still runs when a dependency fails or is cancelled.
        not_before: Earliest start time.
        deadline: Time by which the task should finish.
        timeout: Timeout of each attempt, in seconds. 0 means no timeout.
        retry: Retry policy.
        labels: User-defined labels for filtering.
        attempt: Number of the latest attempt, or 0 before the first.
        fence: Fencing token of the latest attempt.
        peer: Peer that ran the latest attempt.
        result: Return value of the handler.
        error: The most recent error.
        submitted_at: When the cluster accepted the submission.
        started_at: When the latest attempt started.
        ended_at: When the task finished. Null while it is unfinished.
        principal: Principal that submitted the task.
        phase: `main`, or `failure` once the task has moved on to its failure handler.
        on_failure: Handler to run after the final failure.
        failure_result: Return value of the failure handler.
        failure_error: Error raised by the failure handler.
        recovery: Recovery decisions for the latest failures, oldest first.
        requires: Resources that each attempt reserves on its peer. Peers are never overcommitted.
        where: Placement constraints. The task runs only on peers that satisfy all of them.
        prefer: Placement preferences. Peers that satisfy more of them rank higher.
        strategy: Placement strategy.
        at_deadline: Action at the deadline: do nothing, cancel the task, or escalate it to the highest priority.
        total_timeout: Seconds allowed from submission to completion, including all attempts and delays.
        expires: Time at which the task is cancelled if it has not started. Omitted once it has started.
        schedule: Schedule that created the task, as `namespace/name`.
        occurrence: Scheduled time of the task. Null if it was triggered manually.
        throttle: Concurrency and rate limits shared with other tasks.
        partition: How the task behaves in a network partition (provisional). Omitted if every option is the default.
        config: The task config that was applied, as `name@version`.
        version: Handler version that a rollout selected for the latest attempt.
        unique_key: Key that prevents duplicates of the task while it is unfinished.
        debounce: Seconds for which each submission with the unique key postpones the task.
        debounce_max: Seconds from the first submission after which the task is no longer postponed.
        trace_id: ID of the trace in which the task was submitted, as 32 hexadecimal digits.
        parent: ID of the task that created this task. Null if there is none, or if the caller may not read it.
        root: ID of the ancestor that has no parent itself. Null if there is none, or if the caller may not read it.
        workflow: The wait, journal and progress of a workflow. Null for other tasks.
        undoes: If a saga runs the task as a compensation, the ID of the call that it undoes.
        has_recorded_arguments: Whether a workflow has produced the arguments, by a call or a restart. The task is then
            held instead of failed if its handler no longer accepts them.
        cause: The call that made a workflow fail. If that was a child workflow, this is the call that made it fail.
        warnings: Possible mistakes in the request that this object answers, such as a signal with an unknown name.
        failed_workflow: For a failed call, the ID of the outermost workflow that has failed with it. Retry that
            workflow instead of the call.
        has_failed_for_caller: Whether the task is a call whose error its workflow has received. Such a call cannot be
            retried alone.
    """

    id: str
    state: State
    reason: str | None = None
    handler: str = ""
    args: Any = None
    namespace: str = "default"
    queue: str = "default"
    priority: int = 0
    key: str | None = None
    after: tuple[str, ...] = ()
    on_dependency_failure: str = "fail"
    not_before: datetime | None = None
    deadline: datetime | None = None
    timeout: float = 0.0
    retry: RetryInfo | None = None
    labels: Mapping[str, str] = {}
    attempt: int = 0
    fence: int = 0
    peer: str | None = None
    result: Any = None
    error: ErrorInfo | None = None
    submitted_at: datetime | None = None
    started_at: datetime | None = None
    ended_at: datetime | None = None
    principal: str = ""
    phase: str = "main"
    on_failure: HandlerCallInfo | None = None
    failure_result: Any = None
    failure_error: ErrorInfo | None = None
    recovery: Sequence[RecoveryPlanInfo] = ()
    requires: Mapping[str, int | float] = {}
    where: Mapping[str, Any] = {}
    prefer: Mapping[str, Any] = {}
    strategy: str | None = None
    at_deadline: str = "nothing"
    total_timeout: float = 0.0
    expires: datetime | None = None
    schedule: str | None = None
    occurrence: datetime | None = None
    throttle: ThrottleInfo | None = None
    partition: PartitionInfo | None = None
    config: str = ""
    version: str = ""
    unique_key: str | None = None
    debounce: float | None = None
    debounce_max: float | None = None
    trace_id: str | None = None
    parent: str | None = None
    root: str | None = None
    workflow: WorkflowInfo | None = None
    has_recorded_arguments: bool = False
    undoes: str | None = None
    cause: FailedCallInfo | None = None
    warnings: tuple[str, ...] = ()
    failed_workflow: str | None = None
    has_failed_for_caller: bool = False

    @property
    def has_ended(self) -> bool:
        """Whether the task has succeeded, failed or been cancelled."""
        return self.state in TERMINAL_STATES


class TaskBatchInfo(msgspec.Struct):
    """The tasks of an atomic submission, in request order.

    Attributes:
        tasks: The accepted tasks.
    """

    tasks: list[TaskInfo]


class TaskCountsInfo(msgspec.Struct):
    """The number of tasks that match the filters of a listing, apart from `state` and `reason`.

    Attributes:
        tasks: The number of tasks in each state, without zeros. `retrying` counts the scheduled tasks that wait for a
            retry, and `skipped` counts the failed tasks that never ran because a dependency did not succeed.
            `waiting` counts the scheduled and blocked workflows that are waiting.
        truncated: The counts that are lower bounds, because the peer examines only a limited number of tasks.
    """

    tasks: dict[str, int] = {}
    truncated: list[str] = []


class TaskListInfo(MergedListInfo):
    """A page of tasks, newest first.

    Attributes:
        cursor: Cursor of the next page. Null on the last page.
        counts: The counts that the parameter `counts` requests. They are omitted unless all shards have contributed.
        total: The number of matching tasks, if the parameter `total` requests it. Request it with the first page.
    """

    tasks: list[TaskInfo]
    cursor: str | None = None
    counts: TaskCountsInfo | None = None
    total: int | None = None


class AcceptedLineInfo(msgspec.Struct):
    """The response to an accepted line of an NDJSON submission.

    Attributes:
        line: Line number, starting at 1.
        status: HTTP status code for this line.
        id: Task ID.
        state: State of the task.
        replayed: Whether the idempotency key or the unique key matched an existing task.
    """

    line: int
    status: int
    id: TaskId
    state: State | None
    replayed: bool


class RejectedLineInfo(msgspec.Struct, omit_defaults=True, rename={"kind": "type"}):
    """The response to a rejected line of an NDJSON submission: its number and the fields of `ProblemInfo`.

    Attributes:
        line: Line number in the request.
        status: HTTP status code.
        kind: URN of the problem type. The JSON field is named `type`.
        title: Short summary of the problem type.
        detail: Explanation of this error.
        outcome: `refused` if the request had no effect, or `unknown` if it may have been applied.
        field: The offending body field (such as `tasks[3].args`), header or query parameter.
    """

    line: int
    status: int
    kind: str
    title: str
    detail: str
    outcome: str
    field: str = ""


class MissingTaskInfo(msgspec.Struct):
    """The line that `POST /v1/tasks/wait` returns for an unknown task ID.

    Attributes:
        status: HTTP status code of the error.
        problem: The error.
    """

    id: str
    status: int
    problem: ProblemInfo


class TimelineEventInfo(msgspec.Struct, omit_defaults=True):
    """One event in the timeline of a task.

    Attributes:
        kind: Event type. Custom events have the type `event`.
        at: When the event occurred.
        attempt: Attempt number.
        peer: ID of the peer involved in the event, if any.
        detail: Additional information, or the name of a custom event.
        data: Payload of a custom event.
        description: Human-readable description of the event type.
    """

    kind: str
    at: datetime
    attempt: int
    peer: str | None
    detail: str
    data: Any = None
    description: str = ""


class TimelineInfo(msgspec.Struct):
    """The timeline of a task.

    Attributes:
        id: Task ID.
        events: Retained events, oldest first.
        dropped: Number of older events that were discarded.
    """

    id: str
    events: list[TimelineEventInfo]
    dropped: int


class CheckpointInfo(msgspec.Struct):
    """A checkpoint that an attempt saved.

    Attributes:
        checkpoint: Checkpoint number.
        at: When the checkpoint was saved.
        attempt: Number of the attempt that saved it.
        fence: Fencing token of that attempt.
        size_bytes: Size of the saved state.
        valid: Whether the checksum matches and no validator has rejected the checkpoint.
        rejected: The validator's reason for rejecting it.
        selected: Whether an operator selected it for future attempts.
        state: The saved data.
    """

    checkpoint: Count
    at: datetime
    attempt: int
    fence: int
    size_bytes: int
    valid: bool
    rejected: str | None
    selected: bool
    state: Any


class CheckpointListInfo(msgspec.Struct):
    """The checkpoints of a task, newest first.

    Attributes:
        id: Task ID.
        checkpoints: The retained checkpoints.
        resumes_from: Checkpoint from which the next attempt resumes. Null if it starts from scratch.
    """

    id: str
    checkpoints: list[CheckpointInfo]
    resumes_from: int | None


class BlobInfo(msgspec.Struct):
    """A reference to a blob. It can replace an argument, a signal's value or any part of them.

    Attributes:
        kind: `blob` if the content is a `bytes` value, or `document` if it is JSON.
        id: Blob ID, which is valid in one namespace.
        size: Size of the content in bytes.
        url: Path from which the content can be downloaded.
    """

    kind: Literal["blob", "document"] = msgspec.field(name="$quorate")
    id: str
    size: int
    url: str


class UploadQuery(NamespaceQuery, kw_only=True):
    """The options of an upload.

    Attributes:
        accept: With `local`, only this peer stores the blob, for a submission to its outbox.
    """

    accept: Literal["cluster", "local"] = "cluster"


class SubmitQuery(Query, kw_only=True):
    """The options of a submission.

    Attributes:
        accept: With `local`, a peer without quorum stores the tasks in its outbox and responds with 202. The tasks
            cannot have `debounce`.
    """

    accept: Literal["cluster", "local"] = "cluster"


class TaskQuery(ReadQuery, kw_only=True):
    """The options of a request for one task.

    Attributes:
        wait: Seconds to wait for completion.
    """

    wait: WaitSeconds | None = None


StateFilter = Literal["held", "scheduled", "blocked", "waiting", "ready", "running", "succeeded", "failed", "cancelled"]


class TaskListQuery(FilteredPageQuery, kw_only=True):
    """Selects a page of tasks. All given filters must match.

    Attributes:
        queue: Queue name.
        state: Task state, or `waiting` for the workflows that wait for a timer, a signal or a child.
        handler: Handler name.
        label: Required labels, as comma-separated name=value pairs.
        schedule: Schedule, as namespace/name.
        parent: Match only the children of this task.
        root: Match only tasks that have this task as their root.
        reason: Match only tasks that are in their current state for this reason, such as `quota`.
        error: Match only tasks whose latest error has this type.
        search: Case-sensitive text in the handler name, key, latest error or first 16 KiB of the arguments.
        submitted_before: Match only tasks submitted before this time.
        submitted_after: Match only tasks submitted after this time.
        ended_before: Match only tasks that finished before this time.
        ended_after: Match only tasks that finished after this time.
        workflows: Match only workflows. Those that another workflow of their namespace has called are omitted,
            unless `handler`, `awaiting`, `parent` or `root` is given.
        awaiting: Match only workflows that are now waiting for a signal or an update of this name.
        open_failures: Match only the failed tasks that `GET /v1/statistics/failures` counts.
        failure_group: Match only the open failures in the group of this name.
        retried: Match only tasks that have had a manual retry.
        counts: Also count the matching tasks by state, examining only a limited number of them.
        total: Also count exactly how many tasks match all filters, on all pages together.
    """

    queue: Identifier | None = None
    state: StateFilter | None = None
    handler: HandlerName | None = None
    label: str | None = None
    schedule: ScheduleName | None = None
    parent: TaskReference | None = None
    root: TaskReference | None = None
    reason: str | None = None
    error: ErrorName | None = None
    search: SearchText | None = None
    submitted_before: Timestamp | None = None
    submitted_after: Timestamp | None = None
    ended_before: Timestamp | None = None
    ended_after: Timestamp | None = None
    workflows: bool = False
    awaiting: SignalName | None = None
    open_failures: bool = False
    failure_group: FailureGroupName | None = None
    retried: bool = False
    counts: bool = False
    total: bool = False


TASK: Final = Resource("/v1/tasks/{id}", namespaced=True)

SUBMIT: Final = Endpoint(
    "POST",
    "/v1/tasks",
    "submit",
    "Submit a task, an atomic batch or an NDJSON stream of tasks",
    TaskInfo,
    permission="submit",
    requests=(TaskRequest, TaskBatchRequest),
    variants=(
        ResponseVariant(
            200,
            NDJSON,
            "One result for each NDJSON line and, with `Prefer: wait`, each task as it finishes",
            (AcceptedLineInfo, RejectedLineInfo, TaskInfo),
        ),
    ),
    response_headers=("Location", "Idempotent-Replayed", PREFERRED_PEER_HEADER),
    accepts_stream=True,
    status=201,
    other_responses=(TaskBatchInfo,),
    query=SubmitQuery,
    headers=("Idempotency-Key", "traceparent", LINKS_HEADER, *WAIT_HEADERS),
    namespaced=True,
)
LIST: Final = read("/v1/tasks", "list", "List tasks, newest first", TaskListInfo, TaskListQuery)
WAIT: Final = post(
    "/v1/tasks/wait",
    "wait",
    "Wait for several tasks and stream each one as it finishes",
    "read",
    WaitRequest,
    TaskInfo,
    retry=RetrySafety.READ_ONLY,
    content_type=NDJSON,
    other_responses=(MissingTaskInfo,),
    namespaced=True,
)
GET: Final = TASK.get(
    "get", "Get a task, optionally waiting for it to finish", TaskInfo, TaskQuery, headers=(LINKS_HEADER, *WAIT_HEADERS)
)
EXISTS: Final = Endpoint(
    "HEAD",
    "/v1/tasks/{id}",
    "exists",
    "Check whether a task exists",
    bytes,
    permission="read",
    query=ReadQuery,
    namespaced=True,
)
TIMELINE: Final = read(
    "/v1/tasks/{id}/events",
    "timeline",
    "Get the timeline of a task",
    TimelineInfo,
    variants=(ResponseVariant(200, NDJSON, "One event per line, if `Accept` requests NDJSON", (TimelineEventInfo,)),),
    namespaced=True,
)
READY: Final = TASK.action("ready", "Allow a held task to run", "operate", ReadyRequest, TaskInfo, headers=KEY_HEADERS)
CANCEL: Final = TASK.action(
    "cancel",
    "Cancel a task, or ask a started workflow to cancel",
    "operate",
    TaskCancelRequest,
    TaskInfo,
    headers=KEY_HEADERS,
)
RETRY: Final = TASK.action(
    "retry",
    "Retry a failed task, and return the task that now runs",
    "operate",
    TaskRetryRequest,
    TaskInfo,
    headers=KEY_HEADERS,
)
CHECKPOINTS: Final = TASK.view("checkpoints", "List the checkpoints of a task", CheckpointListInfo)
RESTORE: Final = TASK.action(
    "restore",
    "Select the checkpoint from which the next attempt resumes",
    "operate",
    CheckpointRestoreRequest,
    CheckpointListInfo,
    retry=IDEMPOTENT,
)
UPLOAD_BLOB: Final = post(
    "/v1/blobs",
    "blob_upload",
    "Upload a large argument. It is deleted unless a task or signal refers to it within ten minutes",
    "submit",
    None,
    BlobInfo,
    retry=IDEMPOTENT,
    body_required=True,
    accepts_any_json=True,
    accepts_binary=True,
    status=201,
    query=UploadQuery,
)
DOWNLOAD_BLOB: Final = read(
    "/v1/blobs/{id}",
    "blob_download",
    "Download a large argument or result",
    bytes,
    Query,
    content_type=BINARY,
    response_headers=("Content-Disposition",),
    namespaced=True,
)
