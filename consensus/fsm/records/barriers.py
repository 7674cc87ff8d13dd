"""Barrier records, and their index.

Invariant: the outcome is stored in the record of the generation (one round of the barrier) and not in each arrival, so
one log entry ends a generation for all parties at once. Field order is the storage format, so only append fields.
"""

from collections import Counter
from typing import Literal

import msgspec

from quorate.consensus.fsm.records.locks import Address
from quorate.consensus.fsm.records.sorted_index import UniqueSortedIndex
from quorate.scheduling.model.task import Count, HlcTimestamp, Instant, Ms

GenerationState = Literal["open", "passed", "broken", "timed_out", "cleared"]


class BarrierGeneration(msgspec.Struct, array_like=True, gc=False):
    """One use of a barrier. A cyclic barrier has a new record for each generation."""

    number: Count
    """Unique, increasing ID of this barrier generation (round), from the counter that also numbers lock requests."""
    namespace: str
    name: str
    parties: Count
    on_death: str
    style: str
    retention_ms: Ms
    until: Instant
    """Cluster monotonic time (ms) at which this round of the barrier times out or, once it has ended, is deleted.

    0 means that no timer is set, which is the case between entering and leaving a double barrier.
    """
    since: HlcTimestamp
    present: Count = 0
    lost: Count = 0
    """Number of parties that are no longer awaited because their lease ended."""
    state: GenerationState = "open"
    detail: str = ""
    entry_generation: Count = 0
    """For the exit phase of a double barrier, the generation number of the matching entry phase. Otherwise 0."""
    exit_generation: Count = 0
    """For the entry phase of a double barrier, the generation number of the matching exit phase."""

    @property
    def address(self) -> Address:
        return "barrier", self.namespace, self.name

    @property
    def is_complete(self) -> bool:
        return self.present + self.lost >= self.parties

    @property
    def is_current(self) -> bool:
        """Whether a participant that arrives at the barrier now would join this generation (round)."""
        return self.state == "open" or (self.state == "passed" and self.style == "once")


class BarrierArrival(msgspec.Struct, array_like=True, gc=False):
    """A participant's arrival at a barrier. Only the latest arrival of each participant is stored."""

    number: Count
    namespace: str
    name: str
    party: str
    keys: list[str]
    """Idempotency keys of the party's recent arrivals, ending with this one."""
    lease: str
    generation: Count
    since: HlcTimestamp
    principal: str
    is_lost: bool = False
    """Whether the participant's lease has ended. The barrier no longer waits for it, but it may rejoin."""

    @property
    def address(self) -> Address:
        return "barrier", self.namespace, self.name


class BarrierIndex:
    """In-memory index of barrier generations and arrivals, rebuilt on restore."""

    def __init__(self) -> None:
        self.current: dict[Address, int] = {}
        """Maps each barrier to the ID of its current generation (round)."""
        self.addresses: UniqueSortedIndex[Address] = UniqueSortedIndex()
        self.parties: dict[tuple[Address, str], int] = {}
        """Maps (barrier, participant name) to the ID of that participant's arrival record."""
        self.members: dict[int, dict[int, None]] = {}
        """Maps each barrier generation (round) to the IDs of its arrival records, in ascending order."""
        self.count_by_lease: Counter[str] = Counter()
        """Number of barrier arrivals that belong to each client session or task attempt."""
        self.timers: UniqueSortedIndex[tuple[int, int]] = UniqueSortedIndex()
        """(timeout or deletion time, generation number) for each generation."""

    def add(self, generation: BarrierGeneration) -> None:
        """Add a new or changed barrier generation (round) to the index."""
        if generation.is_current:
            self.current[generation.address] = generation.number
            self.addresses.add(generation.address)
        if generation.until:
            self.timers.add((generation.until, generation.number))

    def remove(self, generation: BarrierGeneration) -> None:
        """Remove a generation from the index. Call this before changing the record."""
        if generation.is_current:
            del self.current[generation.address]
            self.addresses.discard(generation.address)
        self.timers.discard((generation.until, generation.number))

    def attach(self, arrival: BarrierArrival) -> None:
        self.parties[arrival.address, arrival.party] = arrival.number
        self.members.setdefault(arrival.generation, {})[arrival.number] = None

    def detach(self, arrival: BarrierArrival) -> None:
        del self.parties[arrival.address, arrival.party]
        members = self.members[arrival.generation]
        del members[arrival.number]
        if not members:
            del self.members[arrival.generation]
