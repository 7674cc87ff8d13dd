"""`/v1/failures`: lists peer failures with their impact and recovery."""

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec
from aiohttp import web

from quorate.consensus.fsm.records.peer_failures import PeerFailure
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import CONSISTENCY, TIMEOUT, Route
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.get import prepare_read
from quorate.node.http.tasks.task_info import encode, format_hlc


class FailureAssessmentInfo(msgspec.Struct):
    kind: str
    together: bool
    running: int
    quarantined: int
    waiting_behind: int
    unserved: Sequence[str]


class PeerRecoveryPlanInfo(msgspec.Struct):
    action: str
    expected_s: float | None


class PeerRecoveryInfo(msgspec.Struct):
    recovered_s: float | None
    returned_s: float | None
    left: int


class PeerFailureInfo(msgspec.Struct):
    id: int
    peer: str
    incarnation: int
    at: str
    assessment: FailureAssessmentInfo
    plan: PeerRecoveryPlanInfo
    result: PeerRecoveryInfo


class PeerFailureListInfo(msgspec.Struct):
    failures: Sequence[PeerFailureInfo]


async def list_failures(service: HttpService, request: HttpRequest) -> web.StreamResponse:
    index, headers = await prepare_read(service, request, request.query("consistency").get("consistency"))
    records: Mapping[int, PeerFailure] = service.peer.machine.failures
    info = [render_failure(records[number]) for number in sorted(records, reverse=True)]
    return service.responses.json(encode(PeerFailureListInfo(info)), index=index, headers=headers)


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


FAILURE_ROUTES: Final[tuple[Route, ...]] = (
    Route(
        "GET",
        "/v1/failures",
        "failures",
        "Failures of peers: assessment, plan and result of each, newest first",
        list_failures,
        (),
        PeerFailureListInfo,
        query=CONSISTENCY,
        headers=TIMEOUT,
    ),
)
