"""The records of coordination, and where they are found.

Laws: what stands in a record is replicated, hashed and kept in snapshots; `Lines` is derived from them and never
stored. Whatever changes a place or a primitive takes it out of the lines first and puts it back afterwards. Field order
is the storage format: append only.
"""

from bisect import bisect_left, insort
from collections import Counter
from collections.abc import Hashable
from typing import Annotated, Literal, TypeVar

import msgspec

from quorate.consensus.fsm.records.sorted_index import UniqueSortedIndex
from quorate.scheduling.model.task import Count, HlcTimestamp, Instant, Ms, Task, attempt_owner_id

Address = tuple[str, str, str]
"""(kind, namespace, name) of a primitive."""
Party = tuple[str, str]
"""(life, owner): who has a place."""
TicketKey = tuple[str, str, str, str, str, str]
T = TypeVar("T")
K = TypeVar("K", bound=Hashable)
SessionState = Literal["live", "closed", "expired"]


class ClientSession(msgspec.Struct, array_like=True, gc=False):
    """The life sign of an outside client. One that has ended stays until nothing hangs on it any more."""

    id: str
    ttl_ms: Ms
    expires_elapsed: Instant
    """By its own renewals; a new leader may have given it more (`sessions.ends_at`)."""
    label: str
    principal: str
    since: HlcTimestamp
    state: SessionState = "live"


class ForcedRelease(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """That a person took it from somebody. Remembered until `until_elapsed`."""

    stamp: HlcTimestamp
    principal: str
    reason: str
    owner: str
    fence: Count
    until_elapsed: Instant


class Primitive(msgspec.Struct, array_like=True, gc=False):
    """A lock, a semaphore, an election ...: there while somebody has a place at it, or it remembers something."""

    kind: str
    namespace: str
    name: str
    limit: Count
    """Of the shares held at once."""
    delayed_until: Instant = 0
    """Elapsed ms: until then nobody gets a place, because an owner has died; 0: it does not rest."""
    broken: ForcedRelease | None = None
    """The last time."""
    ring_position: int = 0
    """Of a ring: the priority of the last that had the token."""

    @property
    def address(self) -> Address:
        return self.kind, self.namespace, self.name


class LockTicket(msgspec.Struct, array_like=True, gc=False):
    """What one party has at a primitive: a place in the line, or, with a fence, what it waited for."""

    number: Count
    """Rises with every place given out."""
    kind: str
    namespace: str
    name: str
    lease: str
    owner: str
    keys: list[str]
    """Of the requests that hold it."""
    share: Count
    priority: int
    """Also what was lent to it by those that wait for its party."""
    until: Instant
    """Elapsed ms at which it gives up if it still waits, or, with `hold_ms`, has to let go; 0: never."""
    delay_ms: Ms
    data: bytes
    principal: str
    since: HlcTimestamp
    fence: Count = 0
    """0: it waits."""
    first: Count = 0
    """The number of the first place of the same request: its own unless several are taken together."""
    remaining: tuple[str, ...] = ()
    """What is taken after this one."""
    hold_ms: Ms = 0
    """For how long it may be held; 0: for ever."""

    @property
    def address(self) -> Address:
        return self.kind, self.namespace, self.name

    @property
    def party(self) -> Party:
        return self.lease, self.owner

    @property
    def identity(self) -> TicketKey:
        """What a party has once: permits of a semaphore add up, anything else is held again."""
        return *self.address, *self.party, self.keys[0] if self.kind == "semaphore" else ""

    @property
    def rank(self) -> tuple[int, int]:
        """Where it stands in the line."""
        return -self.priority, self.number


class LimiterRecord(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A rate limiter that has been used (`limiters.py`)."""

    namespace: str
    name: str
    busy_until: Annotated[int, msgspec.Meta(ge=0, le=1 << 62)]
    """Elapsed time in microseconds: when all that was let through would be done at its rate."""


class WaitQueue:
    """Who is at one primitive."""

    __slots__ = ("held", "taken", "waiting")

    def __init__(self) -> None:
        self.held: list[int] = []
        """Numbers of the places that hold, lowest first."""
        self.taken = 0
        """Their shares together."""
        self.waiting: UniqueSortedIndex[tuple[int, int]] | None = None
        """Ranks; only while somebody waits: most locks are never waited for."""


class LockIndex:
    """Places by what they are looked for by."""

    def __init__(self) -> None:
        self.queues: dict[Address, WaitQueue] = {}
        self.addresses: UniqueSortedIndex[Address] = UniqueSortedIndex()
        self.by_identity: dict[TicketKey, int] = {}
        self.parties: dict[Party, list[int]] = {}
        """The places of each party, by number."""
        self.by_lease: dict[str, list[int]] = {}
        """What hangs on each life: places, and arrivals at barriers."""
        self.by_request: dict[int, list[int]] = {}
        """Places of one request, by the number of its first, while there are several."""
        self.timeouts: UniqueSortedIndex[tuple[int, int]] = UniqueSortedIndex()
        """(elapsed ms, number) of places that wait, or may be held only so long."""
        self.lock_delays: UniqueSortedIndex[tuple[int, Address]] = UniqueSortedIndex()
        self.break_expiry: UniqueSortedIndex[tuple[int, Address]] = UniqueSortedIndex()
        """(elapsed ms until which it is remembered that it was broken, address)."""
        self.expiring: UniqueSortedIndex[tuple[int, str]] = UniqueSortedIndex()
        """(elapsed ms by its own renewals, id) of live sessions."""
        self.orphans: UniqueSortedIndex[int] = UniqueSortedIndex()
        """Places and arrivals whose life has ended."""
        self.ticket_counts: Counter[tuple[str, bool]] = Counter()
        """How many places there are of each (kind, held rather than waiting)."""
        self.grantable: UniqueSortedIndex[Address] = UniqueSortedIndex()
        """Where the next in line can be granted what it waits for."""

    def add_session(self, session: ClientSession) -> None:
        if session.state == "live":
            self.expiring.add((session.expires_elapsed, session.id))

    def remove_session(self, session: ClientSession) -> None:
        """The reverse, before the record changes; as the following one."""
        self.expiring.discard((session.expires_elapsed, session.id))

    def add_primitive(self, primitive: Primitive) -> None:
        if primitive.delayed_until:
            self.lock_delays.add((primitive.delayed_until, primitive.address))
        if primitive.broken is not None:
            self.break_expiry.add((primitive.broken.until_elapsed, primitive.address))

    def remove_primitive(self, primitive: Primitive) -> None:
        self.lock_delays.discard((primitive.delayed_until, primitive.address))
        if primitive.broken is not None:
            self.break_expiry.discard((primitive.broken.until_elapsed, primitive.address))

    def attach_to_lease(self, life: str, number: int) -> None:
        """What has that number goes when `life` ends. "": it hangs on nothing."""
        if life:
            insort(self.by_lease.setdefault(life, []), number)

    def detach_from_lease(self, life: str, number: int) -> None:
        if life:
            _remove_number(self.by_lease, life, number)

    def attach(self, place: LockTicket, limit: int) -> None:
        """A place has come, or has changed. `limit`: of its primitive."""
        line = self.queues.get(place.address)
        if line is None:
            line = self.queues[place.address] = WaitQueue()
            self.addresses.add(place.address)
        if place.fence:
            insort(line.held, place.number)
            line.taken += place.share or limit
            if place.hold_ms:
                self.timeouts.add((place.until, place.number))
        else:
            if line.waiting is None:
                line.waiting = UniqueSortedIndex()
            line.waiting.add(place.rank)
            if place.until:
                self.timeouts.add((place.until, place.number))
        self.ticket_counts[place.kind, place.fence > 0] += 1
        self.by_identity[place.identity] = place.number
        insort(self.parties.setdefault(place.party, []), place.number)
        self.attach_to_lease(place.lease, place.number)
        if place.first != place.number or place.remaining:
            insort(self.by_request.setdefault(place.first, []), place.number)

    def detach(self, place: LockTicket, limit: int) -> None:
        """The reverse, before the record changes."""
        line = self.queues[place.address]
        if place.fence:
            del line.held[bisect_left(line.held, place.number)]
            line.taken -= place.share or limit
            self.timeouts.discard((place.until, place.number))
        elif line.waiting is not None:
            line.waiting.discard(place.rank)
            self.timeouts.discard((place.until, place.number))
            if not line.waiting.head:
                line.waiting = None
        if not line.held and line.waiting is None:
            del self.queues[place.address]
            self.addresses.discard(place.address)
        figure = place.kind, place.fence > 0
        self.ticket_counts[figure] -= 1
        if not self.ticket_counts[figure]:
            del self.ticket_counts[figure]
        del self.by_identity[place.identity]
        _remove_number(self.parties, place.party, place.number)
        self.detach_from_lease(place.lease, place.number)
        if place.first in self.by_request:
            _remove_number(self.by_request, place.first, place.number)


def attempt_lease(task: Task) -> str:
    """What its current attempt's places hang on."""
    return attempt_owner_id(task.id, task.fence)


def _remove_number(lists: dict[K, list[int]], key: K, number: int) -> None:
    numbers = lists[key]
    del numbers[bisect_left(numbers, number)]
    if not numbers:
        del lists[key]
