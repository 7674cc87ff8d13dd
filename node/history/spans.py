"""A set of integers stored as inclusive ranges.

Finished tasks are numbered consecutively (`end_seq`), and the task history uses this set to track which of them it has.
There is normally one range. A peer that catches up from a snapshot has a gap until it has fetched the missing tasks
from another peer.

Invariant: the ranges are sorted, non-empty and not adjacent.
"""

from bisect import bisect_right
from collections.abc import Iterator, Sequence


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
