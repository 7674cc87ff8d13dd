"""An in-memory buffer of history rows that are readable but not yet durable.

Invariant: a row stays in the buffer until its transaction commits, so it is always in the buffer or in the database.
"""

from collections.abc import Iterable, Sequence
from itertools import chain

from quorate.node.history.spans import Spans
from quorate.scheduling.model.task import Task, TaskId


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
