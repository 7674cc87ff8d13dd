"""What is asked of a vote: propose, cast, close."""

from typing import Annotated

import msgspec

from quorate.consensus.protocol.commands.coordination import Data, Name, Text
from quorate.scheduling.model.barrier import DEFAULT_RETENTION_MS, BarrierTimeoutMs, Party, RetentionMs
from quorate.scheduling.policy.votes import Choice, VoteRule

VOTERS_MAX = 1_000
WEIGHT_MAX = 1_000_000


class Voter(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """`may_veto`: against its no nothing is accepted."""

    name: Party
    weight: Annotated[int, msgspec.Meta(ge=1, le=WEIGHT_MAX)] = 1
    may_veto: bool = False


class OpenVote(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="propose"):
    """A value to vote on. Proposed again alike, it is the same vote. Done value: its number, state and detail."""

    namespace: Text
    name: Name
    value: Data
    """JSON."""
    voters: Annotated[tuple[Voter, ...], msgspec.Meta(min_length=1, max_length=VOTERS_MAX)]
    rule: VoteRule
    quorum: Annotated[int, msgspec.Meta(ge=0, le=VOTERS_MAX * WEIGHT_MAX)]
    """How much has to be cast, abstentions included; 0: as usual for the rule."""
    timeout_ms: BarrierTimeoutMs
    """After that it is decided by what was cast."""
    retention_ms: RetentionMs = DEFAULT_RETENTION_MS
    principal: Text = ""


class CastVote(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="cast"):
    """Once for each voter; the same again is the same vote. Done value as of `Propose`."""

    namespace: Text
    name: Name
    voter: Party
    choice: Choice
    principal: Text = ""


class CloseVote(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="close_vote"):
    """A person does not wait for the missing votes. Done value as of `Propose`."""

    namespace: Text
    name: Name
    principal: Text = ""
