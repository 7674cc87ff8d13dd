"""Weighted fair shares between those that have ready tasks: start-time fair queueing (Goyal, Vin and Cheng, 1996).

Law: each has a virtual time, `passed`, which every grant moves on by `SCALE / weight`; the least goes first. Who
becomes active goes on at the clock, which is the start of the latest grant, or later if it is still ahead from before;
so nobody saves up what it did not need, and a newcomer waits for one grant of each of the others at most. Who could
not be served although it was active (no peer has its handlers) may catch up `LAG` grants, not more.

`passed` and the clock are stored, as integers; all else here is derived. While only one is active nothing is reckoned.
"""

from collections.abc import Callable, Iterable, Iterator
from heapq import heappop, heappush, heapreplace
from typing import Generic, Protocol, TypeVar

from quorate.consensus.fsm.records.namespaces import ShareKey, VirtualTime
from quorate.consensus.fsm.records.sorted_index import SortedIndex
from quorate.consensus.fsm.store.tables import StateTable

SCALE = 1_000_000
"""Of virtual time, for one grant at weight 1; weights up to 1,000 divide it without much rounding."""
MAX_LAG = 4 * SCALE
IDLE_DROP_BATCH = 16
"""Virtual times dropped when nobody is active any more: then nobody is owed anything. Not all at once."""

Shares = StateTable[ShareKey, VirtualTime]


class ShareMember(Protocol):
    """A namespace or a queue that has ready tasks."""

    name: str
    virtual_time: int


C = TypeVar("C", bound=ShareMember)


class FairScheduler(Generic[C]):
    """Those that share: all namespaces, or the queues of one (`namespace`)."""

    __slots__ = ("_active", "_idle", "_namespace", "_shares", "clock", "members")

    def __init__(self, shares: Shares, namespace: str | None) -> None:
        self._shares = shares
        self._namespace = namespace
        self.clock = 0
        self.members: dict[str, C] = {}
        """Those that have ready tasks."""
        self._active: SortedIndex[tuple[int, str]] = SortedIndex()
        """(passed, name) of the members, if there are several."""
        self._idle: SortedIndex[tuple[int, str]] = SortedIndex()
        """(passed, name) of those that have none, and are ahead of the clock."""

    # --- who has ready tasks
    def add(self, child: C) -> None:
        """It has ready tasks again."""
        recorded = self._recorded(child.name) if self._idle.head else 0
        if recorded:
            self._idle.remove((recorded, child.name))
        child.virtual_time = max(recorded, self.clock)
        if child.virtual_time != recorded:
            self._record(child.name, child.virtual_time)
        self.members[child.name] = child
        if len(self.members) == 2:
            self._index_members()
        elif self._active.head:
            self._active.add((child.virtual_time, child.name))

    def _index_members(self) -> None:
        for member in self.members.values():
            self._active.add((member.virtual_time, member.name))

    def remove(self, child: C) -> None:
        """It has none any more."""
        del self.members[child.name]
        if self._active.head:
            self._active.remove((child.virtual_time, child.name))
            if len(self.members) == 1:
                self._active = SortedIndex()
        if child.virtual_time > self.clock:
            self._idle.add((child.virtual_time, child.name))
        elif child.virtual_time:
            self._shares.drop(self._key(child.name))
        if not self.members and (self.clock or self._idle.head):
            self._reset_idle()

    def _reset_idle(self) -> None:
        for _ in range(min(IDLE_DROP_BATCH, len(self._idle))):
            self._drop_first_idle()
        if not self._idle.head and self.clock:
            self.clock = 0
            self._shares.drop(self._clock_key())

    def _drop_first_idle(self) -> None:
        first = self._idle.head[0]
        self._idle.remove(first)
        self._shares.drop(self._key(first[1]))

    # --- whose turn it is
    def charge(self, child: C, weight: int) -> None:
        """A task of this member is granted."""
        if len(self.members) < 2:
            return
        start = max(child.virtual_time, self.clock - MAX_LAG)
        self._active.remove((child.virtual_time, child.name))
        child.virtual_time = start + SCALE // weight
        self._active.add((child.virtual_time, child.name))
        self._record(child.name, child.virtual_time)
        if start > self.clock:
            self.clock = start
            self._put(self._clock_key(), start)
        for _ in range(2):
            if self._idle.head and self._idle.head[0][0] <= self.clock:
                self._drop_first_idle()

    def iter_keys(self, keys_of: Callable[[C], Iterator[int]], weight_of: Callable[[str], int]) -> Iterator[int]:
        """The keys of the members' tasks, as if they were granted one after the other. Members are looked at when it
        is their turn."""
        if len(self.members) == 1:
            for only in self.members.values():
                return keys_of(only)
        return self._merge_keys(keys_of, weight_of)

    def _merge_keys(self, keys_of: Callable[[C], Iterator[int]], weight_of: Callable[[str], int]) -> Iterator[int]:
        floor = self.clock - MAX_LAG
        line: Iterable[tuple[int, str]] = iter(self._active)
        begun: list[tuple[int, str, int, Iterator[int]]] = []
        for passed, name in line:
            while begun and begun[0][:2] < (max(passed, floor), name):
                yield from self._next(begun, weight_of)
            keys = keys_of(self.members[name])
            first = next(keys, None)
            if first is not None:
                heappush(begun, (max(passed, floor), name, first, keys))
        while begun:
            yield from self._next(begun, weight_of)

    @staticmethod
    def _next(begun: list[tuple[int, str, int, Iterator[int]]], weight_of: Callable[[str], int]) -> Iterator[int]:
        passed, name, key, keys = begun[0]
        yield key
        following = next(keys, None)
        if following is None:
            heappop(begun)
        else:
            heapreplace(begun, (passed + SCALE // weight_of(name), name, following, keys))

    # --- the records
    def restore(self) -> None:
        """From the records, after a restore: the members are known, their virtual times are not yet."""
        clock = self._shares.records.get(self._clock_key())
        self.clock = 0 if clock is None else clock.virtual_time
        for member in self.members.values():
            member.virtual_time = self._recorded(member.name)
        if len(self.members) > 1:
            self._index_members()

    def restore_idle(self, name: str, passed: int) -> None:
        if name not in self.members:
            self._idle.add((passed, name))

    @property
    def is_empty(self) -> bool:
        """Nothing would be lost with it."""
        return not (self.members or self.clock or self._idle.head)

    def _recorded(self, name: str) -> int:
        share = self._shares.records.get(self._key(name))
        return 0 if share is None else share.virtual_time

    def _record(self, name: str, passed: int) -> None:
        self._put(self._key(name), passed)

    def _put(self, key: ShareKey, passed: int) -> None:
        share = self._shares.records.get(key)
        if share is None:
            self._shares.put(key, VirtualTime(*key, passed))
        else:
            self._shares.touch(key)
            share.virtual_time = passed

    def _key(self, name: str) -> ShareKey:
        return ("namespace", name, "") if self._namespace is None else ("queue", self._namespace, name)

    def _clock_key(self) -> ShareKey:
        return ("clock", "", "") if self._namespace is None else ("clock of queues", self._namespace, "")
