"""`client.vote`, for both clients.

Law: nothing here depends on who asks: a vote belongs to the cluster, and every call may be repeated.
"""

from collections.abc import Callable, Coroutine, Sequence
from typing import Any

from quorate.client.coordination import ballots
from quorate.client.coordination.arrivals import TIMEOUT_S
from quorate.client.coordination.ballots import A_DAY_S, Choice, Proposal, Rule, VoteInfo, Voters
from quorate.client.core import ClientCore

Talk = Callable[[Callable[[ClientCore], Coroutine[Any, Any, VoteInfo]]], VoteInfo]


class VoteHandle:
    """One question, by its name."""

    def __init__(self, talk: Talk, name: str, namespace: str) -> None:
        self._talk = talk
        self._at = name, namespace

    def propose(
        self,
        value: Any,
        voters: Voters,
        *,
        rule: Rule = "majority",
        quorum: int | None = None,
        veto: Sequence[str] = (),
        timeout: float = TIMEOUT_S,
        retention: float = A_DAY_S,
    ) -> VoteInfo:
        """Put `value` to the vote. voters: names, or names with weights, which count by the rule "weighted". quorum:
        how many, or how much weight, has to vote; None: more than half, where all have to agree ("unanimous") all.
        veto: voters whose no is enough. timeout: seconds, after which it is decided by what was cast. keep: seconds for
        which the result is told.

        Proposed again alike, it is the same vote. Raises Conflict if another vote has the name.
        """
        body = Proposal(value, voters, rule, quorum, veto, timeout, retention).body()
        return self._talk(lambda talk: ballots.tell(talk.transport, *self._at, "propose", body))

    def cast(self, voter: str, choice: Choice) -> VoteInfo:
        """Raises Conflict if it is decided already, or this voter has voted otherwise."""
        body = {"voter": voter, "choice": choice}
        return self._talk(lambda talk: ballots.tell(talk.transport, *self._at, "cast", body))

    def result(self, timeout: float | None = None) -> VoteInfo:
        """Blocks until it is decided. Raises TimeoutError, or NotFound if it is forgotten."""
        return self._talk(lambda talk: ballots.result(talk.transport, *self._at, timeout))

    def info(self) -> VoteInfo:
        """As it stands."""
        return self._talk(lambda talk: ballots.look(talk.transport, *self._at))

    def close(self) -> VoteInfo:
        """Decide now by what was cast, as an operator."""
        return self._talk(lambda talk: ballots.tell(talk.transport, *self._at, "close", {}))


class AsyncVoteHandle:
    """As `Vote`; what blocks there is awaited here."""

    def __init__(self, talk: ClientCore, name: str, namespace: str) -> None:
        self._calls = talk.transport
        self._at = name, namespace

    async def propose(
        self,
        value: Any,
        voters: Voters,
        *,
        rule: Rule = "majority",
        quorum: int | None = None,
        veto: Sequence[str] = (),
        timeout: float = TIMEOUT_S,  # noqa: ASYNC109  # of the vote, not of the call
        retention: float = A_DAY_S,
    ) -> VoteInfo:
        """As `Vote.propose`."""
        body = Proposal(value, voters, rule, quorum, veto, timeout, retention).body()
        return await ballots.tell(self._calls, *self._at, "propose", body)

    async def cast(self, voter: str, choice: Choice) -> VoteInfo:
        """Raises Conflict if it is decided already, or this voter has voted otherwise."""
        return await ballots.tell(self._calls, *self._at, "cast", {"voter": voter, "choice": choice})

    async def result(self, timeout: float | None = None) -> VoteInfo:  # noqa: ASYNC109  # as in concurrent.futures
        """Once it is decided. Raises TimeoutError, or NotFound if it is forgotten."""
        return await ballots.result(self._calls, *self._at, timeout)

    async def info(self) -> VoteInfo:
        """As it stands."""
        return await ballots.look(self._calls, *self._at)

    async def close(self) -> VoteInfo:
        """Decide now by what was cast, as an operator."""
        return await ballots.tell(self._calls, *self._at, "close", {})
