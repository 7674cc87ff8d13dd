"""Records and indexes of locks, client sessions, barriers and votes.

A primitive is a lock, semaphore, election or token ring. A ticket represents one of its holders or waiters.

Invariants:
- The outcome of a barrier is stored in the record of the generation (one round of the barrier) and not in each arrival,
  so one log entry ends a generation for all parties at once.
- Indexes are not stored. Field order is the storage format of records, so only append fields.
"""

from collections import Counter
from typing import Literal

import msgspec

from quorate.consensus.fsm.records.sorted_index import Counts, Groups, LargeGroups, Lookup, SortedIndex, SortedSet
from quorate.consensus.protocol.bounds import Index
from quorate.consensus.protocol.commands.coordination import Voter
from quorate.scheduling.messages import Detail
from quorate.scheduling.model.task import Count, HlcTimestamp, Instant, Ms, Task, attempt_owner_id
from quorate.scheduling.model.types import FencingToken, Priority
from quorate.scheduling.policy.votes import Choice, Tally, VoteRule

MAX_PER_ATTEMPT = 16
"""Maximum number of lock requests and barrier arrivals per attempt.

The limit exists because a single log entry must release all of them when the attempt ends.
"""

PrimitiveKey = tuple[str, str, str]
"""The (kind, namespace, name) that identifies a lock, barrier or other primitive."""
Party = tuple[str, str]
"""The (lease, owner name) that identifies a holder or waiter. A lease is a client session or a running attempt."""
TicketKey = tuple[str, str, str, str, str, str]
SessionState = Literal["live", "closed", "expired"]


class ClientSession(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """The session of an external client. An ended session remains until everything it owns has been released."""

    id: str
    ttl_ms: Ms
    opened_index: Index
    """The index of the log entry that last opened or renewed the session. An expiry must name it."""
    opened_elapsed: Ms
    """The cluster monotonic time of that entry."""
    label: str
    principal: str
    since: HlcTimestamp
    state: SessionState = "live"
    renew_ms: Ms = 0
    """The interval between the client's keepalives, or 0 if it is unknown."""
    silent_at: Ms | None = None
    """The cluster monotonic time at which the leader last logged that keepalives are missing. None once they resume."""
    left_ms: Ms = 0
    """The rest of the TTL at `silent_at`."""


class ForcedRelease(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """Audit record of a lock that an operator revoked, retained until `until_elapsed`."""

    stamp: HlcTimestamp
    principal: str
    reason: str
    owner: str
    fence: FencingToken
    until_elapsed: Instant


class Primitive(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """A lock, semaphore, election or token ring.

    The record exists while the lock has holders or waiters, is temporarily unavailable because a holder lost its lease,
    or has an audit record of a forced release.
    """

    kind: str
    namespace: str
    name: str
    limit: Count
    """Maximum number of permits held at once."""
    delayed_until: Instant = 0
    """Cluster monotonic time (ms) until which nobody can acquire the lock, because a holder lost its lease. 0 means no
    delay.
    """
    broken: ForcedRelease | None = None
    """The most recent forced release."""
    ring_position: Priority = 0
    """For a token ring, whose members hold the lock in turn, the position of the member that held it last."""

    @property
    def address(self) -> PrimitiveKey:
        return self.kind, self.namespace, self.name


class LockTicket(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """The record of one lock holder or waiter. A waiter becomes a holder when it receives a fencing token."""

    number: Count
    """Unique, increasing number of this holder or waiter."""
    kind: str
    namespace: str
    name: str
    lease: str
    owner: str
    keys: list[str]
    """Idempotency keys of the owner's requests for this lock, one per reentrant acquisition."""
    share: Count
    priority: Priority
    """Priority in the wait queue, including any priority inherited from the waiters for this owner's other locks."""
    until: Instant
    """Cluster monotonic time (ms) at which a waiter times out or a holder reaches its maximum hold time. 0 means never.
    """
    delay_ms: Ms
    data: bytes
    principal: str
    since: HlcTimestamp
    fence: FencingToken = 0
    """Fencing token issued when the lock was granted, or 0 while waiting."""
    first: Count = 0
    """ID of the request that created this record.

    A request for several locks creates one record per lock, and its ID is the `number` of the first of them.
    """
    remaining: tuple[str, ...] = ()
    """Names of the locks that the request acquires after this one."""
    hold_ms: Ms = 0
    """Maximum hold time, or 0 for no limit."""
    is_revoked: bool = False
    """Whether an operator has revoked the lock. It stays taken until the holder releases it or its lease ends."""

    @property
    def address(self) -> PrimitiveKey:
        return self.kind, self.namespace, self.name

    @property
    def party(self) -> Party:
        return self.lease, self.owner

    @property
    def identity(self) -> TicketKey:
        """The key used to detect that an owner requests a lock that it already holds or waits for.

        For a semaphore it includes the idempotency key, because each new request acquires additional permits.
        """
        idempotency_key = self.keys[0] if self.kind == "semaphore" else ""
        return *self.address, *self.party, idempotency_key

    @property
    def rank(self) -> tuple[int, int]:
        """Sort key in the wait queue."""
        return -self.priority, self.number


class LockIndex:
    """In-memory index of locks and their holders and waiters. It is rebuilt on restore."""

    def __init__(self) -> None:
        self.holders: Groups[PrimitiveKey, int] = Groups()
        """The `LockTicket.number` of each holder."""
        self.taken: Counts[PrimitiveKey] = Counts()
        """The total number of permits that the holders have."""
        self.waiters: LargeGroups[PrimitiveKey, tuple[int, int]] = LargeGroups()
        """The `LockTicket.rank` of each waiter."""
        self.addresses: SortedSet[PrimitiveKey] = SortedSet()
        """The locks that have holders or waiters."""
        self.by_identity: Lookup[TicketKey, int] = Lookup()
        """Maps each `LockTicket.identity` to the ticket's number, to detect an owner's repeated request for a lock."""
        self.parties: Groups[Party, int] = Groups()
        """For each lock owner, the numbers of its `LockTicket` records."""
        self.revoked: Groups[str, int] = Groups()
        """Maps each client session or task attempt to the numbers of its tickets that an operator has revoked."""
        self.by_request: Groups[int, int] = Groups()
        """The ticket numbers of each request for several locks, keyed by the number of its first ticket."""
        self.timeouts: SortedIndex[tuple[int, int]] = SortedIndex()
        """(due time, `LockTicket.number`) for each waiter with a timeout and each holder with a maximum hold time."""
        self.lock_delays: SortedIndex[tuple[int, PrimitiveKey]] = SortedIndex()
        """(`delayed_until`, address) for each lock that is unavailable because a holder has lost its lease."""
        self.break_expiry: SortedIndex[tuple[int, PrimitiveKey]] = SortedIndex()
        """(expiry time, address) for each record of a forced release."""
        self.ticket_counts: Counts[tuple[str, bool]] = Counts()
        """Number of holders and waiters, keyed by (kind of lock, True for holders or False for waiters)."""
        self.grantable: SortedSet[PrimitiveKey] = SortedSet()
        """The locks, semaphores and elections that their next waiter can acquire now."""

    def is_in_use(self, address: PrimitiveKey) -> bool:
        return address in self.holders or address in self.waiters

    def adjust_primitive(self, primitive: Primitive, change: int) -> None:
        if primitive.delayed_until:
            self.lock_delays.adjust((primitive.delayed_until, primitive.address), change)
        if primitive.broken is not None:
            self.break_expiry.adjust((primitive.broken.until_elapsed, primitive.address), change)

    def adjust_ticket(self, ticket: LockTicket, limit: int, change: int) -> None:
        """Add or remove a holder or waiter. `limit` is the number of permits of its lock or semaphore."""
        address = ticket.address
        number = ticket.number
        # A holder has a fencing token, and a waiter has none yet.
        if ticket.fence:
            self.holders.adjust(address, number, change)
            # A share of 0 means exclusive use, which takes all permits.
            self.taken.adjust(address, change * (ticket.share or limit))
        else:
            self.waiters.adjust(address, ticket.rank, change)
        self.addresses.include(address, self.is_in_use(address))
        # `until` is the time at which a waiter times out, or at which a holder reaches its maximum hold time
        # (`hold_ms`). A holder without that limit still has the `until` of its wait, which no longer applies.
        has_timer = ticket.hold_ms if ticket.fence else ticket.until
        if has_timer:
            self.timeouts.adjust((ticket.until, number), change)
        self.ticket_counts.adjust((ticket.kind, ticket.fence > 0), change)
        self.by_identity.adjust(ticket.identity, number, change)
        self.parties.adjust(ticket.party, number, change)
        if ticket.is_revoked:
            self.revoked.adjust(ticket.lease, number, change)
        # A request for several locks creates one ticket per lock. `first` is the number of its first ticket, and
        # `remaining` has the locks that it acquires next. `by_request` omits the requests for a single lock.
        if ticket.first != number or ticket.remaining:
            self.by_request.adjust(ticket.first, number, change)


def attempt_lease(task: Task) -> str:
    """Return the ID of the lease under which the task's current attempt owns locks."""
    return attempt_owner_id(task.id, task.fence)


GenerationState = Literal["open", "passed", "broken", "timed_out", "cleared"]


class BarrierGeneration(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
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
    """Number of parties that are no longer awaited, because their lease has ended or they have withdrawn."""
    state: GenerationState = "open"
    detail: Detail = ""
    entry_generation: Count = 0
    """For the exit phase of a double barrier, the generation number of the matching entry phase. Otherwise 0."""
    exit_generation: Count = 0
    """For the entry phase of a double barrier, the generation number of the matching exit phase."""

    @property
    def address(self) -> PrimitiveKey:
        return "barrier", self.namespace, self.name

    @property
    def is_current(self) -> bool:
        """Whether a participant that arrives at the barrier now would join this generation (round)."""
        return self.state == "open" or (self.state == "passed" and self.style == "once")


class BarrierArrival(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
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
    """Whether the party has withdrawn or its lease has ended. The barrier no longer awaits it, but it may rejoin."""

    @property
    def address(self) -> PrimitiveKey:
        return "barrier", self.namespace, self.name


OPEN = "open"


class VoteRecord(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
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
    detail: Detail = ""

    @property
    def address(self) -> PrimitiveKey:
        return "vote", self.namespace, self.name

    @property
    def size(self) -> int:
        return len(self.value) + sum([len(voter.name) for voter in self.voters])

    @property
    def tally(self) -> Tally:
        """The current vote counts, weighted if the rule is `weighted`.

        The total includes the voters who have yet to vote.
        """
        weights: Counter[str] = Counter()
        for voter in self.voters:
            weights[self.cast.get(voter.name, "")] += self.weight_of(voter)
        is_veto_missing = any(voter.may_veto and voter.name not in self.cast for voter in self.voters)
        return Tally(weights["yes"], weights["no"], weights["abstain"], weights.total(), is_veto_missing)

    def weight_of(self, voter: Voter) -> int:
        return voter.weight if self.rule == "weighted" else 1


class BarrierIndex:
    """In-memory index of barrier generations, arrivals and votes, rebuilt on restore."""

    def __init__(self) -> None:
        self.current: Lookup[PrimitiveKey, int] = Lookup()
        """The number of each vote, and of the current generation (round) of each barrier."""
        self.addresses: SortedIndex[PrimitiveKey] = SortedIndex()
        """The keys of `current` in order, for listing barriers and votes."""
        self.parties: Lookup[tuple[PrimitiveKey, str], int] = Lookup()
        """Maps (barrier, participant name) to the ID of that participant's arrival record."""
        self.members: Groups[int, int] = Groups()
        """Maps each barrier generation (round) to the IDs of its arrival records."""
        self.count_by_lease: Counts[str] = Counts()
        """Number of barrier arrivals that belong to each client session or task attempt."""
        self.timers: SortedIndex[tuple[int, int]] = SortedIndex()
        """(timeout or deletion time, number) for each generation."""
        self.vote_timers: SortedIndex[tuple[int, int]] = SortedIndex()
        """(timeout or deletion time, number) for each vote."""

    def adjust_generation(self, generation: BarrierGeneration, change: int) -> None:
        if generation.is_current:
            self.adjust_current(generation, change)
        if generation.until:
            self.timers.adjust((generation.until, generation.number), change)

    def adjust_current(self, record: BarrierGeneration | VoteRecord, change: int) -> None:
        self.current.adjust(record.address, record.number, change)
        self.addresses.adjust(record.address, change)

    def adjust_arrival(self, arrival: BarrierArrival, change: int) -> None:
        self.parties.adjust((arrival.address, arrival.party), arrival.number, change)
        self.members.adjust(arrival.generation, arrival.number, change)
        self.count_by_lease.adjust(arrival.lease, change)
