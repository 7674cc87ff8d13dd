"""The collections from which indexes are built.

Every log entry checks the first value of many timers and queues, most of which are short. The smallest values are
therefore kept in a plain list that can be read without a method call. The rest overflow into a `SortedList`.

The `adjust` methods add an item if `change` is 1 and remove it if `change` is -1, so that one function describes both
how a record enters the indexes and how it leaves them.

Invariant: iteration order always equals that of `sorted`. All other operations take O(log n).
"""

from array import array
from bisect import bisect_left, bisect_right, insort
from collections.abc import Hashable, Iterator
from itertools import chain
from typing import Any, Generic, Protocol, TypeVar

from sortedcontainers import SortedList

from quorate.scheduling.model.task import TaskId

MAX_HEAD_SIZE = 4_000
"""Maximum length of the head list. It bounds the memory that an insertion or removal has to move."""
REFILL_SIZE = 100
"""Number of values moved from the overflow `SortedList` to the `head` list when `head` becomes empty."""


class Comparable(Protocol):
    def __lt__(self, other: Any, /) -> bool: ...
    def __gt__(self, other: Any, /) -> bool: ...


T = TypeVar("T", bound=Comparable)
K = TypeVar("K", bound=Hashable)
V = TypeVar("V")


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
        """Insert a value. If `head` becomes too long, its upper half moves to the tail."""
        head = self.head
        if self._tail is not None and value > head[-1]:
            self._tail.add(value)
            return
        insort(head, value)
        if len(head) > MAX_HEAD_SIZE:
            self._tail = self._tail or SortedList()
            self._tail.update(head[MAX_HEAD_SIZE // 2 :])
            del head[MAX_HEAD_SIZE // 2 :]

    def remove(self, value: T) -> None:
        """Remove a value. Raise ValueError if it is absent."""
        head = self.head
        if self._tail is not None and value > head[-1]:
            self._tail.remove(value)
            self._tail = self._tail or None  # An empty tail is stored as None.
            return
        # The bisection finds the position, and `index` raises ValueError if the value is absent.
        del head[head.index(value, bisect_left(head, value))]
        # Readers look only at `head`, so it may be empty only if the whole index is.
        if not head and self._tail is not None:
            head.extend([self._tail.pop(0) for _ in range(min(REFILL_SIZE, len(self._tail)))])
            self._tail = self._tail or None

    def adjust(self, value: T, change: int) -> None:
        (self.add if change > 0 else self.remove)(value)

    def bisect_left(self, value: T) -> int:
        """Return the number of values less than `value`."""
        if self._tail is None or not value > self.head[-1]:
            return bisect_left(self.head, value)
        return len(self.head) + int(self._tail.bisect_left(value))

    def irange(self, minimum: T | None, maximum: T | None, *, reverse: bool = False) -> Iterator[T]:
        """Iterate over the values between `minimum` and `maximum`. A bound of None is unlimited."""
        first = 0 if minimum is None else bisect_left(self.head, minimum)
        stop = len(self.head) if maximum is None else bisect_right(self.head, maximum)
        from_head = self.head[first:stop]
        from_tail = () if self._tail is None else self._tail.irange(minimum, maximum, reverse=reverse)
        return chain(from_tail, reversed(from_head)) if reverse else chain(from_head, from_tail)

    def __getitem__(self, position: int) -> T:
        """Return the value at a position. The values of `head` come first, followed by those of the tail."""
        head = self.head
        if self._tail is None:
            return head[position]
        if position < 0:
            position += len(self)
        value: T = head[position] if position < len(head) else self._tail[position - len(head)]
        return value

    def __contains__(self, value: T) -> bool:
        """Search the tail if the value is above all of `head`, and otherwise `head`."""
        head = self.head
        if self._tail is not None and value > head[-1]:
            return value in self._tail
        position = bisect_left(head, value)
        return position < len(head) and head[position] == value

    def __len__(self) -> int:
        return len(self.head) if self._tail is None else len(self.head) + len(self._tail)

    def __iter__(self) -> Iterator[T]:
        return iter(self.head) if self._tail is None else chain(self.head, self._tail)


class SortedSet(SortedIndex[T]):
    """A sorted index without duplicates."""

    __slots__ = ()

    def include(self, value: T, is_member: object) -> None:
        """Add a value if `is_member` is true, and otherwise remove it. Repeating either has no effect."""
        was_member = value in self
        if was_member != bool(is_member):
            (self.remove if was_member else self.add)(value)


class Counts(dict[K, int]):
    """Counts by key, without zeros."""

    def adjust(self, key: K, change: int) -> None:
        count = self[key] = self.get(key, 0) + change
        if not count:
            del self[key]


class Lookup(dict[K, V]):
    """One value for each key."""

    def adjust(self, key: K, value: V, change: int) -> None:
        if change > 0:
            self[key] = value
        else:
            del self[key]


class Groups(dict[K, list[T]]):
    """A sorted, non-empty list of values for each key."""

    def adjust(self, key: K, value: T, change: int) -> None:
        """Add a value to a group if `change` is 1, or remove a value that the group contains if `change` is -1."""
        values = self.setdefault(key, [])
        if change > 0:
            insort(values, value)
        else:
            del values[bisect_left(values, value)]
        if not values:
            del self[key]


class LargeGroups(dict[K, SortedIndex[T]]):
    """`Groups` for keys that can have too many values for a list."""

    def adjust(self, key: K, value: T, change: int) -> None:
        """Add a value to a group if `change` is 1, or remove it if it is -1. An empty group is deleted."""
        if key not in self:
            self[key] = SortedIndex()
        self[key].adjust(value, change)
        if not self[key].head:
            del self[key]


MAX_CHUNK_SIZE = 512
MIN_CHUNK_SIZE = 64
"""A smaller chunk is merged with the next one, because an array keeps its capacity when values are deleted."""


class IdIndex:
    """Task IDs, ordered by a signed 64-bit number.

    The numbers are stored in arrays, so an entry takes about 20 bytes. A dict and a sorted list would take 90.

    The entries are divided into sorted *chunks*, so that an insertion moves few of them. `_numbers[chunk]` and
    `_ids[chunk]` are parallel sequences, and a binary search of `_bounds` finds the chunk for a number.
    """

    __slots__ = ("_bounds", "_ids", "_numbers", "size")

    def __init__(self) -> None:
        self.size = 0
        self._bounds: list[int] = []
        """The lowest number that belongs in each chunk after the first."""
        self._numbers = [array("q")]
        self._ids: list[list[TaskId]] = [[]]

    def get(self, number: int) -> TaskId | None:
        """Return the task that has a number, or None."""
        chunk = bisect_right(self._bounds, number)
        numbers = self._numbers[chunk]
        position = bisect_right(numbers, number) - 1
        return self._ids[chunk][position] if position >= 0 and numbers[position] == number else None

    def add(self, number: int, task: TaskId) -> bool:
        """Add a task. Return False and change nothing if the number is already present."""
        chunk = bisect_right(self._bounds, number)
        numbers = self._numbers[chunk]
        # Sequence numbers arrive in order, so a number that belongs at the end skips the search. Searching an array is
        # slow, because it creates an object for each probe.
        position = len(numbers) if numbers and numbers[-1] < number else bisect_right(numbers, number)
        if position and numbers[position - 1] == number:
            return False
        numbers.insert(position, number)
        self._ids[chunk].insert(position, task)
        self.size += 1
        if len(numbers) > MAX_CHUNK_SIZE:
            self._split(chunk)
        return True

    def discard(self, number: int, task: TaskId) -> None:
        """Remove a number if it belongs to `task`."""
        chunk = bisect_right(self._bounds, number)
        numbers = self._numbers[chunk]
        position = bisect_left(numbers, number)
        if position == len(numbers) or numbers[position] != number or self._ids[chunk][position] != task:
            return
        del numbers[position], self._ids[chunk][position]
        self.size -= 1
        if len(numbers) < MIN_CHUNK_SIZE and chunk < len(self._bounds):
            self._merge_with_next(chunk)

    def _split(self, chunk: int) -> None:
        """Divide a chunk into two halves."""
        numbers = self._numbers[chunk]
        ids = self._ids[chunk]
        middle = len(numbers) // 2
        self._bounds.insert(chunk, numbers[middle])
        self._numbers[chunk : chunk + 1] = numbers[:middle], numbers[middle:]
        self._ids[chunk : chunk + 1] = ids[:middle], ids[middle:]

    def _merge_with_next(self, chunk: int) -> None:
        """Append the next chunk to a small one, and split the result if it is too large."""
        del self._bounds[chunk]
        self._numbers[chunk] += self._numbers.pop(chunk + 1)
        self._ids[chunk] += self._ids.pop(chunk + 1)
        if len(self._numbers[chunk]) > MAX_CHUNK_SIZE:
            self._split(chunk)

    def above(self, number: int) -> Iterator[TaskId]:
        """Iterate over the tasks that have a higher number, in ascending order."""
        chunk = bisect_right(self._bounds, number)
        first = self._ids[chunk][bisect_right(self._numbers[chunk], number) :]
        return chain(first, chain.from_iterable(self._ids[chunk + 1 :]))

    def below(self, number: int) -> Iterator[TaskId]:
        """Iterate over the tasks that have a lower number, in descending order."""
        chunk = bisect_right(self._bounds, number)
        last = self._ids[chunk][: bisect_left(self._numbers[chunk], number)]
        return chain(reversed(last), chain.from_iterable(map(reversed, reversed(self._ids[:chunk]))))
