"""Schemas and endpoints for application-level votes on a proposed value."""

from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta

from quorate.api.barriers import DAY_S, MINUTE_S, Retention, Timeout
from quorate.api.endpoint import WAIT_HEADERS, Endpoint, RetrySafety
from quorate.api.parameters import NamespaceQuery, NamespaceReadQuery, PrefixQuery
from quorate.api.types import EmptyRequest, Owner, WaitSeconds
from quorate.scheduling.model.limits import MAX_VOTER_WEIGHT, MAX_VOTERS
from quorate.scheduling.policy.votes import Choice, VoteRule

Weight = Annotated[int, Meta(ge=1, le=MAX_VOTER_WEIGHT, description=f"an integer from 1 to {MAX_VOTER_WEIGHT:,}")]
Quorum = Annotated[int, Meta(ge=1, le=MAX_VOTERS * MAX_VOTER_WEIGHT, description="an integer, at least 1")]


class ProposalRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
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


class BallotRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The ballot of a voter named in the proposal. Each voter can vote once.

    Attributes:
        voter: Name of the voter.
        choice: `yes`, `no` or `abstain`.
    """

    voter: Owner
    choice: Choice


class VoteInfo(msgspec.Struct):
    """The state of a vote.

    Attributes:
        namespace: Namespace name.
        name: Vote name.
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
        items: The votes on this page.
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


PROPOSE: Final = Endpoint(
    "POST",
    "/v1/votes/{name}/propose",
    "vote_propose",
    "Start a vote; repeating a proposal returns the existing vote",
    VoteInfo,
    permission="submit",
    retry=RetrySafety.IDEMPOTENT,
    requests=(ProposalRequest,),
    query=NamespaceQuery,
    headers=WAIT_HEADERS,
)
CAST: Final = Endpoint(
    "POST",
    "/v1/votes/{name}/cast",
    "vote_cast",
    "Cast a ballot",
    VoteInfo,
    permission="submit",
    retry=RetrySafety.IDEMPOTENT,
    requests=(BallotRequest,),
    query=NamespaceQuery,
    headers=WAIT_HEADERS,
)
CLOSE: Final = Endpoint(
    "POST",
    "/v1/votes/{name}/close",
    "vote_close",
    "Decide a vote now from the ballots cast",
    VoteInfo,
    permission="operate",
    retry=RetrySafety.IDEMPOTENT,
    requests=(EmptyRequest,),
    query=NamespaceQuery,
    headers=WAIT_HEADERS,
)
LIST: Final = Endpoint(
    "GET",
    "/v1/votes",
    "votes",
    "List open and recently decided votes",
    VoteListInfo,
    permission="read",
    query=PrefixQuery,
)
GET: Final = Endpoint(
    "GET",
    "/v1/votes/{name}",
    "vote",
    "Get a vote, optionally waiting for the decision",
    VoteInfo,
    permission="read",
    query=VoteQuery,
    headers=WAIT_HEADERS,
)
