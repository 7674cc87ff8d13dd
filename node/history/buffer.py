"""Track which finished tasks the history has, and buffer the rows that are readable but not yet durable.

Finished tasks are numbered consecutively (`end_seq`), and the history stores the numbers that it has as inclusive
ranges. There is normally one range. A peer that catches up from a snapshot has a gap until it has fetched the missing
tasks from another peer.

Invariants:
- A row stays in the buffer until its transaction commits, so it is always in the buffer or in the database.
- The ranges are sorted, non-empty and not adjacent.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain

from quorate.scheduling.model.history import ArchivedRecord, HistoryRow
from quorate.scheduling.model.task import Task, TaskId, UniqueKey, unique_key_of


class Spans:
    """A set of integers, stored as inclusive `ranges`."""

    def __init__(self, spans: Iterable[tuple[int, int]] = ()) -> None:
        self.ranges: list[tuple[int, int]] = []
        self.add(spans)

    def __contains__(self, number: int) -> bool:
        at = bisect_left(self.ranges, (number + 1,))
        return at > 0 and number <= self.ranges[at - 1][1]

    def add(self, spans: Iterable[tuple[int, int]]) -> None:
        merged: list[tuple[int, int]] = []
        for first, last in sorted([*self.ranges, *spans]):
            if merged and first <= merged[-1][1] + 1:
                merged[-1] = merged[-1][0], max(merged[-1][1], last)
            else:
                merged.append((first, last))
        self.ranges = merged

    def complete_to(self) -> int:
        """Return the largest n such that the set contains all of 1 to n."""
        return self.ranges[0][1] if self.ranges and self.ranges[0][0] <= 1 else 0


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
                chunk = []
                remaining = size
    if chunk:
        yield chunk


class WriteBuffer:
    """Buffered rows. Only the event loop modifies them, but any thread may call `rows()`."""

    def __init__(self) -> None:
        self._by_end: dict[int, HistoryRow] = {}
        self.by_name: dict[str, ArchivedRecord] = {}
        self.by_id: dict[TaskId, Task] = {}
        self.by_key: dict[tuple[str, str], Task] = {}
        self.by_unique_key: dict[UniqueKey, dict[int, Task]] = {}
        """The rows that have each unique key, by `end_seq`."""

    def __len__(self) -> int:
        return len(self._by_end)

    def get(self, end_seq: int) -> HistoryRow | None:
        return self._by_end.get(end_seq)

    def add(self, rows: Sequence[HistoryRow]) -> None:
        for row in rows:
            self._by_end[row.end_seq] = row
            if isinstance(row, ArchivedRecord):
                if row.name and row.end_seq >= self.by_name.get(row.name, row).end_seq:
                    self.by_name[row.name] = row
                continue
            if row.id not in self.by_id or row.end_seq > self.by_id[row.id].end_seq:
                self.by_id[row.id] = row
            same_key = self.by_key.setdefault((row.namespace, row.key), row) if row.key else row
            if (row.seq, row.end_seq) > (same_key.seq, same_key.end_seq):
                self.by_key[row.namespace, row.key] = row
            unique_key = row.options and unique_key_of(row)
            if unique_key:
                self.by_unique_key.setdefault(unique_key, {})[row.end_seq] = row

    def remove(self, rows: Sequence[HistoryRow]) -> None:
        for row in rows:
            self._by_end.pop(row.end_seq, None)
            if isinstance(row, ArchivedRecord):
                if self.by_name.get(row.name) is row:
                    del self.by_name[row.name]
                continue
            if self.by_id.get(row.id) is row:
                del self.by_id[row.id]
            if row.key and self.by_key.get((row.namespace, row.key)) is row:
                del self.by_key[(row.namespace, row.key)]
            unique_key = row.options and unique_key_of(row)
            if unique_key and unique_key in self.by_unique_key:
                self.by_unique_key[unique_key].pop(row.end_seq, None)
                if not self.by_unique_key[unique_key]:
                    del self.by_unique_key[unique_key]

    def purge(self, spans: Sequence[tuple[int, int]]) -> None:
        """Drop the buffered tasks whose completion sequence number (`end_seq`) is in one of the given ranges."""
        end_seqs: Iterable[int] = chain.from_iterable(range(first, last + 1) for first, last in spans)
        if sum(last - first + 1 for first, last in spans) > len(self._by_end):
            purged = Spans(spans)
            end_seqs = [end for end in self._by_end if end in purged]
        self.remove([self._by_end[end] for end in end_seqs if end in self._by_end])

    def rows(self) -> list[Task]:
        """Return the buffered tasks. For a task that finished more than once, only the latest record is returned."""
        return list(self.by_id.values())  # The copy is atomic under the GIL.

    def list_in_order(self) -> list[HistoryRow]:
        """Return the rows of both kinds, ordered by `end_seq`."""
        return [self._by_end[end_seq] for end_seq in sorted(self._by_end)]

    def records(self) -> list[ArchivedRecord]:
        return [row for row in self._by_end.values() if isinstance(row, ArchivedRecord)]
