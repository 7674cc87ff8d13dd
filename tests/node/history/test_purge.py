"""Purged tasks disappear immediately for all readers of the history."""

import asyncio
import sqlite3
from contextlib import closing
from pathlib import Path
from threading import Event
from typing import Any

import msgspec
import pytest

from quorate.consensus.fsm import SeqRange, TaskFilter
from quorate.node.history import SqliteHistory
from quorate.node.history.reader import CountQuery, EndedCount, HistoryReader
from quorate.scheduling.model.history import HistoryPage, RetentionFloor
from quorate.scheduling.model.task import State, Task
from tests.node.history.harness import NO_FLOOR, HistoryHarness, end_seqs, floor_at, wait_until_durable
from tests.node.history.rows import row
from tests.polling import wait_until


def listed_end_seqs(history: SqliteHistory) -> list[int]:
    return sorted(end_seqs(history.list_ended(TaskFilter(), SeqRange(), 100_000, NO_FLOOR)))


@pytest.mark.parametrize("waited", [False, True], ids=["buffered", "durable"])
async def test_purged_rows_are_hidden_immediately_and_deleted_later(harness: HistoryHarness, waited: bool) -> None:
    history = harness.open()
    history.append(1, [row(end, key=f"k{end}") for end in range(1, 10)])
    if waited:
        await wait_until_durable(history)
    history.purge([(2, 3), (9, 9)])
    assert history.find(row(2).id) is None
    assert history.find_key("default", "k9") is None
    assert listed_end_seqs(history) == end_seqs(history.read_page(0, 99, 1 << 20).rows) == [1, 4, 5, 6, 7, 8]
    assert history.last_end() == 9
    await wait_until_durable(history)
    await wait_until(lambda: stored_end_seqs(harness) == [1, 4, 5, 6, 7, 8])
    history = await harness.reopen()
    assert listed_end_seqs(history) == [1, 4, 5, 6, 7, 8]
    assert history.last_end() == 9


@pytest.mark.parametrize("moment", ["before", "after"])
async def test_listing_is_consistent_during_concurrent_write(
    harness: HistoryHarness, monkeypatch: pytest.MonkeyPatch, moment: str
) -> None:
    """The test flushes buffered inserts and deletions just before or just after a task listing reads the database.

    The listing must be consistent in both cases.
    """
    history = harness.open()
    history.append(1, [row(end) for end in range(1, 10)])
    await wait_until_durable(history)
    reader_paused, resume = Event(), Event()
    original_query = HistoryReader.query

    def paused_query(*args: Any) -> list[Task]:
        page = original_query(*args) if moment == "after" else None
        reader_paused.set()
        assert resume.wait(10)
        return original_query(*args) if page is None else page

    monkeypatch.setattr(HistoryReader, "query", paused_query)
    history.append(2, [row(10), row(11)])
    history.purge([(2, 8)])
    history.advance(2)
    listing = asyncio.ensure_future(asyncio.to_thread(listed_end_seqs, history))
    await asyncio.sleep(0)
    assert reader_paused.wait(10)  # Blocks the event loop, so the writer cannot start earlier.
    await wait_until(lambda: history.readable_index() == 2)
    resume.set()
    assert await listing == [1, 9, 10, 11]


async def test_history_does_not_wait_to_backfill_rows_that_were_already_purged(
    harness: HistoryHarness,
) -> None:
    history = harness.open()
    history.append(1, [row(1)])
    history.purge([(2, 4)])
    assert history.last_end() == 4
    history.fill(HistoryPage([row(5)], 4, 5))
    assert (history.last_end(), listed_end_seqs(history)) == (5, [1, 5])


async def test_listing_returns_full_page_while_purged_rows_await_deletion(harness: HistoryHarness) -> None:
    history = harness.open()
    history.append(1, [row(end) for end in range(1, 2001)])
    await wait_until_durable(history)
    history.purge([(1001, 1990)])
    assert end_seqs(history.list_ended(TaskFilter(), SeqRange(), 20, NO_FLOOR)) == [
        *range(2000, 1990, -1),
        *range(1000, 990, -1),
    ]
    oldest = history.list_ended(TaskFilter(), SeqRange(above=995, order="oldest"), 7, NO_FLOOR)
    assert [row.seq for row in oldest] == [996, 997, 998, 999, 1000, 1991, 1992]


async def test_count_includes_unwritten_rows_and_omits_purged(harness: HistoryHarness) -> None:
    rows = [row(end) for end in range(1, 2006)]
    for task in rows[::2]:
        task.state, task.reason = State.FAILED, "dependency_failed: a"
    history = harness.open()
    history.append(1, rows[:2000])
    await wait_until_durable(history)
    history.purge([(1001, 1990)])
    history.append(2, rows[2000:])
    assert history.count_ended(CountQuery(TaskFilter(), NO_FLOOR, 2003)) == EndedCount(total=1013, skipped=507)


def stored_end_seqs(harness: HistoryHarness) -> list[int]:
    with closing(sqlite3.connect(harness.file)) as connection:
        return [end for (end,) in connection.execute("SELECT end_seq FROM ended ORDER BY end_seq")]


async def test_labels_are_deleted_with_purged_or_expired_tasks(harness: HistoryHarness) -> None:
    history = harness.open()
    history.append(1, [msgspec.structs.replace(row(end), labels={"team": "red"}) for end in range(1, 10)])
    await wait_until_durable(history)
    assert end_seqs(history.list_ended(TaskFilter(labels=(("team", "red"),)), SeqRange(), 2, NO_FLOOR)) == [9, 8]
    history.purge([(8, 9)])
    history.shrink(floor_at(3, 0))
    await wait_until(lambda: stored_end_seqs(harness) == [4, 5, 6, 7])
    with closing(sqlite3.connect(harness.file)) as connection:
        assert sorted(seq for (seq,) in connection.execute("SELECT seq FROM label")) == [4, 5, 6, 7]


def find_files(directory: Path, content: bytes) -> list[str]:
    return [path.name for path in directory.iterdir() if content in path.read_bytes()]


async def test_erasure_leaves_no_trace_of_purged_or_expired_rows(harness: HistoryHarness, tmp_path: Path) -> None:
    """The rows have many sizes, so that SQLite moves some between pages and gives others overflow pages."""
    gone = {*range(1, 101), *range(101, 2_001, 3)}
    rows = [
        row(end, result=(b"secret" if end in gone else b"public") * (end * 37 % 1_500 + 1)) for end in range(1, 2_001)
    ]
    history = harness.open()
    history.append(1, rows)
    await wait_until_durable(history)
    history.purge([(end, end) for end in sorted(gone) if end > 100])
    await history.erase(RetentionFloor(rows[99].ended_age, 0))
    assert find_files(tmp_path, b"secret") == []
    assert history.read_page(0, 2_000, 1 << 30).rows == [task for task in rows if task.end_seq not in gone]
    history.append(2, [row(2_001)])
    assert (await harness.reopen()).last_end() == 2_001
