"""`/v1/failures`: which peers have failed, what that meant, and what became of it."""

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
    """`kind`: `silent` (dead, hanging or cut off: from outside these look the same) or `restarted` (back without what
    it had held). `together`: with another peer, as one calamity. `running`: attempts that were lost with it.
    `quarantined`: of these, held as suspected of killing peers. `waiting_behind`: tasks that wait for them. `unserved`:
    their handlers that no other peer has.
    """

    kind: str
    together: bool
    running: int
    quarantined: int
    waiting_behind: int
    unserved: Sequence[str]


class PeerRecoveryPlanInfo(msgspec.Struct):
    """`action`: `none` (it held nothing), `elsewhere` (other peers run it again), `await` (a peer has to come that has
    the handlers). `expected_s`: until all of it runs again; null if nobody can say."""

    action: str
    expected_s: float | None


class PeerRecoveryInfo(msgspec.Struct):
    """`recovered_s`, `returned_s`: after so long all of it ran again or had ended, and the peer was back; null: not
    yet. `left`: what does not run again yet."""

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


async def list_failures(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    index, headers = await prepare_read(service, call, call.query("consistency").get("consistency"))
    known: Mapping[int, PeerFailure] = service.peer.machine.failures
    told = [render_failure(known[number]) for number in sorted(known, reverse=True)]
    return service.responses.json(encode(PeerFailureListInfo(told)), index=index, headers=headers)


def render_failure(failure: PeerFailure) -> PeerFailureInfo:
    def after_s(elapsed: int) -> float | None:
        return (elapsed - failure.at_elapsed) / 1_000 if elapsed else None

    return PeerFailureInfo(
        failure.number,
        failure.peer,
        failure.incarnation,
        format_hlc(failure.stamp),
        FailureAssessmentInfo(
            failure.kind, failure.correlated, failure.lost, failure.quarantined, failure.dependants, failure.unserved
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
