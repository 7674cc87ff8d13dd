"""The records of those who wait for each other, and where they are found.

Law: a round is over in the entry that ends it, for all its parties at once: what an arrival comes to is not written
into it but read from its round. `Rounds` is derived and never stored. Field order is the storage format: append only.
"""

from collections import Counter
from typing import Literal

import msgspec

from quorate.consensus.fsm.records.locks import Address
from quorate.consensus.fsm.records.sorted_index import UniqueSortedIndex
from quorate.scheduling.model.task import Count, HlcTimestamp, Instant, Ms

GenerationState = Literal["open", "passed", "broken", "timed_out", "cleared"]


class BarrierGeneration(msgspec.Struct, array_like=True, gc=False):
    """One gathering of parties at a barrier or a latch. The next one is another record."""

    number: Count
    """Rises with every round and place given out."""
    kind: str
    namespace: str
    name: str
    parties: Count
    on_death: str
    style: str
    retention_ms: Ms
    until: Instant
    """Elapsed ms: while it is open, when the patience of the first of them ends; afterwards, when it is forgotten.
    0: neither, while its parties are inside a double barrier."""
    since: HlcTimestamp
    present: Count = 0
    lost: Count = 0
    """Parties that are not waited for any more, because they have died."""
    state: GenerationState = "open"
    detail: str = ""
    entry_generation: Count = 0
    """The number of the round that its parties have passed together and now leave; 0: they come."""
    exit_generation: Count = 0
    """The number of the round in which they leave again."""

    @property
    def address(self) -> Address:
        return self.kind, self.namespace, self.name

    @property
    def is_complete(self) -> bool:
        return self.present + self.lost >= self.parties

    @property
    def is_current(self) -> bool:
        """Whether the next to come belongs to it."""
        return self.state == "open" or (self.state == "passed" and self.style == "once")


class BarrierArrival(msgspec.Struct, array_like=True, gc=False):
    """That a party is there. One that comes again, for another round, has another record; its old one goes."""

    number: Count
    kind: str
    namespace: str
    name: str
    party: str
    keys: list[str]
    """Of its latest arrivals, the last one being this."""
    lease: str
    generation: Count
    since: HlcTimestamp
    principal: str
    is_lost: bool = False
    """It has died, and the others go on without it; but it may come back."""

    @property
    def address(self) -> Address:
        return self.kind, self.namespace, self.name


class BarrierIndex:
    """Rounds and arrivals by what they are looked for by."""

    def __init__(self) -> None:
        self.current: dict[Address, int] = {}
        """The one round at each address to which the next to come belongs."""
        self.addresses: UniqueSortedIndex[Address] = UniqueSortedIndex()
        self.parties: dict[tuple[Address, str], int] = {}
        """The arrival of each party at each address."""
        self.members: dict[int, dict[int, None]] = {}
        """The arrivals of each round, lowest first."""
        self.count_by_lease: Counter[str] = Counter()
        """Arrivals by the life on which they hang."""
        self.timers: UniqueSortedIndex[tuple[int, int]] = UniqueSortedIndex()
        """(`until`, number)."""

    def add(self, round_: BarrierGeneration) -> None:
        """A record has come, or has changed."""
        if round_.is_current:
            self.current[round_.address] = round_.number
            self.addresses.add(round_.address)
        if round_.until:
            self.timers.add((round_.until, round_.number))

    def remove(self, round_: BarrierGeneration) -> None:
        """The reverse, before the record changes."""
        if round_.is_current:
            del self.current[round_.address]
            self.addresses.discard(round_.address)
        self.timers.discard((round_.until, round_.number))

    def attach(self, arrival: BarrierArrival) -> None:
        self.parties[arrival.address, arrival.party] = arrival.number
        self.members.setdefault(arrival.generation, {})[arrival.number] = None

    def detach(self, arrival: BarrierArrival) -> None:
        del self.parties[arrival.address, arrival.party]
        members = self.members[arrival.generation]
        del members[arrival.number]
        if not members:
            del self.members[arrival.generation]
