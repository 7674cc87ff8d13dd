"""Schemas and endpoints that explain a task: why it is in its state, where it can run, and its logs and progress."""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import Meta

from quorate.api.parameters import ReadQuery
from quorate.api.pauses import PauseInfo
from quorate.api.tasks import TASK, RecoveryPlanInfo
from quorate.scheduling.model.task import State

MAX_TAIL: Final = 1_000
MAX_NUMBER: Final = 1 << 48
"""The highest attempt or line number in a request."""

LogStatus = Literal["available", "empty", "expired", "unreachable", "unavailable"]


class DependencyInfo(msgspec.Struct):
    """An unfinished dependency of a task.

    Attributes:
        id: Task ID.
        state: State of the task.
        reason: Why the task is in this state.
        attempt: Number of the latest attempt, or 0 before the first.
        expected_s: Estimated remaining run time in seconds. Null if it is unknown or the task is not running.
        is_workflow: Whether the task is a workflow.
        is_waiting: Whether it is a workflow that waits for a timer, a signal or a child.
    """

    id: str
    state: str
    reason: str | None = None
    handler: str = ""
    attempt: int = 0
    expected_s: float | None = None
    is_workflow: bool = False
    is_waiting: bool = False


class RunningAttemptInfo(msgspec.Struct):
    """The running attempt of a task.

    Attributes:
        peer: ID of the peer that runs the attempt.
        attempt: Attempt number.
        since: Start time.
        elapsed_s: Seconds since the start.
        expected_s: Typical run time of the handler in seconds, if known.
        timeout_left_s: Seconds until the attempt times out. Null without a timeout.
        checkpoint: Number of the latest checkpoint.
        phase: `main`, or `failure` if the attempt runs the failure handler.
    """

    peer: str
    attempt: int
    since: datetime
    elapsed_s: float
    expected_s: float | None
    timeout_left_s: float | None
    checkpoint: int | None
    phase: str


class RetryProgressInfo(msgspec.Struct):
    """The failures and retries of a task so far.

    Attributes:
        failures: Number of failed attempts.
        number: Number of the retry that is pending or running.
        max: Maximum number of retries.
        error: Type of the latest error.
        message: Message of the latest error.
        snoozes: Number of times that the handler postponed the task.
    """

    failures: int
    number: int
    max: int
    error: str
    message: str
    snoozes: int


class QueuePositionInfo(msgspec.Struct):
    """The position of a ready task in its queue.

    Higher priorities run first. Within a priority, the task that has waited longest runs first.

    Attributes:
        ahead: Number of tasks ahead of this one.
        priority: Priority, from -100 to 100.
        inherited_priority: Priority inherited from dependent tasks.
        priority_offset_s: Seconds of waiting time credited to the task for its deadline, dependents and failures.
        waiting_s: Seconds since the task became ready.
        deadline: Time by which the task should finish.
    """

    ahead: int
    namespace: str
    queue: str
    priority: int
    inherited_priority: int | None
    priority_offset_s: float
    waiting_s: float
    deadline: datetime | None


class PeerEligibilityInfo(msgspec.Struct):
    """Whether one peer can run a task.

    Attributes:
        peer: Peer ID.
        blocked_by: Reason why the peer cannot run the task now. Null if it can.
        missing: Requirements that the peer does not meet.
    """

    peer: str
    blocked_by: str | None
    missing: Sequence[str] = ()


class BlockerInfo(msgspec.Struct, omit_defaults=True):
    """The reason why no peer can start a task at the moment. Only the fields relevant to `reason` are present.

    Attributes:
        reason: `paused`, `quota`, `throttled`, `circuit_open`, `attempt_stopping`, `unique_key`, `overlap`,
            `no_suitable_peer` or `no_free_peer`.
        pauses: Pauses that apply to the task.
        running: Number of running attempts in the namespace.
        allowed: Concurrency limit of the quota or throttle.
        key: Throttle key or circuit breaker name.
        holders: IDs of the tasks and workflows that hold a throttle at its concurrency limit. A long list is truncated.
        starts: Number of starts that the throttle allows per period.
        per_s: Length of that period, in seconds.
        since: When the circuit breaker opened.
        until: When the circuit breaker becomes half-open.
        reserved_on: Peer that is reserving capacity for the task.
    """

    reason: str
    pauses: Sequence[PauseInfo] = ()
    running: int | None = None
    allowed: int | None = None
    key: str = ""
    holders: Sequence[str] = ()
    starts: int | None = None
    per_s: float | None = None
    since: datetime | None = None
    until: datetime | None = None
    reserved_on: str = ""


class ExplanationInfo(msgspec.Struct):
    """Why a task is in its current state, as text and as structured fields.

    Attributes:
        id: Task ID.
        state: State of the task.
        reason: Why the task is in this state.
        explanation: Human-readable explanation. The wording may change between versions.
        waits_for: The first 20 unfinished dependencies, or children of a suspended workflow.
        until: When a scheduled task becomes ready.
        expected_start: Estimated start time, if one can be computed.
        position: Queue position of a ready task.
        peers: Eligibility of each peer.
        blocked_by: Condition that blocks the task on every peer.
        run: The running attempt.
        retry: Failures and retries so far.
        plan: What the cluster decided to do about the latest failure, such as retrying.
        held_descendants: Up to 20 tasks that a workflow waits for, at any depth, and that are held or have diverged.
    """

    id: str
    state: State
    reason: str | None
    explanation: str
    waits_for: Sequence[DependencyInfo] = ()
    until: datetime | None = None
    expected_start: datetime | None = None
    position: QueuePositionInfo | None = None
    peers: Sequence[PeerEligibilityInfo] = ()
    blocked_by: BlockerInfo | None = None
    run: RunningAttemptInfo | None = None
    retry: RetryProgressInfo | None = None
    plan: RecoveryPlanInfo | None = None
    held_descendants: Sequence[DependencyInfo] = ()


class RecommendedPeerInfo(msgspec.Struct):
    """A peer that satisfies the requirements of a task.

    Attributes:
        peer: Peer ID.
        score: Overall score from 0 to 1.
        score_components: Capability, performance and availability scores, each from 0 to 1.
        free_slots: Number of idle worker slots.
        blocked_by: Reason why the peer cannot run the task now. Null if it can.
        missing: Resources that are not available now.
    """

    peer: str
    region: str
    score: float
    score_components: dict[str, float]
    free_slots: int
    blocked_by: str | None
    missing: tuple[str, ...]


class UnsuitablePeerInfo(msgspec.Struct):
    """A peer that cannot run a task, with the requirements that it does not meet.

    Attributes:
        peer: Peer ID.
        missing: The requirements that the peer does not meet.
    """

    peer: str
    missing: tuple[str, ...]


class PlacementInfo(msgspec.Struct):
    """The ranking of peers for a task.

    Attributes:
        id: Task ID.
        state: State of the task.
        reason: Why the task is in this state.
        strategy: Distribution strategy that ranked the peers.
        recommended: Suitable peers, best first.
        unsuitable: All other peers.
        requires: Resources that each attempt reserves.
        where: Placement constraints.
        prefer: Placement preferences.
        tasks_ahead: Number of tasks ahead in the queue.
        expected_start: Estimated start time, if known.
        expected_run_s: Estimated run time in seconds, if known.
    """

    id: str
    state: State
    reason: str | None
    strategy: str
    recommended: list[RecommendedPeerInfo]
    unsuitable: list[UnsuitablePeerInfo]
    requires: Mapping[str, int | float]
    where: Mapping[str, Any]
    prefer: Mapping[str, Any]
    tasks_ahead: int | None
    expected_start: datetime | None
    expected_run_s: float | None


class LogLineInfo(msgspec.Struct):
    """One line that a handler printed or logged.

    Attributes:
        number: Position in the attempt's output, from 1.
        at: When the line was written, by the cluster's clock.
        level: `debug`, `info`, `warning`, `error` or `critical`. Printed lines have the level `info`.
        source: `stdout`, `stderr` or the name of the logger.
        text: The line, without escape sequences and without control characters other than tabs.
        truncated_bytes: Number of bytes that were cut from the end of this line.
        dropped_lines: Number of lines that were dropped immediately before this one.
        dropped_bytes: Size of those lines.
    """

    number: int
    at: datetime
    level: str
    source: str
    text: str
    truncated_bytes: int = 0
    dropped_lines: int = 0
    dropped_bytes: int = 0


class AttemptLogInfo(msgspec.Struct):
    """A part of the log of one attempt, or the reason why there is none.

    Attributes:
        attempt: Attempt number, from 1.
        peer: The peer that ran the attempt, or null if the task's timeline no longer records it.
        running: Whether the attempt is still running.
        status: `available`, `empty` (the attempt has logged nothing), `expired` (the peer has deleted logs of this
            age), `unreachable` (the peer did not respond) or `unavailable` (the log cannot be read for another reason).
        detail: An explanation of any status other than `available`.
        lines: The requested lines, oldest first.
        last_line: Number of the attempt's latest line. If `lines` ends earlier, request the rest with `after_line`.
    """

    attempt: int
    peer: str | None
    running: bool
    status: LogStatus
    detail: str = ""
    lines: list[LogLineInfo] = []
    last_line: int = 0


class TaskLogsInfo(msgspec.Struct):
    """The logs of a task.

    Attributes:
        has_ended: Whether the task had finished before the logs were read.
        attempts: The requested attempt, or all that the task's timeline records, oldest first.
        is_workflow: Whether the task is a workflow, which begins a new attempt after each suspension.
    """

    id: str
    has_ended: bool
    attempts: list[AttemptLogInfo]
    is_workflow: bool = False


class ProgressInfo(msgspec.Struct):
    """The latest progress of a task's running attempt, or of a workflow.

    Attributes:
        id: Task ID.
        status: `reported`, `not_reported` (the handler has reported nothing yet), `not_running` or `unreachable` (the
            peer that runs the attempt did not respond).
        attempt: Number of the running attempt.
        peer: The peer that runs it.
        done: Amount of work that is complete.
        total: Total amount of work, or null if the handler did not give one.
        message: The handler's description of the current step.
        at: When the handler reported these values.
    """

    id: str
    status: Literal["reported", "not_reported", "not_running", "unreachable"]
    attempt: int | None = None
    peer: str | None = None
    done: float | None = None
    total: float | None = None
    message: str = ""
    at: datetime | None = None


class ProgressQuery(ReadQuery, kw_only=True):
    """The options of a request to the peer that ran an attempt.

    Attributes:
        peer_timeout: Seconds to wait for the peer that ran an attempt before reporting it as unreachable.
    """

    peer_timeout: Annotated[float, Meta(ge=0.05, le=10.0)] = 2.0


class LogsQuery(ProgressQuery, kw_only=True):
    """Selects the log lines of a task.

    Attributes:
        attempt: Return only this attempt.
        after_line: Return only lines with a higher number. Requires `attempt`.
        tail: Return at most this many lines from the end of each attempt, instead of its first lines.
    """

    attempt: Annotated[int, Meta(ge=1, le=MAX_NUMBER)] | None = None
    after_line: Annotated[int, Meta(ge=0, le=MAX_NUMBER)] | None = None
    tail: Annotated[int, Meta(ge=0, le=MAX_TAIL)] | None = None


WHY: Final = TASK.view("why", "Explain why a task is in its current state", ExplanationInfo)
PLACEMENT: Final = TASK.view("placement", "Rank the peers for a task and list unmet requirements", PlacementInfo)
LOGS: Final = TASK.view("logs", "Get the lines that the attempts of a task printed or logged", TaskLogsInfo, LogsQuery)
PROGRESS: Final = TASK.view("progress", "Get the latest progress of a running task", ProgressInfo, ProgressQuery)
