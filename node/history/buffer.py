"""Track which finished tasks the history has, and buffer the rows that are readable but not yet durable.

Finished tasks are numbered consecutively (`end_seq`), and the history stores the numbers that it has as inclusive
ranges. There is normally one range. A peer that catches up from a snapshot has a gap until it has fetched the missing
tasks from another peer.

Invariants:
- A row stays in the buffer until its transaction commits, so it is always in the buffer or in the database.
- The ranges are sorted, non-empty and not adjacent.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain

from quorate.scheduling.model.task import Task, TaskId


class Spans:
    def __init__(self, spans: list[tuple[int, int]]) -> None:
        self._spans = sorted(spans)

    def __contains__(self, number: int) -> bool:
        at = bisect_right(self._spans, (number, number)) - 1
        candidates = self._spans[max(at, 0) : at + 2]
        return any(first <= number <= last for first, last in candidates)

    def add(self, first: int, last: int) -> None:
        """Add the inclusive range from `first` to `last`."""
        if not self._spans or first > self._spans[-1][1] + 1:
            self._spans.append((first, last))
            return
        disjoint: list[tuple[int, int]] = []
        for span in self._spans:
            if span[1] + 1 < first or span[0] > last + 1:
                disjoint.append(span)
            else:
                first, last = min(first, span[0]), max(last, span[1])
        self._spans = sorted([*disjoint, (first, last)])

    def add_all(self, spans: Sequence[tuple[int, int]]) -> None:
        """Add several ranges in one pass."""
        merged: list[tuple[int, int]] = []
        for first, last in sorted([*self._spans, *spans]):
            if merged and first <= merged[-1][1] + 1:
                merged[-1] = merged[-1][0], max(merged[-1][1], last)
            else:
                merged.append((first, last))
        self._spans = merged

    def complete_to(self) -> int:
        """Return the largest n such that the set contains all of 1 to n."""
        return self._spans[0][1] if self._spans and self._spans[0][0] <= 1 else 0

    def highest(self) -> int:
        """Return the largest number in the set, or 0."""
        return self._spans[-1][1] if self._spans else 0

    def as_list(self) -> list[tuple[int, int]]:
        return list(self._spans)


def merge_spans(sets: Sequence[Spans]) -> Spans:
    """Return the union of the sets."""
    union = Spans([])
    union.add_all([span for spans in sets for span in spans.as_list()])
    return union


def chunk_spans(spans: Sequence[tuple[int, int]], size: int) -> Iterator[list[tuple[int, int]]]:
    """Split ranges into chunks that each cover at most `size` integers."""
    chunk: list[tuple[int, int]] = []
    remaining = size
    for first, end in spans:
        start = first
        while start <= end:
            last = min(end, start + remaining - 1)
            chunk.append((start, last))
            remaining -= last - start + 1
            start = last + 1
            if not remaining:
                yield chunk
                chunk, remaining = [], size
    if chunk:
        yield chunk


class WriteBuffer:
    """Buffered rows. Only the event loop modifies them, but any thread may call `rows()`."""

    def __init__(self) -> None:
        self._by_end: dict[int, Task] = {}
        self._by_id: dict[TaskId, Task] = {}
        self._by_key: dict[tuple[str, str], Task] = {}

    def __len__(self) -> int:
        return len(self._by_end)

    def add(self, rows: Sequence[Task]) -> None:
        for row in rows:
            self._by_end[row.end_seq] = row
            self._index_if_newer(row)

    def remove(self, rows: Sequence[Task]) -> None:
        for row in rows:
            self._by_end.pop(row.end_seq, None)
            if self._by_id.get(row.id) is row:
                del self._by_id[row.id]
            if row.key and self._by_key.get((row.namespace, row.key)) is row:
                del self._by_key[(row.namespace, row.key)]

    def purge(self, spans: Sequence[tuple[int, int]]) -> None:
        """Drop the buffered tasks whose completion sequence number (`end_seq`) is in one of the given ranges."""
        end_seqs: Iterable[int] = chain.from_iterable(range(first, last + 1) for first, last in spans)
        if sum(last - first + 1 for first, last in spans) > len(self._by_end):
            purged = Spans(list(spans))
            end_seqs = [end for end in self._by_end if end in purged]
        self.remove([self._by_end[end] for end in end_seqs if end in self._by_end])

    def find(self, task: TaskId) -> Task | None:
        return self._by_id.get(task)

    def find_key(self, namespace: str, key: str) -> Task | None:
        return self._by_key.get((namespace, key))

    def used_keys(self, namespace: str, keys: Sequence[str]) -> set[str]:
        return {key for key in keys if (namespace, key) in self._by_key}

    def rows(self) -> list[Task]:
        """Return the buffered tasks. For a task that finished more than once, only the latest record is returned."""
        return list(self._by_id.values())  # The copy is atomic under the GIL.

    def _index_if_newer(self, row: Task) -> None:
        same_id = self._by_id.get(row.id)
        if same_id is None or row.end_seq > same_id.end_seq:
            self._by_id[row.id] = row
        if not row.key:
            return
        same_key = self._by_key.get((row.namespace, row.key))
        if same_key is None or (row.seq, row.end_seq) > (same_key.seq, same_key.end_seq):
            self._by_key[(row.namespace, row.key)] = row
