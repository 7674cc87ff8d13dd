"""Schemas and endpoints for task statistics, health problems, and recent failures of tasks and peers.

Each peer computes statistics and problems from its own replica, so they are available without a quorum.
"""

from collections.abc import Sequence
from datetime import datetime
from typing import Annotated, Final, Literal

import msgspec

from quorate.api.endpoint import read, read_local
from quorate.api.parameters import NamespaceFilterQuery
from quorate.api.tasks import FailedCallInfo
from quorate.api.types import integer_range

MAX_FAILURE_GROUPS: Final = 1_000

Window = Literal["5m", "1h", "24h"]
Severity = Literal["critical", "warning"]


class PercentilesInfo(msgspec.Struct):
    """Percentiles of a duration in seconds. They are estimated from a histogram, to within about 25% or 1 ms.

    Attributes:
        p50: Median.
        p95: 95th percentile.
        p99: 99th percentile.
    """

    p50: float
    p95: float
    p99: float


class DepthInfo(msgspec.Struct):
    """The number of unfinished tasks.

    Attributes:
        ready: Tasks that are waiting for a peer to start them.
        running: Tasks that are running.
        deferred: Tasks that are scheduled, blocked or held.
    """

    ready: int
    running: int
    deferred: int


class IntervalInfo(msgspec.Struct):
    """The task activity during an interval.

    Attributes:
        start: When the interval began.
        duration: Seconds of the interval for which the peer has data. It has none while it lacks a quorum.
        submitted: Tasks that were accepted.
        succeeded: Tasks that succeeded.
        failed: Tasks that failed permanently, except skipped tasks and the calls for which a workflow was waiting.
        retried: Attempts that failed and were scheduled for an automatic retry.
        wait_time: Time from ready to running, of the attempts that started. Null if there were none.
        run_time: Run time of the attempts that ended. Null if there were none.
        depth: The highest counts after any log entry. Null if the peer has no data for the interval.
    """

    start: datetime
    duration: float
    submitted: int
    succeeded: int
    failed: int
    retried: int
    wait_time: PercentilesInfo | None
    run_time: PercentilesInfo | None
    depth: DepthInfo | None


class StatisticsInfo(msgspec.Struct):
    """The recent task activity of the cluster or a namespace.

    Attributes:
        step: Length of an interval, in seconds.
        depth: The current number of unfinished tasks.
        total: The activity in all intervals together.
        intervals: The intervals of the window, oldest first. The last one is still in progress. A peer that has
            restarted omits the intervals that precede its latest snapshot.
    """

    step: float
    depth: DepthInfo
    total: IntervalInfo
    intervals: list[IntervalInfo]


class FailureGroupInfo(msgspec.Struct):
    """The open failures that have the same namespace, handler, error type and cause.

    Attributes:
        namespace: Namespace of the tasks.
        handler: The task or workflow that was submitted.
        error: The type of its error.
        count: Number of tasks.
        latest_task: ID of the task that failed last.
        latest_message: The beginning of its error message.
        latest_at: When it failed.
        name: The value of the filter `failure_group` that selects exactly these tasks.
        cause: The call that made the workflows fail. Null if the error came from the handler's own code.
    """

    namespace: str
    handler: str
    error: str
    count: int
    latest_task: str
    latest_message: str
    latest_at: datetime
    name: str = ""
    cause: FailedCallInfo | None = None


class FailureSummaryInfo(msgspec.Struct):
    """The open failures: the failed tasks that are still retained and have been neither retried nor purged.

    A workflow counts once, and the calls for which it waited do not count. A task that was skipped because a
    dependency did not succeed counts with the error `DependencyFailed`.

    Attributes:
        total: Number of tasks, including those of groups that are not listed.
        truncated: Whether only the latest 100,000 failures were counted, so that the counts are lower bounds.
        groups: The largest groups, in descending order of size.
        total_groups: Number of groups, including those that are not listed.
    """

    total: int
    truncated: bool
    groups: list[FailureGroupInfo]
    total_groups: int = 0


class RunbookStepInfo(msgspec.Struct):
    """A step toward fixing a health problem.

    Attributes:
        text: What to do.
        command: A shell command for the step, or empty. Words in capitals are placeholders.
    """

    text: str
    command: str = ""


class HealthProblemInfo(msgspec.Struct):
    """A condition that needs an operator's attention.

    Attributes:
        kind: Type of the problem, such as `no_quorum` or `needs_intervention`.
        severity: `critical` if this peer cannot serve requests normally, and otherwise `warning`.
        title: Short description of the type.
        detail: What is affected. The wording may change.
        steps: How to investigate and fix the problem.
        runbook: Command that shows the full runbook, such as `quorate docs operations/recovery`.
    """

    kind: str
    severity: Severity
    title: str
    detail: str
    steps: list[RunbookStepInfo]
    runbook: str


class HealthInfo(msgspec.Struct):
    """The health problems that the responding peer sees. Disks, workers, certificates and the outbox are its own.

    Attributes:
        problems: At most one problem of each kind, critical ones first.
    """

    problems: list[HealthProblemInfo]


class StatisticsQuery(NamespaceFilterQuery, kw_only=True):
    """Selects the statistics to report.

    Attributes:
        window: The period to report, which is divided into 60 intervals.
    """

    window: Window = "5m"


class FailureSummaryQuery(NamespaceFilterQuery, kw_only=True):
    """Selects the failures to report.

    Attributes:
        limit: Maximum number of groups to list.
    """

    limit: Annotated[int, integer_range(1, MAX_FAILURE_GROUPS)] = 10


class FailureAssessmentInfo(msgspec.Struct):
    """The impact of a peer failure.

    Attributes:
        kind: `silent` if the peer crashed, hung or was partitioned, or `restarted` if it restarted before its failure
            was detected.
        correlated: Whether another peer failed at about the same time.
        running: Number of running task attempts that the failure interrupted.
        quarantined: Number of those tasks that are held because they may have crashed the peer.
        dependents: Number of tasks that depend on the interrupted tasks.
        unavailable_handlers: Handlers of the interrupted tasks that no other peer provides.
    """

    kind: str
    correlated: bool
    running: int
    quarantined: int
    dependents: int
    unavailable_handlers: Sequence[str]


class PeerRecoveryPlanInfo(msgspec.Struct):
    """How the cluster plans to recover the attempts of a failed peer.

    Attributes:
        action: `none` if nothing was lost, `elsewhere` to rerun on other peers, or `await` to wait for a peer that has
            the handlers.
        expected_s: Estimated seconds until all affected tasks run again, if known.
    """

    action: str
    expected_s: float | None


class PeerRecoveryInfo(msgspec.Struct):
    """The progress of recovery from a peer failure.

    Attributes:
        recovered_s: Seconds from the failure until all affected tasks restarted or finished. Null until then.
        returned_s: Seconds from the failure until the peer returned. Null until then.
        remaining: Number of tasks that have not restarted yet.
    """

    recovered_s: float | None
    returned_s: float | None
    remaining: int


class PeerFailureInfo(msgspec.Struct):
    """A peer failure with its impact, recovery plan and result.

    Attributes:
        id: Failure number.
        peer: Peer ID.
        incarnation: The peer's restart counter at the time of the failure.
        at: When the failure was detected.
        assessment: Impact of the failure.
        plan: The planned recovery.
        result: Result of the recovery.
    """

    id: int
    peer: str
    incarnation: int
    at: datetime
    assessment: FailureAssessmentInfo
    plan: PeerRecoveryPlanInfo
    result: PeerRecoveryInfo


class PeerFailureListInfo(msgspec.Struct):
    """Recent peer failures, newest first."""

    failures: Sequence[PeerFailureInfo]


STATISTICS: Final = read_local(
    "/v1/statistics",
    "statistics",
    "Get recent throughput, failures, latency and queue depth",
    StatisticsInfo,
    StatisticsQuery,
)
FAILURES: Final = read_local(
    "/v1/statistics/failures",
    "failure_summary",
    "Count the open failures by handler, error type and cause",
    FailureSummaryInfo,
    FailureSummaryQuery,
)
HEALTH: Final = read_local(
    "/v1/health", "health", "List current health problems with their runbooks", HealthInfo, NamespaceFilterQuery
)
PEER_FAILURES: Final = read(
    "/v1/failures", "failures", "List peer failures and their recovery, newest first", PeerFailureListInfo
)
