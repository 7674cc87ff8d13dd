"""The calls about barriers, latches and votes."""

from functools import partial
from typing import Final

from quorate.node.http.coordination import barriers, votes
from quorate.node.http.route import CONSISTENCY, TIMEOUT, WAIT, Route, RouteHandler
from quorate.node.wire.gathering_model import (
    BarrierArriveRequest,
    BarrierInfo,
    BarrierLeaveRequest,
    BarrierListInfo,
    BarrierReleaseInfo,
    BarrierReleaseRequest,
    GenerationInfo,
    LatchCountDownRequest,
    LatchWaitRequest,
)
from quorate.node.wire.model import EmptyRequest
from quorate.node.wire.voting_model import BallotRequest, ProposalRequest, VoteInfo, VoteListInfo
from quorate.scheduling.model.barrier import BarrierKind

PLACE: Final = ("namespace",)


def _looking(kind: BarrierKind, plural: str, who: str) -> tuple[Route, ...]:
    """`who`: what the state of one tells."""
    return (
        Route(
            "GET",
            f"/v1/{plural}",
            plural,
            f"The {plural} in use, by name",
            partial(barriers.list_barriers, kind),
            (),
            BarrierListInfo,
            query=(*PLACE, "prefix", "limit", "cursor", *CONSISTENCY),
            headers=TIMEOUT,
            bounded=True,
        ),
        Route(
            "GET",
            f"/v1/{plural}/{{name}}",
            kind,
            who,
            partial(barriers.get_barrier, kind),
            (),
            BarrierInfo,
            query=(*PLACE, *CONSISTENCY),
            headers=TIMEOUT,
            bounded=True,
        ),
        Route(
            "POST",
            f"/v1/{plural}/{{name}}/release",
            f"{kind}_release",
            "End the waiting, as an operator: those who are there pass without the others, or none does",
            partial(barriers.release, kind),
            (BarrierReleaseRequest,),
            BarrierReleaseInfo,
            query=PLACE,
            headers=TIMEOUT,
            bounded=True,
        ),
    )


def _coming(path: str, name: str, summary: str, handler: RouteHandler, form: type) -> Route:
    return Route(
        "POST",
        path,
        name,
        summary,
        handler,
        (form,),
        GenerationInfo,
        query=PLACE,
        headers=("Idempotency-Key", *WAIT),
        body_required=True,
        needs="submit",
        bounded=True,
    )


def _voting(verb: str, name: str, summary: str, handler: RouteHandler, form: type) -> Route:
    return Route(
        "POST",
        f"/v1/votes/{{name}}/{verb}",
        name,
        summary,
        handler,
        (form,),
        VoteInfo,
        query=PLACE,
        headers=WAIT,
        body_required=form is not EmptyRequest,
        needs=None if form is EmptyRequest else "submit",
        bounded=True,
    )


GATHERING_ROUTES: Final[tuple[Route, ...]] = (
    *_looking("barrier", "barriers", "Who is at a barrier, and how many are missing"),
    _coming(
        "/v1/barriers/{name}/arrive",
        "barrier_arrive",
        "The answer comes when all parties are there; or none passes (409)",
        barriers.arrive,
        BarrierArriveRequest,
    ),
    _coming(
        "/v1/barriers/{name}/leave",
        "barrier_leave",
        "Of a barrier with two doors: the answer comes when all who entered are ready to leave",
        barriers.leave,
        BarrierLeaveRequest,
    ),
    *_looking("latch", "latches", "How far a latch has been counted down, and by whom"),
    _coming(
        "/v1/latches/{name}/count_down",
        "latch_count_down",
        "One less to wait for",
        barriers.count_down,
        LatchCountDownRequest,
    ),
    _coming(
        "/v1/latches/{name}/wait",
        "latch_wait",
        "The answer comes when the latch has been counted down",
        barriers.wait_for_latch,
        LatchWaitRequest,
    ),
    _voting(
        "propose",
        "vote_propose",
        "Put a value to the vote; the same proposal is the same vote",
        votes.propose,
        ProposalRequest,
    ),
    _voting("cast", "vote_cast", "Vote for or against it, once", votes.cast, BallotRequest),
    _voting("close", "vote_close", "Decide now by what was cast, as an operator", votes.close, EmptyRequest),
    Route(
        "GET",
        "/v1/votes",
        "votes",
        "The votes that are open or remembered, by name",
        votes.list_votes,
        (),
        VoteListInfo,
        query=(*PLACE, "prefix", "limit", "cursor", *CONSISTENCY),
        headers=TIMEOUT,
        bounded=True,
    ),
    Route(
        "GET",
        "/v1/votes/{name}",
        "vote",
        "A vote, and its result as long as it is remembered; `wait` for the decision",
        votes.get_vote,
        (),
        VoteInfo,
        query=(*PLACE, "wait", *CONSISTENCY),
        headers=WAIT,
        bounded=True,
    ),
)
