"""A compact sorted map from 64-bit integers to task IDs."""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import chain

from quorate.scheduling.model.task import TaskId

MAX_CHUNK_SIZE = 512
MIN_CHUNK_SIZE = 64
"""A smaller chunk is merged with the next one, because an array keeps its capacity when values are deleted."""


class IdIndex:
    """Task IDs, ordered by a signed 64-bit number.

    The numbers are stored in arrays, so an entry takes about 20 bytes. A dict and a sorted list would take 90.
    """

    __slots__ = ("_bounds", "_ids", "_numbers", "size")

    def __init__(self) -> None:
        self.size = 0
        self._bounds: list[int] = []
        """The lowest number that belongs in each chunk after the first."""
        self._numbers = [array("q")]
        self._ids: list[list[TaskId]] = [[]]

    def get(self, number: int) -> TaskId | None:
        chunk = bisect_right(self._bounds, number)
        numbers = self._numbers[chunk]
        position = bisect_right(numbers, number) - 1
        return self._ids[chunk][position] if position >= 0 and numbers[position] == number else None

    def add(self, number: int, task: TaskId) -> bool:
        """Add a task. Return False and change nothing if the number is already present."""
        chunk = bisect_right(self._bounds, number)
        numbers = self._numbers[chunk]
        # Sequence numbers arrive in order, and searching an array is slow because it creates an object for each probe.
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
        numbers, ids = self._numbers[chunk], self._ids[chunk]
        middle = len(numbers) // 2
        self._bounds.insert(chunk, numbers[middle])
        self._numbers[chunk : chunk + 1] = numbers[:middle], numbers[middle:]
        self._ids[chunk : chunk + 1] = ids[:middle], ids[middle:]

    def _merge_with_next(self, chunk: int) -> None:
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
