"""Schemas and endpoints for barriers and countdown latches. A generation is one use of a barrier or latch."""

from collections.abc import Mapping
from datetime import datetime
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from quorate.api.endpoint import TIMEOUT_HEADERS, WAIT_HEADERS, Endpoint, RetrySafety
from quorate.api.types import Owner, SessionId, ShortText
from quorate.scheduling.model.barrier import (
    MAX_BARRIER_TIMEOUT_MS,
    MAX_RETENTION_MS,
    PARTIES_MAX,
    BarrierKind,
    BarrierStyle,
    OnDeath,
)

MAX_BARRIER_TIMEOUT_S: Final = MAX_BARRIER_TIMEOUT_MS // 1000
MAX_RETENTION_S: Final = MAX_RETENTION_MS // 1000
MINUTE_S: Final = 60.0
DAY_S: Final = 24 * 3600.0

Parties = Annotated[int, Meta(ge=1, le=PARTIES_MAX, description=f"an integer from 1 to {PARTIES_MAX:,}")]
Timeout = Annotated[
    float, Meta(ge=0.001, le=MAX_BARRIER_TIMEOUT_S, description=f"seconds, 0.001 to {MAX_BARRIER_TIMEOUT_S:,}")
]
Retention = Annotated[float, Meta(ge=0, le=MAX_RETENTION_S, description=f"seconds, 0 to {MAX_RETENTION_S:,}")]


class BarrierArriveRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The arrival of one party at a barrier.

    Attributes:
        party: Unique name of the party. A restarted party replaces its earlier arrival.
        parties: Number of parties that must arrive.
        timeout: Seconds after which the barrier fails for all parties.
        session: Session of the party. If it ends, the party counts as failed. Without a session, the party's failure is
            not detected.
        on_death: What happens if a waiting party fails: `break` fails all parties, and `shrink` lets the others pass
            without it.
        style: `cyclic` resets after each use, `once` lets later arrivals pass immediately, and `double` also makes the
            parties wait for each other when they leave.
        retention: Seconds for which the outcome is stored, so that a party that retries its request still receives it.
    """

    party: Owner
    parties: Parties
    timeout: Timeout = MINUTE_S
    session: SessionId | None = None
    on_death: OnDeath = "break"
    style: BarrierStyle = "cyclic"
    retention: Retention = 10 * MINUTE_S


class BarrierLeaveRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A request to leave a double barrier, at which parties wait for each other both to enter and to leave.

    A party that leaves before all parties have arrived is treated as failed.

    Attributes:
        party: Name under which the party arrived.
        timeout: Seconds to wait for the other parties.
    """

    party: Owner
    timeout: Timeout = MINUTE_S


class LatchRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The settings of a countdown latch.

    Attributes:
        count: Number of countdowns that open the latch. All users must specify the same count.
        ttl: Seconds after which the latch times out if it has not opened.
        retention: Seconds for which the latch keeps letting waiters through after its count has reached zero.
    """

    count: Parties
    ttl: Timeout = DAY_S
    retention: Retention = DAY_S


class LatchCountDownRequest(LatchRequest, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A request to count a latch down by one.

    Attributes:
        party: Name of the caller. Repeated countdowns under one name count once. If omitted, each request with a new
            idempotency key counts.
    """

    party: Owner | None = None


class LatchWaitRequest(LatchRequest, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A request to wait for a latch to open.

    Attributes:
        timeout: Seconds after which the server responds with 202 if the latch has not opened.
    """

    timeout: Annotated[
        float, Meta(ge=0, le=MAX_BARRIER_TIMEOUT_S, description=f"seconds, 0 to {MAX_BARRIER_TIMEOUT_S:,}")
    ] = MINUTE_S


class BarrierReleaseRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """An operator's request to end the wait at a barrier or latch before all parties have arrived.

    Attributes:
        outcome: `passed` lets the waiting parties continue, and `broken` fails them.
        reason: Free-text reason, recorded for operators.
    """

    outcome: Literal["passed", "broken"] = "passed"
    reason: ShortText = ""


class GenerationInfo(msgspec.Struct):
    """The response to a request to wait at a barrier or latch, or to count a latch down.

    Attributes:
        name: Name of the barrier or latch.
        generation: Number of this round, since the same name can be used repeatedly. The numbers increase but are not
            consecutive.
        state: `passed`, or `open` while parties are missing. To keep waiting, repeat the request on any peer with the
            same idempotency key.
        present: Number of parties that have arrived.
        parties: Number of parties required.
        detail: Human-readable details.
    """

    name: str
    generation: int
    state: str
    present: int
    parties: int
    detail: str = ""


class ArrivalInfo(msgspec.Struct):
    """A party that has arrived at a barrier or counted down a latch.

    Attributes:
        party: Name of the party.
        session: Session of the party, if it has one.
        since: Arrival time.
        principal: Principal that reported the arrival.
        is_lost: Whether its session has ended, so that the others no longer wait for it.
    """

    party: str
    session: str | None
    since: datetime
    principal: str
    is_lost: bool


class BarrierInfo(msgspec.Struct):
    """The state of a barrier or latch.

    Attributes:
        namespace: Namespace name.
        name: Name of the barrier or latch.
        generation: Number that identifies the current use of the barrier or latch. Null while idle.
        state: `idle`, `open` (waiting for parties), `leaving` (double barriers only) or `passed`.
        present: Number of parties that have arrived.
        parties: Number of parties required.
        on_death: What happens if a waiting party fails: `break` fails all parties, and `shrink` lets the others pass
            without it.
        style: `cyclic` resets after each use, `once` lets later arrivals pass immediately, and `double` also makes the
            parties wait for each other when they leave.
        ends_in: Seconds until the wait times out or, after the parties have passed, until this record expires.
        arrivals: The first 100 arrivals.
    """

    namespace: str
    name: str
    generation: int | None = None
    state: str = "idle"
    present: int = 0
    parties: int = 0
    on_death: str | None = None
    style: str | None = None
    ends_in: float | None = None
    arrivals: list[ArrivalInfo] = []


class BarrierListInfo(msgspec.Struct):
    """A page of the barriers or latches in use, sorted by name. The `arrivals` lists are not filled in.

    Attributes:
        items: The barriers or latches on this page.
        cursor: Cursor of the next page. Null on the last page.
    """

    items: list[BarrierInfo]
    cursor: str | None = None


class BarrierReleaseInfo(msgspec.Struct):
    """The response after an operator has forced a barrier or latch to release its waiters.

    Attributes:
        generation: Number of this round, since the same name can be used repeatedly. The numbers increase but are not
            consecutive.
    """

    generation: int


_PLURALS: Final[Mapping[BarrierKind, str]] = {"barrier": "barriers", "latch": "latches"}
LIST: Final[Mapping[BarrierKind, Endpoint[BarrierListInfo]]] = {
    kind: Endpoint(
        "GET",
        f"/v1/{plural}",
        plural,
        f"List the {plural} in use",
        BarrierListInfo,
        permission="read",
        query=("namespace", "all_namespaces", "prefix", "limit", "cursor", "consistency"),
        namespaced=True,
    )
    for kind, plural in _PLURALS.items()
}
GET: Final[Mapping[BarrierKind, Endpoint[BarrierInfo]]] = {
    kind: Endpoint(
        "GET",
        f"/v1/{plural}/{{name}}",
        kind,
        f"Get the state and arrivals of a {kind}",
        BarrierInfo,
        permission="read",
        query=("namespace", "consistency"),
        namespaced=True,
    )
    for kind, plural in _PLURALS.items()
}
RELEASE: Final[Mapping[BarrierKind, Endpoint[BarrierReleaseInfo]]] = {
    kind: Endpoint(
        "POST",
        f"/v1/{plural}/{{name}}/release",
        f"{kind}_release",
        f"Force a {kind} to release its waiting parties or to fail them",
        BarrierReleaseInfo,
        permission="operate",
        retry=RetrySafety.NOT_IDEMPOTENT,
        requests=(BarrierReleaseRequest,),
        query=("namespace",),
        namespaced=True,
    )
    for kind, plural in _PLURALS.items()
}
ARRIVE: Final = Endpoint(
    "POST",
    "/v1/barriers/{name}/arrive",
    "barrier_arrive",
    "Arrive at a barrier and wait for all parties; 409 if it breaks or times out",
    GenerationInfo,
    permission="submit",
    retry=RetrySafety.IDEMPOTENT,
    requests=(BarrierArriveRequest,),
    body_required=True,
    may_be_pending=True,
    query=("namespace",),
    headers=("Idempotency-Key", *WAIT_HEADERS),
    namespaced=True,
)
LEAVE: Final = Endpoint(
    "POST",
    "/v1/barriers/{name}/leave",
    "barrier_leave",
    "Wait until all parties are ready to leave a double barrier",
    GenerationInfo,
    permission="submit",
    retry=RetrySafety.IDEMPOTENT,
    requests=(BarrierLeaveRequest,),
    body_required=True,
    may_be_pending=True,
    query=("namespace",),
    headers=("Idempotency-Key", *WAIT_HEADERS),
    namespaced=True,
)
COUNT_DOWN: Final = Endpoint(
    "POST",
    "/v1/latches/{name}/count_down",
    "latch_count_down",
    "Count a latch down by one",
    GenerationInfo,
    permission="submit",
    retry=RetrySafety.IDEMPOTENT,
    requests=(LatchCountDownRequest,),
    body_required=True,
    query=("namespace",),
    headers=("Idempotency-Key", *TIMEOUT_HEADERS),
    namespaced=True,
)
WAIT_LATCH: Final = Endpoint(
    "POST",
    "/v1/latches/{name}/wait",
    "latch_wait",
    "Wait for a latch to open",
    GenerationInfo,
    permission="submit",
    retry=RetrySafety.IDEMPOTENT,
    requests=(LatchWaitRequest,),
    body_required=True,
    may_be_pending=True,
    query=("namespace",),
    headers=("Idempotency-Key", *WAIT_HEADERS),
    namespaced=True,
)
