"""What may be asked of votes, and how they are told."""

from typing import Annotated

import msgspec
from msgspec import Meta

from quorate.consensus.protocol.commands.votes import VOTERS_MAX, WEIGHT_MAX
from quorate.node.wire.gathering_model import A_DAY_S, A_MINUTE_S, Keep, Timeout
from quorate.node.wire.lock_model import Owner
from quorate.scheduling.policy.votes import Choice, VoteRule

Weight = Annotated[int, Meta(ge=1, le=WEIGHT_MAX, description=f"a whole number from 1 to {WEIGHT_MAX:,}")]
Quorum = Annotated[int, Meta(ge=1, le=VOTERS_MAX * WEIGHT_MAX, description="a whole number, at least 1")]
HOW_MANY = f"1 to {VOTERS_MAX:,} voters"


class ProposalRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`value`: what is voted on, any JSON up to 4 KiB. `voters`: names, each with its weight. `rule`: `majority` (each
    counts the same), `weighted`, `unanimous` (nobody is against it). `quorum`: how many, or how much weight, has to
    vote; by default more than half, of `unanimous` all. `veto`: voters whose no is enough. `timeout`: seconds, after
    which it is decided by what was cast. `keep`: seconds for which the result is told."""

    value: msgspec.Raw
    voters: Annotated[dict[Owner, Weight], Meta(min_length=1, max_length=VOTERS_MAX, description=HOW_MANY)]
    rule: VoteRule = "majority"
    quorum: Quorum | None = None
    veto: list[Owner] = []
    timeout: Timeout = A_MINUTE_S
    keep: Keep = A_DAY_S


class BallotRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`voter`: one of the names that the proposal gives. It votes once."""

    voter: Owner
    choice: Choice


class VoteInfo(msgspec.Struct):
    """`state`: `open`, `accepted`, `rejected`, or `undecided` (too few have voted). `cast`: by voter. `ends_in`:
    seconds until it is decided, or forgotten."""

    namespace: str
    name: str
    round: int
    state: str
    detail: str
    value: msgspec.Raw
    rule: str
    quorum: int
    voters: dict[str, int]
    veto: list[str]
    cast: dict[str, str]
    ends_in: float
    principal: str


class VoteListInfo(msgspec.Struct):
    """Those that are open or remembered, by name. `cursor`: ask with it for what comes next; null at the end."""

    found: list[VoteInfo]
    cursor: str | None
