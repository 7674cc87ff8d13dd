"""Durability, ordering, retention and corruption handling of `SqliteHistory`."""

import asyncio
import os
import signal
import sqlite3
import subprocess
import sys
from pathlib import Path

import pytest
from msgspec.structs import replace

from quorate.consensus.fsm import SeqRange, TaskFilter
from quorate.node.history import FILE_NAME, HistoryError
from quorate.scheduling.model.history import HistoryPage
from quorate.scheduling.model.options import TaskOptions
from quorate.scheduling.model.task import State, Task, TaskId
from tests.node.history.harness import NO_FLOOR, HistoryHarness, end_seqs, floor_at, wait_until_durable
from tests.node.history.rows import row
from tests.polling import wait_until


async def test_appended_row_is_readable_immediately_and_after_restart(harness: HistoryHarness) -> None:
    history = harness.open()
    ended = row(1, key="k", result=b'{"a": 1}')
    history.append(10, [ended])
    history.advance(10)
    assert history.find(ended.id) == history.find_key("default", "k") == ended
    assert history.list_ended(TaskFilter(), SeqRange(below=99), 10, NO_FLOOR) == [ended]
    assert history.read_page(0, 9, 1000).rows == [ended]
    assert (history.readable_index(), history.last_end(), history.backlog()) == (0, 1, 1)
    await wait_until_durable(history)
    assert history.readable_index() == 10
    history = await harness.reopen()
    assert history.find(ended.id) == history.find_key("default", "k") == ended
    assert history.list_ended(TaskFilter(), SeqRange(below=99), 10, NO_FLOOR) == [ended]
    assert (history.readable_index(), history.last_end()) == (10, 1)
    assert history.find(TaskId("unknown")) is None
    assert history.find_key("default", "") is None


async def test_used_keys_finds_buffered_and_durable_keys_of_one_namespace(harness: HistoryHarness) -> None:
    history = harness.open()
    history.append(1, [row(1, key="k1"), row(2, key="k1100")])
    await wait_until_durable(history)
    history.append(2, [row(3, key="k600")])
    keys = [f"k{n}" for n in range(1_200)]  # These need several queries.
    assert history.used_keys("default", keys) == {"k1", "k600", "k1100"}
    assert history.used_keys("other", keys) == set()


async def test_durable_log_index_advances_only_after_buffered_rows_are_written(harness: HistoryHarness) -> None:
    history = harness.open()
    history.advance(5)
    assert history.readable_index() == 5
    history.append(6, [row(1)])
    history.advance(6)
    history.advance(7)
    assert history.readable_index() == 5
    await wait_until_durable(history)
    assert history.readable_index() == 7


async def test_expedited_rows_do_not_wait_for_their_batch(
    harness: HistoryHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("quorate.node.history.store.BATCH_WAIT_S", 3_600)
    history = harness.open()
    woken = asyncio.Event()
    history.on_awaited_write = woken.set
    history.append(6, [row(1)])
    history.advance(6)
    history.expedite()
    await asyncio.wait_for(woken.wait(), 60)
    assert history.readable_index() == 6


async def test_close_flushes_pending_rows(harness: HistoryHarness) -> None:
    history = harness.open()
    for end in range(1, 5001):
        history.append(end, [row(end)])
        history.advance(end)
    history = await harness.reopen()
    assert (history.last_end(), history.readable_index()) == (5000, 5000)
    assert history.find(row(4999).id) == row(4999)


async def test_log_replay_is_idempotent(harness: HistoryHarness) -> None:
    history = harness.open()
    history.append(1, [row(1), row(2)])
    await wait_until_durable(history)
    history = await harness.reopen()
    history.append(1, [row(1), row(2)])
    assert history.backlog() == 0
    history.append(2, [row(2), row(3)])
    assert history.backlog() == 1
    await wait_until_durable(history)
    assert end_seqs(history.read_page(0, 10, 10_000).rows) == [1, 2, 3]


async def test_replaying_raft_log_fails_if_history_database_belongs_to_another_cluster(harness: HistoryHarness) -> None:
    history = harness.open()
    history.append(1, [row(1)])
    history = await harness.reopen()
    with pytest.raises(HistoryError, match="does not match this peer's Raft log"):
        history.append(1, [row(1, id="another-task")])


async def test_most_recent_row_is_returned_for_task_that_finished_more_than_once(
    harness: HistoryHarness,
) -> None:
    history = harness.open()
    failed, done = row(1, id="t", seq=1, state=State.FAILED), row(3, id="t", seq=1)
    history.append(1, [failed])
    await wait_until_durable(history)
    history.append(3, [row(2), done])
    assert history.find(TaskId("t")) == done
    await wait_until_durable(history)
    assert history.find(TaskId("t")) == done
    history.fill(HistoryPage([failed], 0, failed.end_seq))
    await wait_until_durable(history)
    assert history.find(TaskId("t")) == done
    assert end_seqs(history.list_ended(TaskFilter(), SeqRange(below=99), 10, NO_FLOOR)) == [2, 3]


async def test_lookup_by_idempotency_key_returns_newest_task(harness: HistoryHarness) -> None:
    history = harness.open()
    history.append(1, [row(1, seq=8, key="k"), row(2, seq=5, key="k")])
    assert history.find_key("default", "k") == row(1, seq=8, key="k")
    await wait_until_durable(history)
    assert history.find_key("default", "k") == row(1, seq=8, key="k")
    history.append(2, [row(3, seq=9, key="k")])
    assert history.find_key("default", "k") == row(3, seq=9, key="k")
    assert history.find_key("other", "k") is None


async def test_listing_paginates_across_stored_and_still_buffered_rows(harness: HistoryHarness) -> None:
    history = harness.open()
    history.append(1, [row(end, seq=100 - end) for end in range(1, 31)])
    await wait_until_durable(history)
    history.append(2, [row(end, seq=100 - end, queue="slow", state=State.FAILED) for end in range(31, 61)])
    pages: list[Task] = []
    before_seq = 1000
    while page := history.list_ended(TaskFilter(), SeqRange(below=before_seq), 7, NO_FLOOR):
        assert len(page) <= 7
        pages += page
        before_seq = page[-1].seq
    assert end_seqs(pages) == list(range(1, 61))
    assert end_seqs(history.list_ended(TaskFilter(queue="slow"), SeqRange(below=1000), 3, NO_FLOOR)) == [31, 32, 33]
    assert end_seqs(history.list_ended(TaskFilter(state=State.SUCCEEDED), SeqRange(below=72), 9, NO_FLOOR)) == [29, 30]
    assert history.list_ended(TaskFilter(handler="other"), SeqRange(below=1000), 9, NO_FLOOR) == []
    assert history.list_ended(TaskFilter(namespace="other"), SeqRange(below=1000), 9, NO_FLOOR) == []


async def test_listing_hides_rows_older_than_retention_cutoff(harness: HistoryHarness) -> None:
    history = harness.open()
    history.append(1, [row(end) for end in range(1, 6)])
    for floor, expected in ((floor_at(2), [5, 4, 3]), (floor_at(age=4000), [5])):
        assert end_seqs(history.list_ended(TaskFilter(), SeqRange(below=99), 9, floor)) == expected
    await wait_until_durable(history)
    for floor, expected in ((floor_at(2), [5, 4, 3]), (floor_at(age=4000), [5])):
        assert end_seqs(history.list_ended(TaskFilter(), SeqRange(below=99), 9, floor)) == expected


async def test_prune_deletes_only_rows_older_than_retention_cutoff(harness: HistoryHarness) -> None:
    history = harness.open()
    history.append(1, [row(end) for end in range(1, 2001)])
    await wait_until_durable(history)
    history.shrink(floor_at(1200, 0))
    await wait_until(lambda: history.read_page(0, 3000, 1).rows[0].end_seq == 1201)
    history.shrink(floor_at(0, 1_999_000))
    await wait_until(lambda: end_seqs(history.read_page(0, 3000, 10_000).rows) == [2000])
    assert history.last_end() == 2000
    history = await harness.reopen()
    assert history.last_end() == 2000
    history.append(1, [row(1)])
    assert history.find(row(1).id) is None


async def test_history_tracks_gap_left_by_raft_snapshot_until_missing_rows_are_backfilled(
    harness: HistoryHarness,
) -> None:
    history = harness.open()
    history.append(1, [row(1), row(2)])
    history.append(9, [row(10), row(11)])
    assert history.last_end() == 2
    history = await harness.reopen()
    assert history.last_end() == 2
    history.fill(HistoryPage([row(3), row(5)], 2, 5))
    assert history.last_end() == 5
    history.fill(HistoryPage([row(3), row(5)], 2, 5))
    history.fill(HistoryPage([], 5, 7))
    assert history.last_end() == 7
    history.fill(HistoryPage([row(9)], 7, 9))
    assert history.last_end() == 11
    await wait_until_durable(history)
    assert end_seqs(history.read_page(2, 10, 10_000).rows) == [3, 5, 9, 10]
    history = await harness.reopen()
    assert history.last_end() == 11


async def test_fetched_page_of_rows_that_are_present_does_not_claim_the_next_row(harness: HistoryHarness) -> None:
    """The history would then skip that row as a duplicate when its task ends."""
    history = harness.open()
    history.append(9, [row(3), row(4)])
    history.fill(HistoryPage([row(1), row(2), row(3)], 0, 3))
    history.fill(HistoryPage([row(4)], 3, 4))
    history.append(10, [row(5)])
    assert end_seqs(history.read_page(0, 9, 10_000).rows) == [1, 2, 3, 4, 5]


async def test_paging_through_a_row_range_returns_every_row_in_order(harness: HistoryHarness) -> None:
    history = harness.open()
    history.append(1, [row(end, result=bytes(900)) for end in range(1, 1001)])
    await wait_until_durable(history)
    history.append(2, [row(end) for end in range(1001, 1101)])
    received: list[int] = []
    while page := history.read_page(received[-1] if received else 0, 1100, 100_000).rows:
        assert len(page) < 300
        received += end_seqs(page)
    assert received == list(range(1, 1101))
    assert end_seqs(history.read_page(0, 1100, 1).rows) == [1]


async def test_corrupt_database_is_left_untouched_and_is_recreated_once_the_user_deletes_it(
    harness: HistoryHarness,
) -> None:
    harness.open().close()
    harness.file.write_bytes(b"this is no database" * 1000)
    before = harness.file.read_bytes()
    with pytest.raises(HistoryError, match=rf"{FILE_NAME} is corrupt.*move.*fetches the history from another peer"):
        harness.open()
    assert harness.file.read_bytes() == before
    for name in os.listdir(harness.directory):
        (harness.directory / name).unlink()
    assert harness.open().last_end() == 0


async def test_background_check_detects_corruption(harness: HistoryHarness) -> None:
    history = harness.open()
    history.append(1, [row(end) for end in range(1, 5001)])
    history.close()
    with harness.file.open("r+b") as file:
        file.seek(harness.file.stat().st_size // 2)
        file.write(b"\xff" * 20_000)
    harness.open()
    await wait_until(lambda: harness.failures)
    assert FILE_NAME in str(harness.failures[0])


async def test_record_with_bad_checksum_is_rejected(harness: HistoryHarness) -> None:
    history = harness.open()
    history.append(1, [row(1)])
    history.close()
    with sqlite3.connect(harness.file) as connection:
        connection.execute("UPDATE ended SET record = CAST(replace(record, 'pay', 'pax') AS BLOB)")
    connection.close()
    history = harness.open()
    with pytest.raises(HistoryError, match="checksum"):
        history.find(row(1).id)
    await wait_until(lambda: harness.failures)


async def test_database_of_another_application_is_rejected(harness: HistoryHarness) -> None:
    with sqlite3.connect(harness.file) as connection:
        connection.execute("CREATE TABLE theirs (x)")
    connection.close()
    with pytest.raises(HistoryError, match="another program"):
        harness.open()


async def test_write_failure_is_reported_once_and_stops_progress(harness: HistoryHarness) -> None:
    history = harness.open()
    with sqlite3.connect(harness.file) as connection:
        connection.execute("DROP TABLE ended")
    connection.close()
    for end in (1, 2, 3):
        history.append(end, [row(end)])
        history.advance(end)
    await wait_until(lambda: harness.failures)
    history.append(4, [row(4)])
    history.advance(4)
    assert history.readable_index() == 0
    assert len(harness.failures) == 1


WRITER_PROGRAM = """
import asyncio, pathlib, sys
from quorate.node.history import SqliteHistory
from tests.node.history.rows import row

async def main():
    history = SqliteHistory(pathlib.Path(sys.argv[1]), asyncio.get_running_loop(), print)
    end = 0
    while True:
        for _ in range(100):
            end += 1
            history.append(end, [row(end)])
            history.advance(end)
        await asyncio.sleep(0.001)
        print(history.readable_index(), flush=True)

asyncio.run(main())
"""


def kill_writer(directory: Path) -> int:
    """Kill a process while it writes task history, and return the highest log index that it had reported as durable."""
    root = Path(__file__).parents[3]
    with subprocess.Popen(
        [sys.executable, "-c", WRITER_PROGRAM, str(directory)], cwd=root, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None
        reported_index = 0
        while reported_index < 5000:
            reported_index = int(process.stdout.readline())
        process.send_signal(signal.SIGKILL)
        return max([reported_index, *(int(line) for line in process.stdout.read().splitlines()[:-1])])


async def test_rows_reported_as_durable_survive_kill_9(harness: HistoryHarness) -> None:
    reported_index = await asyncio.to_thread(kill_writer, harness.directory)
    history = harness.open()
    assert history.last_end() >= history.readable_index() >= reported_index
    assert end_seqs(history.read_page(0, history.last_end(), 1 << 30).rows) == list(range(1, history.last_end() + 1))
    assert not harness.failures


@pytest.mark.parametrize("is_durable", [False, True])
async def test_lookup_by_unique_key_returns_the_last_task_that_is_not_purged(
    harness: HistoryHarness, is_durable: bool
) -> None:
    history, key = harness.open(), ("default", "shop.pay", "u")
    rows = [replace(row(end, seq=9 - end), options=TaskOptions(unique_key="u")) for end in (1, 2)]
    history.append(1, [*rows, row(3)])
    if is_durable:
        await wait_until_durable(history)
    assert history.find_unique_key(key) == rows[1]
    assert history.find_unique_key(("default", "shop.other", "u")) is None
    assert history.find_unique_key(("other", "shop.pay", "u")) is None
    history.purge([(2, 2)])
    assert history.find_unique_key(key) == rows[0]
