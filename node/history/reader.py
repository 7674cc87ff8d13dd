"""Read finished tasks from the history database, and translate task filters into SQL queries.

Invariants:
- A record is returned only if its checksum matches.
- Every query ends its read transaction before returning, unless `begin_transaction` was called.
- A lookup by ID or key that a changed index entry has misled raises `CorruptHistoryError`.
- The SQL consists only of constants, and all user input is bound as parameters. Unused conditions are omitted and the
  query names the index that is expected to match the fewest rows.
"""

import sqlite3
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from itertools import islice
from pathlib import Path
from typing import NamedTuple, TypeVar

import msgspec
from msgspec.structs import astuple

from quorate.consensus.fsm import SeqRange, TaskFilter, payload_bytes
from quorate.consensus.fsm.queries.tasks import CallFilter
from quorate.node.history.buffer import Spans
from quorate.node.history.database import (
    CorruptHistoryError,
    checksum_of,
    corruption_error,
    open_for_reading,
    translate_error,
    translate_errors,
)
from quorate.node.history.failures import FailureQuery, build_failure_query
from quorate.scheduling.messages import MESSAGE_TAG
from quorate.scheduling.model.history import ArchivedRecord, HistoryPage, HistoryRow, RetentionFloor, decode_row
from quorate.scheduling.model.lifecycle import DEPENDENCY_ERROR, DEPENDENCY_FAILED, is_skipped
from quorate.scheduling.model.task import State, Task, TaskId, UniqueKey, unique_key_of

SqlValue = str | int | bytes
_CODED = msgspec.msgpack.encode(MESSAGE_TAG)
_HAS_LABEL = "EXISTS (SELECT 1 FROM label WHERE name = ? AND value = ? AND label.seq = ended.seq)"
_IS_IN_SHARE = (
    "NOT EXISTS (SELECT 1 FROM (VALUES {}) WHERE column1 = is_failure AND column2 = namespace AND column3 >= end_seq)"
)
_IS_SKIPPED = f"state = 'failed' AND instr(reason, '{DEPENDENCY_FAILED}') = 1"
_COUNT_SELECTED = """
SELECT count(*), CAST(group_concat(end_seq) FILTER (WHERE is_uncertain) AS BLOB),
    count(*) FILTER (WHERE is_skipped), CAST(group_concat(end_seq) FILTER (WHERE is_uncertain AND is_skipped) AS BLOB)
FROM ({})
"""


def build_list_query(
    task_filter: TaskFilter, window: SeqRange, floor: RetentionFloor
) -> tuple[str, tuple[SqlValue, ...]]:
    """Return the SQL and parameters that select `(checksum, record)` for the matching tasks, in index order.

    The query also selects some expired tasks and, for a search or a retry, tasks that only their records can rule
    out. The caller must filter them out.
    """
    selection, values = _build_selection(task_filter, window, floor)
    order = "DESC" if window.order == "newest" else "ASC"
    return f"SELECT checksum, record {selection} ORDER BY seq {order}", values


class CountQuery(NamedTuple):
    """Selects the retained tasks that match a filter and have finished up to the completion `last_end_seq`."""

    task_filter: TaskFilter
    floor: RetentionFloor
    last_end_seq: int
    limit: int | None = None
    """The count may stop after this many of the newest tasks, including those that await their deletion."""

    @property
    def needs_records(self) -> bool:
        """Whether the filter has criteria that the columns of the table cannot decide."""
        given = self.task_filter
        has_scoped_link = given.lineage_scope is not None and (given.parent or given.root)
        return bool(given.search or given.failed_call or given.ids is not None or has_scoped_link)


class EndedCount(NamedTuple):
    """The result of a `CountQuery`. The `total` includes the `skipped` tasks."""

    total: int = 0
    skipped: int = 0
    is_truncated: bool = False
    """Whether the count has stopped early, so that both numbers are lower bounds."""

    def including(self, rows: Iterable[Task], last_end_seq: int) -> "EndedCount":
        """Return the sum of this count and the rows that have finished up to the completion `last_end_seq`."""
        are_skipped = [is_skipped(row.state, row.reason) for row in rows if row.end_seq <= last_end_seq]
        return EndedCount(self.total + len(are_skipped), self.skipped + sum(are_skipped), self.is_truncated)


def _build_count_query(query: CountQuery, uncertain: tuple[int, int]) -> tuple[str, tuple[SqlValue, ...]]:
    """Return the SQL and parameters that count the tasks, and list the `end_seq` of those in the uncertain range.

    The four columns are the count and the list of all tasks, and then those of the skipped tasks.
    """
    floor = query.floor
    selection, values = _build_selection(query.task_filter, SeqRange(), floor)
    sql = f"SELECT end_seq, end_seq BETWEEN ? AND ? AS is_uncertain, {_IS_SKIPPED} AS is_skipped {selection}"
    sql += " AND end_seq <= ? AND (is_failure OR ended_age > ?)"
    values = (*uncertain, *values, query.last_end_seq, floor.history_age)
    shares: list[tuple[SqlValue, ...]] = [(*share, end_seq) for share, end_seq in floor.end_seqs.items() if end_seq]
    if shares:
        sql += " AND (end_seq > ? OR " + _IS_IN_SHARE.format(",".join(["(?, ?, ?)"] * len(shares))) + ")"
        values += (max(floor.end_seqs.values()), *[value for share in shares for value in share])
    if query.limit is not None:
        sql += " ORDER BY seq DESC LIMIT ?"
        values += (query.limit,)
    return _COUNT_SELECTED.format(sql), values


def _count_excluded(listed: bytes | None, excluded: Spans) -> int:
    """Return how many numbers in a comma-separated list are excluded."""
    return sum(int(end_seq) in excluded for end_seq in listed.split(b",")) if listed else 0


def _build_selection(
    task_filter: TaskFilter, window: SeqRange, floor: RetentionFloor
) -> tuple[str, tuple[SqlValue, ...]]:
    """Return the `FROM` and `WHERE` clauses for a filter, and their parameters."""
    index = _choose_index(task_filter)
    labels = task_filter.labels
    source = f"ended INDEXED BY {index}"
    conditions = list(_conditions(task_filter, window, floor))
    if labels and index == "ended_by_seq":
        # CROSS JOIN makes SQLite walk the first label's tasks in order, so that it can stop when the page is full.
        source = f"label CROSS JOIN {source} USING (seq)"
        conditions.append(("name = ? AND value = ?", labels[0]))
        labels = labels[1:]
    conditions += [(_HAS_LABEL, label) for label in labels]
    where = " AND ".join([condition for condition, _ in conditions])
    return f"FROM {source} WHERE {where}", tuple([value for _, part in conditions for value in part])


def _choose_index(task_filter: TaskFilter) -> str:
    """Choose an index. SQLite has no statistics here, and cannot know that failures are rarer than a handler."""
    candidates = (
        ("ended_by_parent", task_filter.parent is not None),
        ("ended_by_root", task_filter.root is not None),
        ("ended_by_failure_group", task_filter.failure_group is not None and not task_filter.includes_skipped),
        ("ended_retried", task_filter.retried),
        ("ended_by_schedule", task_filter.schedule is not None),
        ("ended_by_error", task_filter.error is not None),
        ("ended_workflows", task_filter.workflows and task_filter.handler is None and not task_filter.labels),
        ("ended_by_state", task_filter.state not in (None, State.SUCCEEDED) or task_filter.selects_failures),
        ("ended_by_seq", bool(task_filter.labels)),
        ("ended_by_handler", task_filter.handler is not None),
        ("ended_by_queue", task_filter.queue not in (None, "default")),
        ("ended_by_namespace", task_filter.namespace not in (None, "default")),
    )
    return next((index for index, usable in candidates if usable), "ended_by_seq")


def _build_failure_condition(task_filter: TaskFilter) -> tuple[str, tuple[SqlValue, ...]]:
    condition = "failure_group <> ''"
    group = task_filter.failure_group
    if group is not None and task_filter.includes_skipped:
        condition += f" AND (failure_group = ? OR error = '{DEPENDENCY_ERROR}')"
    elif group is not None:
        condition += " AND failure_group = ?"
    return f"state = 'failed' AND state <> 'succeeded' AND {condition}", () if group is None else (group,)


def _conditions(
    task_filter: TaskFilter, window: SeqRange, floor: RetentionFloor
) -> Iterator[tuple[str, tuple[SqlValue, ...]]]:
    yield "seq > ? AND seq < ?", (window.above, window.below)
    yield "ended_age > ?", (floor.failure_age,)
    for column, value, unindexed in (
        ("namespace", task_filter.namespace, "default"),
        ("queue", task_filter.queue, "default"),
        ("state", None if task_filter.state is None else task_filter.state.value, "succeeded"),
        ("handler", task_filter.handler, None),
        ("reason", task_filter.reason, None),
        ("schedule", task_filter.schedule, ""),
        ("parent", task_filter.parent, ""),
        ("root", task_filter.root, ""),
        ("error", task_filter.error, ""),
    ):
        if value is not None:
            yield f"{column} = ?", (value,)
        # A partial index leaves out a column's most common value. SQLite uses it only if the query does so too.
        if value is not None and unindexed not in (None, value):
            yield f"{column} <> '{unindexed}'", ()
    if task_filter.workflows:
        yield "workflow_role <> ''", ()
    if task_filter.omits_child_workflows:
        yield "workflow_role = 'top_level'", ()
    if task_filter.search is not None:
        # The wording of a coded error is not in the record.
        yield "(instr(record, ?) OR error <> '' AND instr(record, ?))", (task_filter.search.encode(), _CODED)
    if task_filter.selects_failures:
        yield _build_failure_condition(task_filter)
    if task_filter.retried:
        yield "retried", ()
    for text in filter(None, astuple(task_filter.failed_call or CallFilter())):
        yield "instr(record, ?)", (text.encode(),)
    for comparison, at_ms in (
        ("submitted_ms < ?", task_filter.submitted_before_ms),
        ("submitted_ms > ?", task_filter.submitted_after_ms),
        ("ended_ms < ?", task_filter.ended_before_ms),
        ("ended_ms > ?", task_filter.ended_after_ms),
    ):
        if at_ms is not None:
            yield comparison, (at_ms,)


LIST_BYTES = 4 * 1024 * 1024
"""A listing ends with the task at which its payload exceeds this size."""
SCAN_BYTES = 2 * 1024 * 1024
MAX_END_SEQ = 2**63 - 1

_BY_ID = "SELECT checksum, record FROM ended {} WHERE id = ?"
_BY_KEY = """
SELECT checksum, record FROM ended {} WHERE namespace = ? AND key = ? AND key <> ''
ORDER BY seq DESC, end_seq DESC LIMIT 1
"""
_BY_UNIQUE_KEY = """
SELECT checksum, record FROM ended {} WHERE namespace = ? AND handler = ? AND unique_key = ? AND unique_key <> ''
AND end_seq < ? ORDER BY end_seq DESC LIMIT 1
"""
_USED_KEYS = "SELECT key FROM ended {} WHERE namespace = ? AND key <> '' AND key IN ({})"
_SCAN = "NOT INDEXED"
_DAMAGED_ID_ENTRY = """
SELECT NOT EXISTS (SELECT 1 FROM ended NOT INDEXED WHERE end_seq = entry.end_seq AND id = entry.id)
FROM ended AS entry INDEXED BY ended_by_id WHERE id {} ?1 ORDER BY id {} LIMIT 1
"""
_DAMAGED_KEY_ENTRY = """
SELECT NOT EXISTS (
    SELECT 1 FROM ended NOT INDEXED
    WHERE end_seq = entry.end_seq AND namespace = entry.namespace AND key = entry.key AND seq = entry.seq
) FROM ended AS entry INDEXED BY ended_by_key WHERE key <> '' AND (namespace, key) {0} (?1, wanted.column1)
ORDER BY namespace {1}, key {1}, seq {1} LIMIT 1
"""
_DAMAGED_NAME_ENTRY = """
SELECT NOT EXISTS (SELECT 1 FROM archived NOT INDEXED WHERE end_seq = entry.end_seq AND name = entry.name)
FROM archived AS entry INDEXED BY archived_by_name WHERE name <> '' AND name {} ?1 ORDER BY name {} LIMIT 1
"""
_DAMAGE_NEAR_ID, _DAMAGE_NEAR_KEY, _DAMAGE_NEAR_NAME = (
    f"({entry.format('<', 'DESC')}) OR ({entry.format('>=', 'ASC')})"
    for entry in (_DAMAGED_ID_ENTRY, _DAMAGED_KEY_ENTRY, _DAMAGED_NAME_ENTRY)
)
"""Conditions that compare the two index entries around a searched value with their rows.

A binary search that a changed entry has misled ends next to that entry, whether or not it was looking for it.
"""
_CHECK_ID = f"SELECT 1 WHERE {_DAMAGE_NEAR_ID}"
_CHECK_NAME = f"SELECT 1 WHERE {_DAMAGE_NEAR_NAME}"
_CHECK_KEYS = f"SELECT 1 FROM (VALUES {{}}) AS wanted WHERE {_DAMAGE_NEAR_KEY} LIMIT 1"  # noqa: S608 - only constants
_COUNT = "SELECT count(seq) FROM ended INDEXED BY {}"
_COUNTS_MATCH = """
SELECT count(*) = (SELECT count(id) FROM ended INDEXED BY ended_by_id)
    AND total(key <> '') = (SELECT count(*) FROM ended INDEXED BY ended_by_key WHERE key <> '')
FROM ended NOT INDEXED
"""
_KEYS_PER_QUERY = 500
_BY_END = "SELECT checksum, record FROM ended WHERE end_seq = ?"
_BETWEEN = """
SELECT checksum, record, end_seq FROM ended WHERE end_seq > ?1 AND end_seq <= ?2
UNION ALL SELECT checksum, record, end_seq FROM archived WHERE end_seq > ?1 AND end_seq <= ?2 ORDER BY end_seq
"""
_SALVAGE = {
    "ended": "SELECT checksum, CAST(record AS BLOB), end_seq FROM ended WHERE end_seq > ? ORDER BY end_seq",
    "archived": "SELECT checksum, CAST(record AS BLOB), end_seq FROM archived WHERE end_seq > ? ORDER BY end_seq",
}
_RECORD_BY_END = "SELECT checksum, record FROM archived WHERE end_seq = ?"
_RECORD_BY_NAME = "SELECT checksum, record FROM archived {} WHERE name = ? AND name <> '' ORDER BY end_seq DESC LIMIT 1"
_RECORDS_OF_TASK = """
SELECT checksum, record FROM archived INDEXED BY archived_by_task WHERE task = ? AND name <> '' AND task <> ''
AND end_seq > ? ORDER BY end_seq
"""
_USED_NAMES = "SELECT name FROM archived {} WHERE name <> '' AND name IN ({})"
_RECORD_COUNTS_MATCH = """
SELECT total(name <> '') = (SELECT count(*) FROM archived INDEXED BY archived_by_name WHERE name <> '')
FROM archived NOT INDEXED
"""
_COUNT_RECORDS = "SELECT count(namespace) FROM archived INDEXED BY archived_by_share"
_decode_task = msgspec.msgpack.Decoder(Task).decode
_decode_archived = msgspec.msgpack.Decoder(ArchivedRecord).decode

Row = TypeVar("Row", bound=HistoryRow)


def take_bytes(rows: Iterable[Row], limit_bytes: int) -> list[Row]:
    """Return the first rows, up to and including the one at which their payload exceeds `limit_bytes`."""
    taken = []
    for row in rows:
        taken.append(row)
        limit_bytes -= payload_bytes(row)
        if limit_bytes < 0:
            break
    return taken


def is_full_page(rows: Sequence[Task], limit: int) -> bool:
    """Return whether a listing has reached its `limit` or `LIST_BYTES`, so that more tasks may match."""
    return len(rows) >= limit or sum(map(payload_bytes, rows)) > LIST_BYTES


class HistoryReader:
    """A read connection, used by one thread at a time. Any query can raise HistoryError."""

    def __init__(self, path: Path, connection: sqlite3.Connection | None = None) -> None:
        self._path = path
        self._connection = connection or open_for_reading(path)

    def find(self, task: TaskId, *, scan: bool = False) -> Task | None:
        """Look up a task by ID. With `scan`, this and the next three methods read the table instead of an index."""
        found = self._fetch_task(_BY_ID.format(_SCAN if scan else ""), (task,))
        if not scan and (self._execute(_CHECK_ID, (task,)) if found is None else found.id != task):
            raise self._index_error("ended_by_id")
        return found

    def find_key(self, namespace: str, key: str, *, scan: bool = False) -> Task | None:
        found = self._fetch_task(_BY_KEY.format(_SCAN if scan else ""), (namespace, key))
        if not scan:
            self._check_keys(namespace, [key])
            if found is not None and (found.namespace, found.key) != (namespace, key):
                raise self._index_error("ended_by_key")
        return found

    def find_unique_key(self, key: UniqueKey, below_end: int, *, scan: bool = False) -> Task | None:
        source = _SCAN if scan else "INDEXED BY ended_by_unique_key"
        found = self._fetch_task(_BY_UNIQUE_KEY.format(source), (*key, below_end))
        if found is not None and unique_key_of(found) != key:
            raise self._index_error("ended_by_unique_key")
        return found

    def find_record(self, name: str, *, scan: bool = False) -> ArchivedRecord | None:
        found = self._fetch_record(_RECORD_BY_NAME.format(_SCAN if scan else "INDEXED BY archived_by_name"), (name,))
        if not scan and (self._execute(_CHECK_NAME, (name,)) if found is None else found.name != name):
            raise self._index_error("archived_by_name")
        return found

    def find_record_at(self, end_seq: int) -> ArchivedRecord | None:
        return self._fetch_record(_RECORD_BY_END, (end_seq,))

    def records_of(self, task: TaskId, after_end: int) -> Generator[ArchivedRecord, None, None]:
        """Yield the named records of a task in order. Close the iterator to end the read transaction."""
        with self._cursor(_RECORDS_OF_TASK, (task, after_end)) as cursor:
            for checksum, record in cursor:
                yield self._decode(_decode_archived, checksum, record)

    def used_names(self, names: Sequence[str], *, scan: bool = False, verify: bool = False) -> set[str]:
        """Return the names that archived records have. `verify` has the same meaning as for `used_keys`."""
        if verify and not scan and any(self._execute(_CHECK_NAME, (name,)) for name in names):
            raise self._index_error("archived_by_name")
        used: set[str] = set()
        for start in range(0, len(names), _KEYS_PER_QUERY):
            part = names[start : start + _KEYS_PER_QUERY]
            sql = _USED_NAMES.format(_SCAN if scan else "INDEXED BY archived_by_name", ",".join("?" * len(part)))
            used.update([str(row[0]) for row in self._execute(sql, tuple(part))])
        return used

    def used_keys(self, namespace: str, keys: Sequence[str], *, scan: bool = False, verify: bool = False) -> set[str]:
        """Return the keys that tasks have. `verify` also checks the index around each key, which is slower."""
        used: set[str] = set()
        for start in range(0, len(keys), _KEYS_PER_QUERY):
            part = keys[start : start + _KEYS_PER_QUERY]
            if verify and not scan:
                self._check_keys(namespace, part)
            sql = _USED_KEYS.format(_SCAN if scan else "", ",".join("?" * len(part)))
            used.update([str(row[0]) for row in self._execute(sql, (namespace, *part))])
        return used

    def _check_keys(self, namespace: str, keys: Sequence[str]) -> None:
        values = ",".join([f"(?{number})" for number in range(2, len(keys) + 2)])
        if self._execute(_CHECK_KEYS.format(values), (namespace, *keys)):
            raise self._index_error("ended_by_key")

    def _index_error(self, index: str) -> CorruptHistoryError:
        return corruption_error(self._path, f"the index {index} does not match the table")

    def id_at(self, end_seq: int) -> str | None:
        found = self._execute("SELECT id FROM ended WHERE end_seq = ?", (end_seq,))
        return str(found[0][0]) if found else None

    def read_page(self, after_end: int, upto_end: int, limit_bytes: int) -> HistoryPage:
        """Return a range of rows. The page ends after about `limit_bytes`, but never before the first row."""
        rows: list[HistoryRow] = []
        with self._cursor(_BETWEEN, (after_end, upto_end)) as cursor:
            for checksum, record, _ in cursor:
                rows.append(self._decode(decode_row, checksum, record))
                limit_bytes -= len(record)
                if limit_bytes <= 0:
                    upto_end = rows[-1].end_seq
                    break
        if rows and upto_end <= after_end:  # The caller would read the same page forever.
            raise corruption_error(self._path, "the stored tasks are out of order")
        return HistoryPage(rows, after_end, upto_end)

    def scan(self) -> Iterator[list[HistoryRow]]:
        """Yield all rows in batches, and thereby verify their checksums. Each batch has its own transaction."""
        after_end = 0
        while after_end < MAX_END_SEQ:
            page = self.read_page(after_end, MAX_END_SEQ, SCAN_BYTES)
            yield list(page.rows)
            after_end = page.upto_end

    def salvage(self) -> Iterator[list[HistoryRow]]:
        """Yield the intact rows of a damaged database in batches. Some rows next to an unreadable page are skipped."""
        for sql in _SALVAGE.values():
            after_end = 0
            leap = 1
            while after_end < MAX_END_SEQ:
                rows, scanned_to = self._salvage_batch(sql, after_end)
                if rows:
                    yield rows
                if scanned_to > after_end:
                    after_end = scanned_to
                    leap = 1
                else:  # A page is unreadable, and nothing tells how many rows it has.
                    after_end += leap
                    leap += 1 + leap // 8

    def _salvage_batch(self, sql: str, after_end: int) -> tuple[list[HistoryRow], int]:
        """Return the next intact rows, and the `end_seq` up to which the table could be read."""
        rows: list[HistoryRow] = []
        size_bytes = 0
        with suppress(CorruptHistoryError), self._cursor(sql, (after_end,)) as cursor:
            for checksum, record, end_seq in cursor:
                # A damaged key could be far too high, so the next batch follows the last intact record.
                with suppress(CorruptHistoryError):
                    if (row := self._decode(decode_row, checksum, record or b"")).end_seq == end_seq > after_end:
                        rows.append(row)
                        after_end = end_seq
                        size_bytes += len(record)
                if size_bytes >= SCAN_BYTES:
                    return rows, after_end
            return rows, MAX_END_SEQ
        return rows, after_end

    def query(self, task_filter: TaskFilter, window: SeqRange, limit: int, floor: RetentionFloor) -> list[Task]:
        """Return up to `limit` matching tasks that have not expired, in the sort order that `window` specifies."""
        with self._cursor(*build_list_query(task_filter, window, floor)) as cursor:
            rows = (self._decode(_decode_task, checksum, record) for checksum, record in cursor)
            return take_bytes(islice(filter(task_filter.matches, filter(floor.retains, rows)), limit), LIST_BYTES)

    def count(self, query: CountQuery, excluded: Spans) -> EndedCount:
        """Count the selected tasks, except those whose `end_seq` is excluded. The query must not need records."""
        assert not query.needs_records
        uncertain = (excluded.ranges[0][0], excluded.ranges[-1][1]) if excluded.ranges else (0, 0)
        with self._cursor(*_build_count_query(query, uncertain)) as cursor:
            total, listed, skipped, listed_skipped = cursor.fetchone()
        return EndedCount(
            total - _count_excluded(listed, excluded),
            skipped - _count_excluded(listed_skipped, excluded),
            is_truncated=total == query.limit,
        )

    def list_failures(self, query: FailureQuery) -> dict[str, set[int]]:
        """Return the completion sequence numbers of the open failures, by group."""
        rows = self._execute(*build_failure_query(query))
        return {str(group): set(map(int, end_seqs.split(b","))) for group, end_seqs in rows}

    def task_at(self, end_seq: int) -> Task | None:
        return self._fetch_task(_BY_END, (end_seq,))

    def count_entries(self, index: str) -> int:
        """Return the size of an index that covers `seq` for all tasks, plus that of an index of all other rows."""
        return self._execute(_COUNT.format(index), ())[0][0] + self._execute(_COUNT_RECORDS, ())[0][0]

    def check_counts(self) -> None:
        """Raise if an index for lookups has lost entries. This is much faster than `check_integrity`."""
        if not all(self._execute(query, ())[0][0] for query in (_COUNTS_MATCH, _RECORD_COUNTS_MATCH)):
            raise corruption_error(self._path, "the index of IDs or keys differs in size from the table")

    def check_integrity(self) -> None:
        """Check every page, and compare every index with its table. Raise at the first error."""
        if (found := str(self._execute("PRAGMA integrity_check(1)", ())[0][0])) != "ok":
            raise corruption_error(self._path, found)

    def begin_transaction(self) -> None:
        """Make all further queries read the database as it is now, until the connection is closed."""
        self._execute("BEGIN", ())
        self._execute("PRAGMA schema_version", ())  # SQLite begins the transaction with its first read.

    def interrupt(self) -> None:
        """Abort a query that is running in another thread."""
        self._connection.interrupt()

    def close(self) -> None:
        self._connection.close()

    def _fetch_task(self, sql: str, values: tuple[object, ...]) -> Task | None:
        return self._decode(_decode_task, *rows[0]) if (rows := self._execute(sql, values)) else None

    def _fetch_record(self, sql: str, values: tuple[object, ...]) -> ArchivedRecord | None:
        return self._decode(_decode_archived, *rows[0]) if (rows := self._execute(sql, values)) else None

    def _execute(self, sql: str, values: tuple[object, ...]) -> list[tuple[int, bytes]]:
        try:
            return self._connection.execute(sql, values).fetchall()
        except sqlite3.Error as error:
            raise translate_error(self._path, error) from error

    @contextmanager
    def _cursor(self, sql: str, values: tuple[object, ...]) -> Iterator[sqlite3.Cursor]:
        """Run a query whose rows are read one at a time, so that the caller can stop early."""
        with translate_errors(self._path), closing(self._connection.execute(sql, values)) as cursor:
            yield cursor

    def _decode(self, decode: Callable[[bytes], Row], checksum: int, record: bytes) -> Row:
        if checksum_of(record) != checksum:
            raise corruption_error(self._path, "a stored task does not match its checksum")
        try:
            return decode(record)
        except msgspec.DecodeError as error:
            raise corruption_error(self._path, error) from error
