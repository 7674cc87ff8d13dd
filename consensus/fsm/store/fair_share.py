"""Weighted fair sharing between namespaces and queues: start-time fair queueing (Goyal, Vin and Cheng, 1996).

A member is a namespace or queue, and it is active while it has ready tasks. A grant is the start of one of its tasks.

Invariants:
- Each member has a virtual time, which every grant advances by `SCALE / weight`. The member with the lowest virtual
  time goes first.
- The clock is the highest virtual start time of any grant. A member that becomes active starts no earlier than the
  clock, so it earns no credit while idle. A new member waits for at most one grant to each other member.
- An active member that could not be served, for example because no peer had its handlers, can catch up by at most
  `MAX_LAG`.

Virtual times and the clock are stored as integers, and everything else is derived. Virtual times do not advance while
only one member is active.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from heapq import heappop, heappush
from typing import Generic, Protocol, TypeVar

from quorate.consensus.fsm.records.resources import ShareKey, VirtualTime
from quorate.consensus.fsm.records.sorted_index import SortedIndex
from quorate.consensus.fsm.store.tables import StateTable

SCALE = 1_000_000
"""The amount that starting one task adds to the usage counter (virtual time) of a namespace or queue.

The amount is divided by the weight. It is large enough to keep rounding errors small for weights up to 1,000.
"""
MAX_LAG = 4 * SCALE
SORT_COST = 8
"""Sorting a member takes about as long as skipping this many in the index."""
IDLE_DROP_BATCH = 16
"""Maximum number of fair-share records deleted at once when no namespace or queue has ready tasks any more."""

Shares = StateTable[ShareKey, VirtualTime]


class ShareMember(Protocol):
    """A namespace or queue that has ready tasks."""

    name: str
    virtual_time: int


C = TypeVar("C", bound=ShareMember)


class FairScheduler(Generic[C]):
    """Shares task starts fairly between namespaces or, if `namespace` is given, between that namespace's queues."""

    __slots__ = ("_active", "_clock_key", "_idle", "_namespace", "_shares", "clock", "members")

    def __init__(self, shares: Shares, namespace: str | None) -> None:
        self._shares = shares
        self._namespace = namespace
        self._clock_key = ("clock", "", "") if namespace is None else ("queue_clock", namespace, "")
        """The key under which `shares`, the replicated table of virtual times, stores `clock`."""
        self.clock = 0
        """The highest virtual time at which a task has started. A member that becomes active starts no earlier."""
        self.members: dict[str, C] = {}
        """The namespaces or queues that have ready tasks, by name."""
        self._active: SortedIndex[tuple[int, str]] = SortedIndex()
        """The namespaces or queues that have ready tasks, as (virtual time, name), least served first.

        The index stays empty while only one has ready tasks, because there is nothing to choose between.
        """
        self._idle: SortedIndex[tuple[int, str]] = SortedIndex()
        """(virtual time, name) of each idle namespace or queue that has recently used more than its share."""

    def add(self, member: C, is_loading: bool = False) -> None:
        """Start scheduling a namespace or queue that now has ready tasks.

        With `is_loading`, a snapshot is being restored and the virtual times may not be loaded yet, so `restore` sets
        and indexes them later.
        """
        self.members[member.name] = member
        if is_loading:
            return
        # The virtual time measures how much a member has been served. A member starts at the clock, unless it was ahead
        # of the clock when it became idle and still is. Only the members in `_idle` have a stored time to resume from.
        recorded = self._stored_time(self._key(member.name)) if self._idle.head else 0
        if recorded:
            self._idle.remove((recorded, member.name))
        member.virtual_time = max(recorded, self.clock)
        if member.virtual_time != recorded:
            self._store_time(self._key(member.name), member.virtual_time)
        if len(self.members) == 2:
            # Competition begins, so the first member must be indexed too.
            self._index_members()
        elif self._active.head:  # The index is empty while this is the only member.
            self._active.add((member.virtual_time, member.name))

    def _index_members(self) -> None:
        for member in self.members.values():
            self._active.add((member.virtual_time, member.name))

    def remove(self, member: C) -> None:
        """Stop scheduling a namespace or queue that has no more ready tasks.

        A member whose virtual time is ahead of the clock has used more than its share. Its stored time is kept, or it
        could shed that usage by being idle for a moment. Any other member will restart at the clock.
        """
        del self.members[member.name]
        if self._active.head:
            self._active.remove((member.virtual_time, member.name))
            if len(self.members) == 1:  # A single member competes with nobody, and is not indexed.
                self._active = SortedIndex()
        if member.virtual_time > self.clock:
            self._idle.add((member.virtual_time, member.name))
        elif member.virtual_time:  # A time of 0 is not stored, so there is nothing to delete.
            self._shares.drop(self._key(member.name))
        if not self.members and (self.clock or self._idle.head):
            # No member has ready tasks, so past usage no longer matters and its records can be deleted. One call
            # deletes a limited number, to keep the log entry cheap. The clock is reset only after the last of them,
            # because the stored times are compared with it.
            for _ in range(min(IDLE_DROP_BATCH, len(self._idle))):
                self._drop_first_idle()
            if not self._idle.head and self.clock:
                self.clock = 0
                self._shares.drop(self._clock_key)

    def _drop_first_idle(self) -> None:
        """Forget the idle member with the lowest virtual time."""
        virtual_time, name = self._idle.head[0]
        self._idle.remove((virtual_time, name))
        self._shares.drop(self._key(name))

    def charge(self, member: C, weight: int) -> None:
        """Count one started task against the fair share of a namespace or queue, by advancing its virtual time."""
        if len(self.members) < 2:
            return
        start = max(member.virtual_time, self.clock - MAX_LAG)  # This limits how far a member can catch up.
        self._active.remove((member.virtual_time, member.name))
        member.virtual_time = start + SCALE // weight
        self._active.add((member.virtual_time, member.name))
        self._store_time(self._key(member.name), member.virtual_time)
        if start > self.clock:
            self.clock = start
            self._store_time(self._clock_key, start)
        # Forget the idle members whose virtual time the clock has reached, but at most two, to keep each start cheap.
        for _ in range(2):
            if self._idle.head and self._idle.head[0][0] <= self.clock:
                self._drop_first_idle()

    def iter_keys(
        self, names: Collection[str], keys_of: Callable[[C], Iterator[int]], weight_of: Callable[[str], int]
    ) -> Iterator[int]:
        """Lazily yield the sort keys of the named members' tasks, in the order in which fair sharing starts them.

        `keys_of` yields the keys of one member in their own order, and `weight_of` returns the weight for a member's
        name.
        """
        if len(names) == 1:
            (only,) = names
            return keys_of(self.members[only])
        return self._merge_keys(self._order(names), keys_of, weight_of)

    def _order(self, names: Collection[str]) -> Iterable[tuple[int, str]]:
        """Return (virtual time, name) of the named members, which must be active, least served first."""
        # `_active` has all active members in this order, but sorting a few names is cheaper than filtering it.
        if SORT_COST * len(names) < len(self.members):
            return sorted([(self.members[name].virtual_time, name) for name in names])
        return (member for member in self._active if member[1] in names)

    def _merge_keys(
        self, order: Iterable[tuple[int, str]], keys_of: Callable[[C], Iterator[int]], weight_of: Callable[[str], int]
    ) -> Iterator[int]:
        """Yield the sort keys of several members' ready tasks, as if each task were granted when it is yielded.

        `order` has the members, least served first. Each is examined only when its turn comes, so that taking a few
        keys is cheap however many members there are.

        The heap has (simulated virtual time, name, next key, remaining keys) of each member that has been examined. The
        real virtual times do not change.
        """
        heap: list[tuple[int, str, int, Iterator[int]]] = []

        def push(virtual_time: int, name: str, keys: Iterator[int]) -> None:
            """Put a member on the heap with its next key, unless it has no more keys."""
            if (key := next(keys, None)) is not None:
                heappush(heap, (virtual_time, name, key, keys))

        def pop_before(limit: tuple[float, str]) -> Iterator[int]:
            """Yield the keys whose turn comes before that of the member whose (virtual time, name) is `limit`."""
            while heap and heap[0][:2] < limit:
                virtual_time, name, key, keys = heappop(heap)
                yield key
                push(virtual_time + SCALE // weight_of(name), name, keys)

        for virtual_time, name in order:
            start = max(virtual_time, self.clock - MAX_LAG)
            yield from pop_before((start, name))
            push(start, name, keys_of(self.members[name]))
        yield from pop_before((float("inf"), ""))

    def restore(self) -> None:
        """Load the fair-queueing counters (virtual times) from the records of a restored snapshot."""
        self.clock = self._stored_time(self._clock_key)
        for member in self.members.values():
            member.virtual_time = self._stored_time(self._key(member.name))
        if len(self.members) > 1:  # A single member competes with nobody, and is not indexed.
            self._index_members()

    def restore_if_idle(self, name: str, virtual_time: int) -> None:
        """Note the restored virtual time of a namespace or queue, unless it has ready tasks."""
        if name not in self.members:
            self._idle.add((virtual_time, name))

    @property
    def is_empty(self) -> bool:
        """Whether the scheduler holds no state and can be discarded."""
        return not (self.members or self.clock or self._idle.head)

    def _stored_time(self, key: ShareKey) -> int:
        share = self._shares.records.get(key)
        return 0 if share is None else share.virtual_time

    def _store_time(self, key: ShareKey, virtual_time: int) -> None:
        self._shares.put(VirtualTime(*key, virtual_time))

    def _key(self, name: str) -> ShareKey:
        return ("namespace", name, "") if self._namespace is None else ("queue", self._namespace, name)
