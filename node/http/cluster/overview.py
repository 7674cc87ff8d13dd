"""`/v1/statistics`, `/v1/health` and `/v1/failures`. The first two report this peer's view and need no quorum."""

from typing import Final

from quorate.api import overview as api
from quorate.api.overview import (
    FailureAssessmentInfo,
    FailureGroupInfo,
    FailureSummaryInfo,
    FailureSummaryQuery,
    HealthInfo,
    PeerFailureInfo,
    PeerFailureListInfo,
    PeerRecoveryInfo,
    PeerRecoveryPlanInfo,
    StatisticsInfo,
    StatisticsQuery,
)
from quorate.api.parameters import NamespaceFilterQuery
from quorate.consensus.fsm import SeqRange, TaskFilter
from quorate.consensus.fsm.records.core import PeerFailure
from quorate.node.history.failures import FailureGroup, FailureQuery, FailureSummary, group_failures
from quorate.node.http.cluster.problems import find_problems
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import format_hlc
from quorate.node.http.service import HttpService
from quorate.node.http.settings import HistoryList
from quorate.node.http.task_info import render_cause
from quorate.scheduling.model.failures import failure_group_of

MAX_COUNTED_FAILURES: Final = 100_000
MAX_MESSAGE_CHARS: Final = 200


@route(api.STATISTICS)
async def get_statistics(service: HttpService, request: HttpRequest, query: StatisticsQuery) -> StatisticsInfo:
    await request.permit.wait_for_read()
    status = service.peer.status()
    stale_s = 0 if status.checks["quorum"].ok else status.stale_s
    return service.monitor.statistics.report(query.namespace, query.window, stale_s)


@route(api.FAILURES)
async def summarize_failures(
    service: HttpService, request: HttpRequest, query: FailureSummaryQuery
) -> FailureSummaryInfo:
    await request.permit.wait_for_read()
    floor = service.peer.replica.history_floor()
    summary = await service.failures(FailureQuery(query.namespace, floor, MAX_COUNTED_FAILURES, query.limit))
    groups = [_render_group(group) for group in summary.groups]
    return FailureSummaryInfo(summary.total, summary.total >= MAX_COUNTED_FAILURES, groups, summary.total_groups)


@route(api.HEALTH)
async def get_health(service: HttpService, request: HttpRequest, query: NamespaceFilterQuery) -> HealthInfo:
    await request.permit.wait_for_read()
    return HealthInfo(find_problems(service, request.caller, query.namespace))


async def list_and_group_failures(history: HistoryList, query: FailureQuery) -> FailureSummary:
    """Summarize the failures of a history that cannot group them, such as that of a simulated peer."""
    task_filter = TaskFilter(namespace=query.namespace, open_failures=True)
    return group_failures(await history(task_filter, SeqRange(), query.max_tasks, query.floor), query.max_groups)


def _render_group(group: FailureGroup) -> FailureGroupInfo:
    task = group.latest
    error, message = ("", "") if task.error is None else (task.error.type, task.error.text[:MAX_MESSAGE_CHARS])
    return FailureGroupInfo(
        task.namespace,
        task.handler,
        error,
        group.size,
        latest_task=task.id,
        latest_message=message,
        latest_at=format_hlc(task.ended_stamp),
        name=failure_group_of(task),
        cause=render_cause(task),
    )


@route(api.PEER_FAILURES)
async def list_failures(service: HttpService, _request: HttpRequest) -> PeerFailureListInfo:
    records = service.peer.machine.failures
    return PeerFailureListInfo([render_failure(records[number]) for number in sorted(records, reverse=True)])


def render_failure(failure: PeerFailure) -> PeerFailureInfo:
    def after_s(elapsed: int) -> float | None:
        return (elapsed - failure.at_elapsed) / 1_000 if elapsed else None

    return PeerFailureInfo(
        failure.number,
        failure.peer,
        failure.incarnation,
        format_hlc(failure.stamp),
        FailureAssessmentInfo(
            failure.kind, failure.correlated, failure.lost, failure.quarantined, failure.dependents, failure.unserved
        ),
        PeerRecoveryPlanInfo(failure.plan, None if failure.plan == "await" else failure.expected_ms / 1_000),
        PeerRecoveryInfo(after_s(failure.recovered_elapsed), after_s(failure.returned_elapsed), len(failure.open)),
    )
