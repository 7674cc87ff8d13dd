"""An in-memory replacement for the SQLite database that stores finished tasks.

Only its observable behavior is simulated: rows are readable at once and become durable in order after a delay.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import copy
from typing import NamedTuple

from quorate.netsim.world.disk import HANG_POLL_S, CallLater
from quorate.scheduling.model.history import ArchivedRecord, HistoryPage, HistoryRow, RetentionFloor
from quorate.scheduling.model.task import Task, TaskId, UniqueKey, unique_key_of

ROW_BYTES = 200
"""The size of a row without its payload."""


class SimHistoryView(NamedTuple):
    """The rows of a history at one moment, by `end_seq`."""

    rows: Mapping[int, HistoryRow]
    purged_rows: Mapping[int, HistoryRow]
    """The rows that await their deletion. As in SQLite, they take up room in a page, but are not returned."""

    def read_page(self, after_end: int, upto_end: int, limit_bytes: int) -> HistoryPage:
        rows: list[HistoryRow] = []
        for end in range(after_end + 1, upto_end + 1):
            if end in self.rows:
                rows.append(self.rows[end])
            if (row := self.rows.get(end) or self.purged_rows.get(end)) is not None:
                limit_bytes -= _size_of(row) + ROW_BYTES
                if limit_bytes <= 0:
                    return HistoryPage(rows, after_end, end)
        return HistoryPage(rows, after_end, upto_end)

    def held_bytes(self) -> int:
        return 0

    def close(self) -> None:
        """Do nothing, because the view is a copy."""


class SimHistory:
    """The task history of one host. Call `restart` when its process restarts."""

    def __init__(self, schedule: CallLater) -> None:
        self._schedule = schedule
        self.flush_s = 0.02
        self.prunes = False
        """Whether expired rows are deleted. A real history may keep them for some time, and the peer must hide them."""
        self._floor: RetentionFloor | None = None
        self.hangs: list[object] = []
        """The active faults that keep rows from becoming durable."""
        self.appended: dict[int, HistoryRow] = {}
        """Every row that was appended, even if it was deleted or lost later. The hosts of a simulation share it."""
        self._rows: dict[int, HistoryRow] = {}
        self._by_id: dict[TaskId, Task] = {}
        self._by_key: dict[tuple[str, str], Task] = {}
        self._by_name: dict[str, ArchivedRecord] = {}
        self._applied = 0
        self._last_end = 0
        self._durable_end = 0
        self._durable_index = 0
        self._complete_to = 0
        self._boot_id = 0
        self._flushing = False
        self._purged: set[int] = set()
        self._unflushed_purges: dict[int, HistoryRow] = {}
        """Purged rows whose deletion has not been flushed yet."""

    def restart(self) -> None:
        """Discard all changes that were not flushed."""
        self._boot_id += 1
        self._flushing = False
        self._floor = None
        self._rows.update(self._unflushed_purges)
        self._unflushed_purges = {}
        self._purged = set()
        self._rows = {end: row for end, row in self._rows.items() if end <= self._durable_end}
        self._last_end = self._durable_end
        self._complete_to = min(self._complete_to, self._durable_end)
        self._applied = self._durable_index
        self._reindex()

    def wipe(self) -> None:
        kept = {name: getattr(self, name) for name in ("hangs", "appended", "prunes")}
        self.__init__(self._schedule)  # type: ignore[misc]  # resets every attribute
        vars(self).update(kept)

    def restore(self, rows: Sequence[HistoryRow], end_seq: int, index: int) -> None:
        """Fill an empty history with the rows of a backup, and record that it is complete up to `end_seq`."""
        self.fill(HistoryPage(list(rows), 0, end_seq))
        self._last_end = end_seq
        self._applied = index
        self.flush()

    def take_image(self) -> Callable[[], None]:
        """Copy the database, and return a function that puts the copy back. Call `restart` after that."""
        environment = ("_schedule", "_boot_id", "flush_s", "hangs", "appended")
        image = {name: copy(value) for name, value in vars(self).items() if name not in environment}
        return lambda: vars(self).update({name: copy(value) for name, value in image.items()})

    def _reindex(self) -> None:
        self._by_id = {}
        self._by_key = {}
        self._by_name = {}
        for _, row in sorted(self._rows.items()):
            self._index(row)

    def _index(self, row: HistoryRow) -> None:
        if isinstance(row, Task):
            self._by_id[row.id] = row
            if row.key:
                self._by_key[row.namespace, row.key] = row
        elif row.name and row.end_seq >= self._by_name.get(row.name, row).end_seq:
            self._by_name[row.name] = row

    # --- History port

    def append(self, index: int, rows: Sequence[HistoryRow]) -> None:  # noqa: ARG002 - `advance` records the index
        self.appended.update({row.end_seq: row for row in rows})
        self._insert(rows)
        if rows and self._complete_to >= rows[0].end_seq - 1:
            self._complete_to = max(self._complete_to, rows[-1].end_seq)

    def advance(self, index: int) -> None:
        self._applied = max(self._applied, index)
        if not self._flushing:
            self._flushing = True
            self._schedule(self.flush_s, self._flush, self._boot_id)

    def _flush(self, boot_id: int) -> None:
        if boot_id != self._boot_id:
            return
        if self.hangs:
            self._schedule(HANG_POLL_S, self._flush, boot_id)
            return
        self._flushing = False
        self.flush()

    def flush(self) -> None:
        """Make all changes durable at once."""
        if self._floor is not None:
            self._rows = {end: row for end, row in self._rows.items() if self._floor.retains(row)}
            self._floor = None
            self._reindex()
        self._durable_end = self._last_end
        self._durable_index = self._applied
        self._unflushed_purges = {}

    def readable_index(self) -> int:
        return self._durable_index

    def expedite(self) -> None:
        """Leave the time of the flush to the simulation, which models a slow disk with it."""

    def backlog(self) -> int:
        return self._last_end - self._durable_end

    def backlog_bytes(self) -> int:
        unflushed = map(self._rows.get, range(self._durable_end + 1, self._last_end + 1))
        return sum([_size_of(row) for row in unflushed if row is not None])

    def prune(self, floor: RetentionFloor) -> None:
        """Delete the expired rows with the next flush, if `prunes` is set."""
        if self.prunes:
            self._floor = floor._replace(end_seqs=dict(floor.end_seqs))

    def unavailable_reason(self) -> str:
        return ""

    def find(self, task: TaskId) -> Task | None:
        return self._by_id.get(task)

    def find_key(self, namespace: str, key: str) -> Task | None:
        return self._by_key.get((namespace, key))

    def find_unique_key(self, key: UniqueKey) -> Task | None:
        rows = [row for row in self._by_id.values() if unique_key_of(row) == key]
        return max(rows, key=lambda row: row.end_seq, default=None)

    def find_record(self, name: str) -> ArchivedRecord | None:
        return self._by_name.get(name)

    def find_record_at(self, end_seq: int) -> ArchivedRecord | None:
        row = self._rows.get(end_seq)
        return row if isinstance(row, ArchivedRecord) else None

    def records_of(self, task: TaskId, after_end: int, limit: int) -> list[ArchivedRecord]:
        records = [row for _, row in sorted(self._rows.items()) if isinstance(row, ArchivedRecord)]
        return [row for row in records if row.task == task and row.name and row.end_seq > after_end][:limit]

    def used_names(self, names: Sequence[str]) -> set[str]:
        return self._by_name.keys() & names

    def used_keys(self, namespace: str, keys: Sequence[str]) -> set[str]:
        return {key for key in keys if (namespace, key) in self._by_key}

    def read_page(self, after_end: int, upto_end: int, limit_bytes: int) -> HistoryPage:
        return SimHistoryView(self._rows, self._unflushed_purges).read_page(after_end, upto_end, limit_bytes)

    def open_view(self) -> SimHistoryView:
        return SimHistoryView(dict(self._rows), dict(self._unflushed_purges))

    def latest_rows(self) -> Iterable[Task]:
        """Return the latest row of each finished task."""
        return self._by_id.values()

    def last_end(self) -> int:
        return self._complete_to

    def discard_after(self, end_seq: int, index: int, replayed_after: int) -> None:  # noqa: ARG002 - it has no files
        self._durable_end, self._durable_index = min(self._durable_end, end_seq), min(self._durable_index, index)
        self.restart()

    def fill(self, page: HistoryPage) -> None:
        if page.after_end <= self._complete_to:
            self._complete_to = max(self._complete_to, page.upto_end)
        self._insert(page.rows)

    def _insert(self, rows: Sequence[HistoryRow]) -> None:
        for row in rows:
            if row.end_seq in self._purged:
                continue
            self._rows[row.end_seq] = row
            self._last_end = max(self._last_end, row.end_seq)
            self._index(row)
        self._complete()

    def purge(self, spans: Sequence[tuple[int, int]]) -> None:
        for first, last in spans:
            for end in range(first, last + 1):
                self._purged.add(end)
                row = self._rows.pop(end, None)
                if row is not None and end <= self._durable_end:
                    self._unflushed_purges[end] = row
            self._last_end = max(self._last_end, last)
        self._complete()
        self._reindex()
        self.advance(self._applied)

    def _complete(self) -> None:
        while self._complete_to + 1 in self._rows or self._complete_to + 1 in self._purged:
            self._complete_to += 1


def _size_of(row: HistoryRow) -> int:
    return len(row.args) + len(row.result or b"") if isinstance(row, Task) else len(row.data)
