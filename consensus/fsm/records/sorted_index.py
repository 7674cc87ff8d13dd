"""Values in ascending order, the least of them at hand.

Law: what `sorted` would give, at any time. All but iteration takes O(log n), however many there are.

Lanes, timers and lines are asked for their first value in every entry, and nearly always hold few: those stand in a
plain list, which is read without a call. What does not fit there is kept by `sortedcontainers`.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any, Generic, Protocol, TypeVar

from sortedcontainers import SortedList

MAX_HEAD_SIZE = 1_000
"""At hand: a value more or less among them is a matter of a tenth of a microsecond."""
REFILL_SIZE = 100
"""That many close up when the last of those at hand has gone: seldom, and not for long."""


class Comparable(Protocol):
    def __lt__(self, other: Any, /) -> bool: ...
    def __gt__(self, other: Any, /) -> bool: ...


T = TypeVar("T", bound=Comparable)


class SortedIndex(Generic[T]):
    __slots__ = ("_tail", "head")

    def __init__(self) -> None:
        self.head: list[T] = []
        """The least values, for reading: the first one, and whether there are any. It is this list for ever."""
        self._tail: SortedList | None = None
        """Those greater than all of these, if there are any."""

    def add(self, value: T) -> None:
        head = self.head
        if self._tail is not None and value > head[-1]:
            self._tail.add(value)
            return
        insort(head, value)
        if len(head) > MAX_HEAD_SIZE:
            self._spill_to_tail()

    def remove(self, value: T) -> None:
        """ValueError if it is not there."""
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

    def _refill_head(self, behind: SortedList) -> None:
        self.head.extend([behind.pop(0) for _ in range(min(REFILL_SIZE, len(behind)))])
        self._tail = behind or None

    def bisect_left(self, value: T) -> int:
        """How many are less."""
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
        """Those from `minimum` up to `maximum`. None: without a bound."""
        head, (with_minimum, with_maximum) = self.head, inclusive
        first = 0 if minimum is None else (bisect_left if with_minimum else bisect_right)(head, minimum)
        beyond = len(head) if maximum is None else (bisect_right if with_maximum else bisect_left)(head, maximum)
        near, far = head[first:beyond], iter(())
        if self._tail is not None:
            far = self._tail.irange(minimum, maximum, inclusive, reverse=reverse)
        return chain(far, reversed(near)) if reverse else chain(near, far)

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
    """Each value once, however often it is added or discarded."""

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
        at = bisect_left(head, value)
        return at < len(head) and head[at] == value
