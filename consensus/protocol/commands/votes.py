"""Commands for application-level votes. These are unrelated to Raft elections."""

from typing import Annotated

import msgspec

from quorate.consensus.protocol.commands.coordination import Data, Name, Text
from quorate.scheduling.model.barrier import DEFAULT_RETENTION_MS, BarrierTimeoutMs, Party, RetentionMs
from quorate.scheduling.model.limits import MAX_VOTER_WEIGHT, MAX_VOTERS
from quorate.scheduling.policy.votes import Choice, VoteRule


class Voter(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """A participant in a vote. If `may_veto` is set, its "no" rejects the proposal."""

    name: Party
    weight: Annotated[int, msgspec.Meta(ge=1, le=MAX_VOTER_WEIGHT)] = 1
    may_veto: bool = False


class OpenVote(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="open_vote"):
    """Open a vote on a proposed value. Repeating the command returns the existing vote.

    Result: the vote's ID number, its state and a detail message.
    """

    namespace: Text
    name: Name
    value: Data
    """The proposed value, as JSON."""
    voters: Annotated[tuple[Voter, ...], msgspec.Meta(min_length=1, max_length=MAX_VOTERS)]
    rule: VoteRule
    quorum: Annotated[int, msgspec.Meta(ge=0, le=MAX_VOTERS * MAX_VOTER_WEIGHT)]
    """The total voter weight that must take part, including abstentions. 0 selects the voting rule's default."""
    timeout_ms: BarrierTimeoutMs
    """The time after which the vote is decided by the ballots cast so far."""
    retention_ms: RetentionMs = DEFAULT_RETENTION_MS
    principal: Text = ""


class CastVote(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="cast"):
    """Cast one voter's ballot. An identical repeat has no effect. The result is as in `OpenVote`."""

    namespace: Text
    name: Name
    voter: Party
    choice: Choice
    principal: Text = ""


class CloseVote(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="close_vote"):
    """Decide a vote now, without the missing ballots. The result is as in `OpenVote`."""

    namespace: Text
    name: Name
    principal: Text = ""
