"""Vote records and their index. Field order is the storage format, so only append fields."""

from collections import Counter

import msgspec

from quorate.consensus.fsm.records.locks import Address
from quorate.consensus.fsm.records.sorted_index import UniqueSortedIndex
from quorate.consensus.protocol.commands.votes import Voter
from quorate.scheduling.model.task import Count, HlcTimestamp, Instant, Ms
from quorate.scheduling.policy.votes import Choice, Tally, VoteRule

OPEN = "open"


class VoteRecord(msgspec.Struct, array_like=True, gc=False):
    number: Count
    namespace: str
    name: str
    value: bytes
    voters: tuple[Voter, ...]
    rule: VoteRule
    quorum: Count
    retention_ms: Ms
    until: Instant
    """Cluster monotonic time (ms) of the timeout while the vote is open, and of its deletion afterwards."""
    since: HlcTimestamp
    principal: str
    cast: dict[str, Choice] = {}
    """Choices by voter name."""
    state: str = OPEN
    """`open`, or a `VoteDecision`."""
    detail: str = ""

    @property
    def address(self) -> Address:
        return "vote", self.namespace, self.name

    @property
    def size(self) -> int:
        return len(self.value) + sum([len(voter.name) for voter in self.voters])

    @property
    def tally(self) -> Tally:
        """The current vote counts, weighted if the rule is `weighted`."""
        weights: Counter[str] = Counter()
        for voter in self.voters:
            weights[self.cast.get(voter.name, "")] += self.weight_of(voter)
        is_veto_missing = any(voter.may_veto and voter.name not in self.cast for voter in self.voters)
        return Tally(weights["yes"], weights["no"], weights["abstain"], weights.total(), is_veto_missing)

    def weight_of(self, voter: Voter) -> int:
        return voter.weight if self.rule == "weighted" else 1


class VoteIndex:
    """In-memory index of votes, rebuilt on restore."""

    def __init__(self) -> None:
        self.by_address: dict[Address, int] = {}
        self.addresses: UniqueSortedIndex[Address] = UniqueSortedIndex()
        self.timers: UniqueSortedIndex[tuple[int, int]] = UniqueSortedIndex()
        """(timeout or deletion time, vote number) for each vote."""

    def add(self, vote: VoteRecord) -> None:
        self.by_address[vote.address] = vote.number
        self.addresses.add(vote.address)
        self.timers.add((vote.until, vote.number))

    def remove(self, vote: VoteRecord) -> None:
        """Remove a vote from the index. Call this before changing the record."""
        del self.by_address[vote.address]
        self.addresses.discard(vote.address)
        self.timers.discard((vote.until, vote.number))
