"""The archived records of `SqliteHistory`, and the expiry of its shares."""

import sqlite3
from contextlib import closing

import pytest
from msgspec.structs import replace

from quorate.scheduling.model.history import ArchivedRecord, HistoryRow, RetentionFloor
from quorate.scheduling.model.task import TaskId
from tests.node.history.harness import HistoryHarness, end_seqs, wait_until_durable
from tests.node.history.rows import row
from tests.polling import wait_until

TASK = TaskId("T")


def record(end: int, name: str = "", *, namespace: str = "default", is_failure: bool = False) -> ArchivedRecord:
    return ArchivedRecord(end, end * 1_000, namespace, is_failure, TASK, name, b"data")


@pytest.mark.parametrize("is_durable", [False, True])
async def test_records_are_found_by_name_number_and_task(harness: HistoryHarness, is_durable: bool) -> None:
    rows: list[HistoryRow] = [record(1, "key"), record(2), row(3), record(4, "key"), record(5, "other")]
    history = harness.open()
    history.append(1, rows)
    history.purge([(5, 5)])
    if is_durable:
        history = await harness.reopen()
    assert (history.find_record("key"), history.find_record("other"), history.find_record("")) == (rows[3], None, None)
    assert [history.find_record_at(end) for end in (2, 3, 5)] == [rows[1], None, None]
    assert history.records_of(TASK, 0, 10) == [rows[0], rows[3]]
    assert (history.records_of(TASK, 0, 1), history.records_of(TASK, 1, 1)) == ([rows[0]], [rows[3]])
    assert history.used_names(["new", "key", ""]) == {"key"}
    assert history.read_page(0, 9, 10_000).rows == rows[:4]
    assert history.last_end() == 5


async def test_each_share_is_pruned_by_its_own_floor_and_retention_period(harness: HistoryHarness) -> None:
    rows: list[HistoryRow] = []
    for namespace, is_failure in [("a", False), ("a", True), ("b", False), ("b", True)] * 2:
        rows.append(record(len(rows) + 1, namespace=namespace, is_failure=is_failure))
        rows.append(replace(row(len(rows) + 1), namespace=namespace, is_failure=is_failure))
    history = harness.open()
    history.append(1, rows)
    await wait_until_durable(history)
    floor = RetentionFloor(6_000, 0, {(True, "b"): 15})
    history.shrink(floor)
    await wait_until(lambda: history.read_page(0, 99, 1 << 20).rows == list(filter(floor.retains, rows)))
    assert end_seqs(history.read_page(0, 99, 1 << 20).rows) == [3, 4, 9, 10, 11, 12, 13, 14, 16]


async def test_lost_index_of_names_is_repaired_without_losing_a_record(harness: HistoryHarness) -> None:
    rows: list[HistoryRow] = [record(1, "key"), row(2), record(3)]
    history = harness.open()
    history.append(1, rows)
    history.close()
    with closing(sqlite3.connect(harness.file, isolation_level=None)) as database:
        # The index omits the record while its definition has another condition.
        database.executescript("""
            DROP INDEX archived_by_name;
            CREATE INDEX archived_by_name ON archived (name) WHERE name = '';
            PRAGMA writable_schema = ON;
            UPDATE sqlite_master SET sql = replace(sql, 'name = ', 'name <> ') WHERE name = 'archived_by_name';
        """)
    history = harness.open()
    await wait_until(lambda: not history.unavailable_reason() and history.find_record("key") == rows[0])
    assert history.read_page(0, 9, 10_000).rows == rows
