"""Votes, in which the processes of an application accept or reject a proposal.

Unlike a lock, a vote does not depend on a client session. Every operation on a vote is idempotent.
"""

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from quorate.api import barriers as barriers_api
from quorate.api.barriers import DAY_S, MINUTE_S, BallotRequest, ProposalRequest, VoteInfo
from quorate.client.core import AsyncResource, ClientCore
from quorate.client.protocol.messages import format_seconds
from quorate.client.transport.http import LONG_POLL_S
from quorate.conversion.durations import Duration, to_seconds
from quorate.errors import QuorateError
from quorate.scheduling.policy.votes import Choice, VoteRule


class AsyncVoteHandle(AsyncResource):
    """A reference to a named vote, created by `client.vote` (provisional)."""

    def __init__(self, core: ClientCore, name: str, namespace: str) -> None:
        super().__init__(core)
        self._name = name
        self._query = {"namespace": namespace}

    async def propose(
        self,
        value: Any,
        voters: Sequence[str] | Mapping[str, int],
        *,
        rule: VoteRule = "majority",
        quorum: int | None = None,
        veto: Sequence[str] = (),
        timeout: Duration = MINUTE_S,
        retention: Duration = DAY_S,
    ) -> VoteInfo:
        """Start the vote. Repeating an identical proposal returns the existing vote.

        Args:
            value: JSON value to vote on, up to 4 KiB.
            voters: Voter names, or a mapping from names to weights.
            rule: "majority" ignores weights, "weighted" uses them, and "unanimous" fails on any "no".
            quorum: Number or weight of ballots required. Defaults to more than half, or to all for "unanimous".
            veto: Voters whose "no" rejects the proposal.
            timeout: Seconds after which the vote is decided from the ballots cast.
            retention: Seconds for which the result stays available.

        Returns:
            The state of the vote.

        Raises:
            ConflictError: A different vote already has this name.
        """
        body = ProposalRequest(
            value=msgspec.Raw(msgspec.json.encode(value)),
            voters=dict(voters) if isinstance(voters, Mapping) else dict.fromkeys(voters, 1),
            rule=rule,
            quorum=quorum,
            veto=list(veto),
            timeout=to_seconds(timeout),
            retention=to_seconds(retention),
        )
        return await self._transport.call(barriers_api.PROPOSE_VOTE, self._name, body=body, query=self._query)

    async def cast(self, voter: str, choice: Choice) -> VoteInfo:
        """Cast a ballot.

        Args:
            voter: Name of a voter in the proposal.
            choice: "yes", "no" or "abstain".

        Returns:
            The state of the vote.

        Raises:
            ConflictError: The vote is already decided, or this voter has cast a different ballot.
        """
        body = BallotRequest(voter=voter, choice=choice)
        return await self._transport.call(barriers_api.CAST_VOTE, self._name, body=body, query=self._query)

    async def result(self, timeout: Duration | None = None) -> VoteInfo:
        """Wait until the vote is decided.

        Args:
            timeout: Seconds to wait, or None to wait indefinitely.

        Returns:
            The decided vote.

        Raises:
            TimeoutError: The vote is still open.
            NotFoundError: The vote does not exist, or its result has expired.
        """
        deadline = self._backend.deadline_after(to_seconds(timeout))
        while True:
            wait_s = max(0.0, min(LONG_POLL_S, deadline - self._backend.now()))
            query = {**self._query, "wait": format_seconds(wait_s)}
            try:
                vote = await self._transport.call(barriers_api.GET_VOTE, self._name, query=query, wait_s=wait_s)
            except QuorateError as error:
                if self._backend.now() >= deadline:
                    raise
                await self._transport.tolerate_outage(error)
                continue
            if vote.state != "open":
                return vote
            if not wait_s:  # This was the last read, made after the deadline.
                count = f"{len(vote.ballots)} of {len(vote.voters)}"
                raise TimeoutError(f"vote {self._name!r} is still open: {count} voters have voted")

    async def info(self) -> VoteInfo:
        """Return the current state of the vote."""
        return await self._transport.call(barriers_api.GET_VOTE, self._name, query=self._query)

    async def close(self) -> VoteInfo:
        """Decide the vote now from the ballots cast. This requires the `operate` permission.

        Returns:
            The decided vote.
        """
        return await self._transport.call(barriers_api.CLOSE_VOTE, self._name, query=self._query)
