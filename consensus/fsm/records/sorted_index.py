"""Sorted collections with fast access to the smallest value.

Every log entry checks the first value of many timers and queues, most of which are short. The smallest values are
therefore kept in a plain list that can be read without a method call. The rest overflow into a `SortedList`.

Invariant: iteration order always equals that of `sorted`. All other operations take O(log n).
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any, Generic, Protocol, TypeVar

from sortedcontainers import SortedList

MAX_HEAD_SIZE = 1_000
"""Maximum length of the head list. At this size an insertion or removal takes about 0.1 microseconds."""
REFILL_SIZE = 100
"""Number of values moved from the overflow `SortedList` to the `head` list when `head` becomes empty."""


class Comparable(Protocol):
    def __lt__(self, other: Any, /) -> bool: ...
    def __gt__(self, other: Any, /) -> bool: ...


T = TypeVar("T", bound=Comparable)


class SortedIndex(Generic[T]):
    """A sorted list that exposes its smallest values as `head`."""

    __slots__ = ("_tail", "head")

    def __init__(self) -> None:
        self.head: list[T] = []
        """The smallest values (read-only).

        The list object is never replaced, so callers may keep a reference to it.
        """
        self._tail: SortedList | None = None
        """Values greater than every value in `head`, or None if there are none."""

    def add(self, value: T) -> None:
        head = self.head
        if self._tail is not None and value > head[-1]:
            self._tail.add(value)
            return
        insort(head, value)
        if len(head) > MAX_HEAD_SIZE:
            self._spill_to_tail()

    def remove(self, value: T) -> None:
        """Remove a value. Raise ValueError if it is absent."""
        head = self.head
        if self._tail is not None and value > head[-1]:
            self._tail.remove(value)
            self._tail = self._tail or None
            return
        del head[head.index(value, bisect_left(head, value))]
        if not head and self._tail is not None:
            self._refill_head(self._tail)

    def _spill_to_tail(self) -> None:
        greater = self.head[MAX_HEAD_SIZE // 2 :]
        del self.head[MAX_HEAD_SIZE // 2 :]
        if self._tail is None:
            self._tail = SortedList(greater)
        else:
            self._tail.update(greater)

    def _refill_head(self, tail: SortedList) -> None:
        self.head.extend([tail.pop(0) for _ in range(min(REFILL_SIZE, len(tail)))])
        self._tail = tail or None

    def bisect_left(self, value: T) -> int:
        """Return the number of values less than `value`."""
        if self._tail is None or not value > self.head[-1]:
            return bisect_left(self.head, value)
        return len(self.head) + int(self._tail.bisect_left(value))

    def irange(
        self,
        minimum: T | None,
        maximum: T | None,
        inclusive: tuple[bool, bool] = (True, True),
        *,
        reverse: bool = False,
    ) -> Iterator[T]:
        """Iterate over the values between `minimum` and `maximum`. A bound of None is unlimited."""
        head, (with_minimum, with_maximum) = self.head, inclusive
        first = 0 if minimum is None else (bisect_left if with_minimum else bisect_right)(head, minimum)
        stop = len(head) if maximum is None else (bisect_right if with_maximum else bisect_left)(head, maximum)
        from_head, from_tail = head[first:stop], iter(())
        if self._tail is not None:
            from_tail = self._tail.irange(minimum, maximum, inclusive, reverse=reverse)
        return chain(from_tail, reversed(from_head)) if reverse else chain(from_head, from_tail)

    def __getitem__(self, position: int) -> T:
        head = self.head
        if self._tail is None:
            return head[position]
        if position < 0:
            position += len(self)
        value: T = head[position] if position < len(head) else self._tail[position - len(head)]
        return value

    def __len__(self) -> int:
        return len(self.head) if self._tail is None else len(self.head) + len(self._tail)

    def __iter__(self) -> Iterator[T]:
        return iter(self.head) if self._tail is None else chain(self.head, self._tail)


class UniqueSortedIndex(SortedIndex[T]):
    """A sorted set. Adding a duplicate or discarding an absent value has no effect."""

    __slots__ = ()

    def add(self, value: T) -> None:
        if value not in self:
            super().add(value)

    def discard(self, value: T) -> None:
        if value in self:
            self.remove(value)

    def update(self, values: Iterable[T]) -> None:
        for value in values:
            self.add(value)

    def __contains__(self, value: T) -> bool:
        head = self.head
        if self._tail is not None and value > head[-1]:
            return value in self._tail
        position = bisect_left(head, value)
        return position < len(head) and head[position] == value
