"""Schemas and endpoints for barriers and votes, which both wait for several parties."""

from datetime import datetime
from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import Meta

from quorate.api.endpoint import (
    IDEMPOTENT,
    WAIT_HEADERS,
    Resource,
    read,
)
from quorate.api.parameters import ListingQuery, NamespaceQuery, NamespaceReadQuery, PrefixQuery
from quorate.api.types import (
    EmptyRequest,
    Owner,
    SessionId,
    ShortText,
    WaitSeconds,
    integer_range,
    seconds_range,
)
from quorate.scheduling.model.limits import (
    MAX_BARRIER_TIMEOUT_MS,
    MAX_RETENTION_MS,
    MAX_VOTER_WEIGHT,
    MAX_VOTERS,
    PARTIES_MAX,
    BarrierStyle,
    OnDeath,
)
from quorate.scheduling.policy.votes import Choice, VoteRule

MAX_BARRIER_TIMEOUT_S: Final = MAX_BARRIER_TIMEOUT_MS // 1000
MAX_RETENTION_S: Final = MAX_RETENTION_MS // 1000
MINUTE_S: Final = 60.0
DAY_S: Final = 24 * 3600.0

Parties = Annotated[int, integer_range(1, PARTIES_MAX)]
Timeout = Annotated[float, seconds_range(0.001, MAX_BARRIER_TIMEOUT_S)]
Retention = Annotated[float, seconds_range(0, MAX_RETENTION_S)]
Weight = Annotated[int, integer_range(1, MAX_VOTER_WEIGHT)]
Quorum = Annotated[int, Meta(ge=1, le=MAX_VOTERS * MAX_VOTER_WEIGHT, description="an integer, at least 1")]


class BarrierArriveRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, kw_only=True):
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


class BarrierLeaveRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, kw_only=True):
    """A request to leave a double barrier, at which parties wait for each other both to enter and to leave.

    A party that leaves before all parties have arrived is treated as failed.

    Attributes:
        party: Name under which the party arrived.
        timeout: Seconds to wait for the other parties.
    """

    party: Owner
    timeout: Timeout = MINUTE_S


class BarrierReleaseRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, kw_only=True):
    """An operator's request to end the wait at a barrier before all parties have arrived.

    Attributes:
        outcome: `passed` lets the waiting parties continue, and `broken` fails them.
        reason: Free-text reason, recorded for operators.
    """

    outcome: Literal["passed", "broken"] = "passed"
    reason: ShortText = ""


class GenerationInfo(msgspec.Struct):
    """The response to a request to wait at a barrier.

    Attributes:
        name: Name of the barrier.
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
    """A party that has arrived at a barrier.

    Attributes:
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
    """The state of a barrier.

    Attributes:
        generation: Number that identifies the current use of the barrier. Null while idle.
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
    """A page of the barriers in use, sorted by name. The `arrivals` lists are not filled in.

    Attributes:
        cursor: Cursor of the next page. Null on the last page.
    """

    items: list[BarrierInfo]
    cursor: str | None = None


class BarrierReleaseInfo(msgspec.Struct):
    """The response after an operator has forced a barrier to release its waiters.

    Attributes:
        generation: Number of this round, since the same name can be used repeatedly. The numbers increase but are not
            consecutive.
    """

    generation: int


class ProposalRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, kw_only=True):
    """A value to vote on, and the rules of the vote.

    Attributes:
        value: Any JSON value up to 4 KiB.
        voters: Weight of each voter, by name.
        rule: `majority` ignores weights, `weighted` uses them, and `unanimous` fails on any "no".
        quorum: Number or weight of ballots required. Defaults to more than half, or to all for `unanimous`.
        veto: Voters whose "no" rejects the proposal.
        timeout: Seconds after which the vote is decided from the ballots cast.
        retention: Seconds for which the result stays available.
    """

    value: msgspec.Raw
    voters: Annotated[
        dict[Owner, Weight], Meta(min_length=1, max_length=MAX_VOTERS, description=f"1 to {MAX_VOTERS:,} voters")
    ]
    rule: VoteRule = "majority"
    quorum: Quorum | None = None
    veto: list[Owner] = []
    timeout: Timeout = MINUTE_S
    retention: Retention = DAY_S


class BallotRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, kw_only=True):
    """The ballot of a voter named in the proposal. Each voter can vote once.

    Attributes:
        voter: Name of the voter.
        choice: `yes`, `no` or `abstain`.
    """

    voter: Owner
    choice: Choice


class VoteInfo(msgspec.Struct):
    """The state of a vote (provisional).

    Attributes:
        generation: Number of this round, since the same name can be used repeatedly. The numbers increase but are not
            consecutive.
        state: `open`, `accepted`, `rejected`, or `undecided` if the quorum was not reached.
        detail: Human-readable details.
        value: The proposed value.
        rule: `majority` ignores weights, `weighted` uses them, and `unanimous` fails on any "no".
        quorum: Number or weight of ballots required.
        voters: Weight of each voter.
        veto: Voters whose "no" rejects the proposal.
        ballots: Choice of each voter that has voted.
        ends_in: Seconds until the vote times out or, once it is decided, until its result is deleted.
        principal: Principal that made the proposal.
    """

    namespace: str
    name: str
    generation: int
    state: str
    detail: str
    value: Any
    rule: str
    quorum: int
    voters: dict[str, int]
    veto: list[str]
    ballots: dict[str, str]
    ends_in: float
    principal: str

    @property
    def is_accepted(self) -> bool:
        """Whether the proposal was accepted."""
        return self.state == "accepted"


class VoteListInfo(msgspec.Struct):
    """A page of open and recently decided votes, sorted by name.

    Attributes:
        cursor: Cursor of the next page. Null on the last page.
    """

    items: list[VoteInfo]
    cursor: str | None = None


class VoteQuery(NamespaceReadQuery, kw_only=True):
    """The options of a request for a vote.

    Attributes:
        wait: Seconds to wait for completion.
    """

    wait: WaitSeconds | None = None


_BARRIER: Final = Resource("/v1/barriers/{name}", "barrier_", NamespaceQuery)
_VOTE: Final = Resource("/v1/votes/{name}", "vote_", NamespaceQuery)

LIST: Final = read("/v1/barriers", "barriers", "List the barriers in use", BarrierListInfo, ListingQuery)
GET: Final = _BARRIER.get("barrier", "Get the state and arrivals of a barrier", BarrierInfo, NamespaceReadQuery)
RELEASE: Final = _BARRIER.action(
    "release",
    "Force a barrier to release its waiting parties or to fail them",
    "operate",
    BarrierReleaseRequest,
    BarrierReleaseInfo,
)
ARRIVE: Final = _BARRIER.action(
    "arrive",
    "Arrive at a barrier and wait for all parties; 409 if it breaks or times out",
    "submit",
    BarrierArriveRequest,
    GenerationInfo,
    may_be_pending=True,
    headers=("Idempotency-Key", *WAIT_HEADERS),
)
LEAVE: Final = _BARRIER.action(
    "leave",
    "Wait until all parties are ready to leave a double barrier",
    "submit",
    BarrierLeaveRequest,
    GenerationInfo,
    may_be_pending=True,
    headers=("Idempotency-Key", *WAIT_HEADERS),
)
PROPOSE_VOTE: Final = _VOTE.action(
    "propose",
    "Start a vote; repeating a proposal returns the existing vote",
    "submit",
    ProposalRequest,
    VoteInfo,
    retry=IDEMPOTENT,
    headers=WAIT_HEADERS,
)
CAST_VOTE: Final = _VOTE.action(
    "cast", "Cast a ballot", "submit", BallotRequest, VoteInfo, retry=IDEMPOTENT, headers=WAIT_HEADERS
)
CLOSE_VOTE: Final = _VOTE.action(
    "close",
    "Decide a vote now from the ballots cast",
    "operate",
    EmptyRequest,
    VoteInfo,
    retry=IDEMPOTENT,
    headers=WAIT_HEADERS,
)
LIST_VOTES: Final = read("/v1/votes", "votes", "List open and recently decided votes", VoteListInfo, PrefixQuery)
GET_VOTE: Final = _VOTE.get(
    "vote", "Get a vote, optionally waiting for the decision", VoteInfo, VoteQuery, headers=WAIT_HEADERS
)
