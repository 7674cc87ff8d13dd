"""The calls about sessions, locks, semaphores, elections and rings."""

from functools import partial
from typing import Final

from quorate.consensus.protocol.commands.coordination import PrimitiveKind
from quorate.node.http.coordination import acquire as coordination_acquire
from quorate.node.http.coordination import batch_acquire, grants, limiters, queries, sessions
from quorate.node.http.route import CONSISTENCY, TIMEOUT, WAIT, Route
from quorate.node.wire.lock_model import (
    BatchAcquireRequest,
    BatchItemInfo,
    BreakRequest,
    GrantInfo,
    PrimitiveInfo,
    PrimitiveListInfo,
    ProclaimRequest,
    ReleaseRequest,
    RenewRequest,
    RevokedFencesInfo,
    SessionDetailInfo,
    SessionInfo,
    SessionRequest,
)
from quorate.node.wire.model import EmptyRequest

PLACE: Final = ("namespace",)


_LOOKED_AT: Final[dict[PrimitiveKind, str]] = {
    "lock": "Who holds a lock, and who waits",
    "semaphore": "Who holds permits of a semaphore, and who waits",
    "election": "Who is elected, and who waits",
    "membership": "Who is there",
    "ring": "Who has the token, and who waits for it",
}


def _routes_of(kind: PrimitiveKind, acquire: str, release: str) -> tuple[Route, ...]:
    """`acquire`, `release`: the verbs of its kind."""
    plural, one = f"/v1/{kind}s", f"/v1/{kind}s/{{name}}"
    return (
        Route(
            "GET",
            plural,
            f"{kind}s",
            f"The {kind}s in use, by name",
            partial(queries.list_primitives, kind),
            (),
            PrimitiveListInfo,
            query=(*PLACE, "prefix", "limit", "cursor", *CONSISTENCY),
            headers=TIMEOUT,
            bounded=True,
        ),
        Route(
            "GET",
            one,
            kind,
            _LOOKED_AT[kind],
            partial(queries.get_primitive, kind),
            (),
            PrimitiveInfo,
            query=(*PLACE, *CONSISTENCY),
            headers=TIMEOUT,
            bounded=True,
        ),
        Route(
            "POST",
            f"{one}/{acquire}",
            f"{kind}_{acquire}",
            "The answer comes when your turn comes, or the wait is over (202: you have a place, ask again)",
            partial(coordination_acquire.acquire, kind),
            (coordination_acquire.REQUEST_TYPES[kind][0],),
            GrantInfo,
            query=PLACE,
            headers=("Idempotency-Key", *WAIT),
            body_required=True,
            needs="submit",
            bounded=True,
        ),
        Route(
            "POST",
            f"{one}/renew",
            f"{kind}_renew",
            "Renew the session it hangs on, and hear whether you still hold it",
            partial(grants.renew, kind),
            (RenewRequest,),
            GrantInfo,
            query=PLACE,
            headers=TIMEOUT,
            body_required=True,
            needs="submit",
            bounded=True,
        ),
        Route(
            "POST",
            f"{one}/{release}",
            f"{kind}_{release}",
            "Let go, or take back the request",
            partial(grants.release, kind),
            (ReleaseRequest,),
            status=204,
            query=PLACE,
            headers=TIMEOUT,
            body_required=True,
            needs="submit",
            bounded=True,
        ),
        Route(
            "POST",
            f"{one}/break",
            f"{kind}_break",
            "Take it from its holder, as an operator; it is remembered",
            partial(grants.force_release, kind),
            (BreakRequest,),
            RevokedFencesInfo,
            query=PLACE,
            headers=TIMEOUT,
            bounded=True,
        ),
    )


def _proclaiming(kind: PrimitiveKind, summary: str) -> Route:
    return Route(
        "POST",
        f"/v1/{kind}s/{{name}}/proclaim",
        f"{kind}_proclaim",
        summary,
        partial(grants.proclaim, kind),
        (ProclaimRequest,),
        status=204,
        query=PLACE,
        headers=TIMEOUT,
        body_required=True,
        needs="submit",
        bounded=True,
    )


COORDINATION_ROUTES: Final[tuple[Route, ...]] = (
    Route(
        "POST",
        "/v1/sessions",
        "session_open",
        "Open a session, on which all that a client holds hangs",
        sessions.open_session,
        (SessionRequest,),
        SessionInfo,
        201,
        headers=("Idempotency-Key", *TIMEOUT),
        body_required=True,
        needs="submit",
        bounded=True,
    ),
    Route(
        "GET",
        "/v1/sessions/{id}",
        "session",
        "A session, and what hangs on it",
        sessions.get_session,
        (),
        SessionDetailInfo,
        query=CONSISTENCY,
        headers=TIMEOUT,
        bounded=True,
    ),
    Route(
        "POST",
        "/v1/sessions/{id}/renew",
        "session_renew",
        "Renew a session",
        sessions.renew_session,
        (EmptyRequest,),
        SessionInfo,
        headers=TIMEOUT,
        needs="submit",
        bounded=True,
    ),
    Route(
        "POST",
        "/v1/sessions/{id}/acquire",
        "session_acquire",
        "Ask for many places at once, and hear of each when its turn comes",
        batch_acquire.acquire_many,
        (BatchAcquireRequest,),
        BatchItemInfo,
        kind="application/x-ndjson",
        headers=TIMEOUT,
        body_required=True,
        needs="submit",
        bounded=True,
    ),
    Route(
        "DELETE",
        "/v1/sessions/{id}",
        "session_end",
        "End a session; all that it holds is free",
        sessions.close_session,
        status=204,
        headers=TIMEOUT,
        needs="submit",
        bounded=True,
    ),
    *_routes_of("lock", "acquire", "release"),
    *_routes_of("semaphore", "acquire", "release"),
    *_routes_of("election", "campaign", "resign"),
    _proclaiming("election", "As the leader, say something else with your place"),
    *_routes_of("membership", "join", "leave"),
    _proclaiming("membership", "As a member, say something else with your place"),
    *_routes_of("ring", "take", "pass"),
    Route(
        "POST",
        "/v1/limiters/{name}/take",
        "limiter_take",
        "Do no more than so much in a span, all together; the answer comes when it may be done",
        limiters.acquire_permits,
        (limiters.RateLimitRequest,),
        limiters.RateLimitInfo,
        query=PLACE,
        headers=("Idempotency-Key", *TIMEOUT),
        body_required=True,
        needs="submit",
        bounded=True,
    ),
)
