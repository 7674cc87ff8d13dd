"""The records of votes, and where they are found. Field order is the storage format: append only."""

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
    """Elapsed ms: while it is open, when it is decided by what was cast; afterwards, when it is forgotten."""
    since: HlcTimestamp
    principal: str
    cast: dict[str, Choice] = {}
    """By voter."""
    state: str = OPEN
    """Or a `Decision`."""
    detail: str = ""

    @property
    def address(self) -> Address:
        return "vote", self.namespace, self.name

    @property
    def size(self) -> int:
        return len(self.value) + sum([len(voter.name) for voter in self.voters])

    @property
    def tally(self) -> Tally:
        """Heads, or weights where they count."""
        weights: Counter[str] = Counter()
        for voter in self.voters:
            weights[self.cast.get(voter.name, "")] += self.weight_of(voter)
        is_veto_missing = any(voter.may_veto and voter.name not in self.cast for voter in self.voters)
        return Tally(weights["yes"], weights["no"], weights["abstain"], weights.total(), is_veto_missing)

    def weight_of(self, voter: Voter) -> int:
        return voter.weight if self.rule == "weighted" else 1


class VoteIndex:
    """Votes by what they are looked for by: derived, never stored."""

    def __init__(self) -> None:
        self.by_address: dict[Address, int] = {}
        self.addresses: UniqueSortedIndex[Address] = UniqueSortedIndex()
        self.timers: UniqueSortedIndex[tuple[int, int]] = UniqueSortedIndex()
        """(`until`, number)."""

    def add(self, vote: VoteRecord) -> None:
        self.by_address[vote.address] = vote.number
        self.addresses.add(vote.address)
        self.timers.add((vote.until, vote.number))

    def remove(self, vote: VoteRecord) -> None:
        """The reverse, before the record changes."""
        del self.by_address[vote.address]
        self.addresses.discard(vote.address)
        self.timers.discard((vote.until, vote.number))
