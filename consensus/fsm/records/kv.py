"""The record of a kept value, and where values are found by name.

Law: the index is derived, never stored: rebuilt as records of a snapshot come.
"""

from bisect import insort
from collections.abc import Iterator
from itertools import islice, takewhile
from typing import Protocol

import msgspec
from sortedcontainers import SortedList

from quorate.consensus.fsm.records.sorted_index import UniqueSortedIndex
from quorate.scheduling.model.task import Count, HlcTimestamp, Instant

ValueKey = tuple[str, str]
"""(namespace, key)."""


class PreviousVersion(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What a value was before."""

    version: Count
    stamp: HlcTimestamp
    value: bytes


class KvRecord(msgspec.Struct, array_like=True, gc=False):
    namespace: str
    key: str
    value: bytes
    """JSON."""
    version: Count
    stamp: HlcTimestamp
    task: str
    """The one whose attempt wrote it; "": written from outside."""
    principal: str
    until: Instant = 0
    """Elapsed ms at which it goes; 0: not by itself."""
    session: str = ""
    """With whose end it goes."""
    keep_versions: Count = 0
    """So many older contents."""
    previous: tuple[PreviousVersion, ...] = ()
    """The latest first."""

    @property
    def address(self) -> ValueKey:
        return self.namespace, self.key

    @property
    def size(self) -> int:
        """What it counts towards the limit; more than 0 whatever it is."""
        return len(self.key) + len(self.value) + 1 + sum(len(one.value) + 1 for one in self.previous)


class SortedStrings(Protocol):
    """What we use of `sortedcontainers.SortedList`, which has no types of its own."""

    def add(self, value: str, /) -> None: ...
    def remove(self, value: str, /) -> None: ...
    def irange(self, minimum: str | None, maximum: str | None, inclusive: tuple[bool, bool], /) -> Iterator[str]: ...
    def __len__(self) -> int: ...


class KvIndex:
    """Names in order, and sums."""

    def __init__(self) -> None:
        self.size = 0
        self._keys: dict[str, SortedStrings] = {}
        self.expiring: UniqueSortedIndex[tuple[int, ValueKey]] = UniqueSortedIndex()
        """(elapsed ms, key) of those that go by themselves."""
        self.by_lease: dict[str, list[ValueKey]] = {}
        """By the session with which they go, sorted."""
        self.orphans: UniqueSortedIndex[ValueKey] = UniqueSortedIndex()
        """Those whose session has ended."""

    def add(self, value: KvRecord) -> None:
        self.size += value.size
        if value.until:
            self.expiring.add((value.until, value.address))
        if value.session:
            insort(self.by_lease.setdefault(value.session, []), value.address)
        keys = self._keys.get(value.namespace)
        if keys is None:
            keys = self._keys[value.namespace] = SortedList()
        keys.add(value.key)

    def remove(self, value: KvRecord) -> None:
        """The reverse of `add`, before the record goes."""
        self.size -= value.size
        if value.until:
            self.expiring.discard((value.until, value.address))
        if value.session:
            self.orphans.discard(value.address)
            owned = self.by_lease[value.session]
            owned.remove(value.address)
            if not owned:
                del self.by_lease[value.session]
        keys = self._keys[value.namespace]
        keys.remove(value.key)
        if not keys:
            del self._keys[value.namespace]

    def keys_in(self, namespace: str) -> int:
        return len(self._keys.get(namespace, ()))

    def select(self, namespace: str, prefix: str, after: str, limit: int) -> list[str]:
        """The first `limit` keys with this prefix behind `after`, in order."""
        keys = self._keys.get(namespace)
        if keys is None:
            return []
        # Behind a cursor, or at the prefix itself: whichever comes later.
        found = keys.irange(after, None, (False, True)) if after >= prefix else keys.irange(prefix, None, (True, True))
        return list(islice(takewhile(lambda key: key.startswith(prefix), found), limit))
