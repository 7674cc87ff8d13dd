"""`/v1/failures`: lists peer failures with their impact and recovery."""

from collections.abc import Mapping

from quorate.api import peer_failures as api
from quorate.api.peer_failures import (
    FailureAssessmentInfo,
    PeerFailureInfo,
    PeerFailureListInfo,
    PeerRecoveryInfo,
    PeerRecoveryPlanInfo,
)
from quorate.consensus.fsm.records.peer_failures import PeerFailure
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import format_hlc
from quorate.node.http.service import HttpService


@route(api.LIST)
async def list_failures(service: HttpService, _request: HttpRequest) -> PeerFailureListInfo:
    records: Mapping[int, PeerFailure] = service.peer.machine.failures
    info = [render_failure(records[number]) for number in sorted(records, reverse=True)]
    return PeerFailureListInfo(info)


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
