"""Detection and repair of damage in the history database."""

import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from quorate.consensus.fsm import SeqRange, TaskFilter
from quorate.node.history import SqliteHistory
from quorate.node.history.database import corruption_error, open_for_writing
from quorate.node.history.reader import HistoryReader
from quorate.node.history.writer import HistoryBatch, HistoryWriter
from quorate.scheduling.model.history import HistoryPage
from quorate.scheduling.model.task import State, Task
from tests.node.history.harness import NO_FLOOR, HistoryHarness, wait_until_durable
from tests.node.history.rows import row
from tests.polling import wait_until

PAGE_BYTES = 4096
ROWS = [
    msgspec.structs.replace(row(end, key=f"key-{end:05d}", queue="slow", state=State.FAILED), labels={"day": str(end)})
    for end in range(1, 601)
]
TREES = ["ended_by_id", "ended_by_key", "ended_by_seq", "ended_by_queue", "ended_by_share", "label", "label_by_seq"]
Damage = Callable[[bytearray], None]


def write_rows(file: Path) -> None:
    with closing(HistoryWriter(open_for_writing(file))) as writer:
        writer.execute(HistoryBatch([*ROWS], [(1, len(ROWS))], 7))


def damage_page(file: Path, tree: str, damage: Damage, *, is_leaf: bool = True) -> None:
    """Change the root page of a table or index, or its last leaf."""
    with closing(sqlite3.connect(file)) as connection:
        connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        [(number,)] = connection.execute("SELECT rootpage FROM sqlite_master WHERE name = ?", (tree,)).fetchall()
    data = bytearray(file.read_bytes())
    at = (number - 1) * PAGE_BYTES
    while is_leaf and data[at] in (2, 5):  # An interior page names its last child at offset 8.
        at = (int.from_bytes(data[at + 8 : at + 12]) - 1) * PAGE_BYTES
    page = data[at : at + PAGE_BYTES]
    damage(page)
    data[at : at + PAGE_BYTES] = page
    file.write_bytes(data)


def change_entry(page: bytearray) -> None:
    """Change a bit in the middle of the page's first entry."""
    pointer, skipped = (12, 4) if page[0] in (2, 5) else (8, 0)
    cell = int.from_bytes(page[pointer : pointer + 2]) + skipped
    page[cell + page[cell] * 3 // 4] ^= 0x10


def drop_entry(page: bytearray) -> None:
    page[3:5] = (int.from_bytes(page[3:5]) - 1).to_bytes(2)


def erase(page: bytearray) -> None:
    page[:] = bytes(PAGE_BYTES)


def assert_finds_all(history: SqliteHistory) -> None:
    assert history.used_keys("default", [each.key for each in ROWS]) == {each.key for each in ROWS}
    assert [history.find(each.id) for each in ROWS] == ROWS
    assert [history.find_key("default", each.key) for each in ROWS] == ROWS


async def wait_for_repair(history: SqliteHistory) -> None:
    repairs: list[None] = []
    history.on_repaired = lambda: repairs.append(None)
    await wait_until(lambda: bool(repairs))
    assert not history.unavailable_reason()


@pytest.fixture
def unfinished_check(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the full check from ever finishing, as on a large database just after startup."""
    monkeypatch.setattr(HistoryReader, "check_integrity", lambda self: self._execute(ENDLESS, ()))


ENDLESS = "WITH RECURSIVE loop(n) AS (VALUES (1) UNION ALL SELECT n FROM loop) SELECT count(*) FROM loop"


@pytest.mark.slow
@pytest.mark.parametrize("damage", [change_entry, drop_entry, erase])
@pytest.mark.parametrize("tree", TREES)
async def test_damaged_index_is_rebuilt_without_other_peers(harness: HistoryHarness, tree: str, damage: Damage) -> None:
    write_rows(harness.file)
    damage_page(harness.file, tree, damage)
    history = harness.open()
    await wait_for_repair(history)
    assert_finds_all(history)
    assert history.list_ended(TaskFilter(labels=(("day", "99"),)), SeqRange(), 9, NO_FLOOR) == [ROWS[98]]
    assert (history.last_end(), history.readable_index(), harness.failures) == (len(ROWS), 7, [])
    history.close()
    assert [file.name for file in harness.directory.iterdir()] == [harness.file.name]
    with closing(HistoryReader(harness.file)) as reader:
        reader.check_integrity()


@pytest.mark.exhaustive
@pytest.mark.usefixtures("unfinished_check")
@pytest.mark.parametrize("is_leaf", [True, False], ids=["leaf", "root"])
@pytest.mark.parametrize("tree", ["ended_by_id", "ended_by_key"])
async def test_lookups_are_correct_before_the_check_finds_a_changed_entry(
    harness: HistoryHarness, tree: str, is_leaf: bool
) -> None:
    write_rows(harness.file)
    damage_page(harness.file, tree, change_entry, is_leaf=is_leaf)
    history = harness.open()
    assert_finds_all(history)
    assert "being repaired" in history.unavailable_reason()
    await wait_for_repair(history)


@pytest.mark.usefixtures("unfinished_check")
@pytest.mark.parametrize("tree", ["ended_by_id", "ended_by_key"])
async def test_lookup_is_correct_if_the_repair_ends_between_its_queries(
    harness: HistoryHarness, monkeypatch: pytest.MonkeyPatch, tree: str
) -> None:
    write_rows(harness.file)
    damage_page(harness.file, tree, change_entry)
    history, fetch_task = harness.open(), HistoryReader._fetch_task

    def repair_after_a_miss(reader: HistoryReader, sql: str, values: tuple[object, ...]) -> Task | None:
        if (found := fetch_task(reader, sql, values)) is None:
            history._report(corruption_error(harness.file, "another reader found the damage"))
            assert history._verified.wait(30)
        return found

    monkeypatch.setattr(HistoryReader, "_fetch_task", repair_after_a_miss)
    monkeypatch.setattr(HistoryReader, "_check_keys", lambda *_: None)  # A neighboring key would start the repair.
    assert [history.find(each.id) for each in ROWS] == ROWS
    assert [history.find_key("default", each.key) for each in ROWS] == ROWS
    await wait_for_repair(history)


@pytest.mark.usefixtures("unfinished_check")
@pytest.mark.parametrize("tree", ["ended_by_id", "ended_by_key"])
async def test_history_with_a_missing_entry_is_unavailable_until_it_is_repaired(
    harness: HistoryHarness, tree: str
) -> None:
    write_rows(harness.file)
    damage_page(harness.file, tree, drop_entry)
    history = harness.open()
    await wait_until(lambda: not history.unavailable_reason())
    assert_finds_all(history)


@pytest.mark.usefixtures("unfinished_check")
async def test_intact_history_is_available_before_the_full_check_ends(harness: HistoryHarness) -> None:
    write_rows(harness.file)
    history = harness.open()
    await wait_until(lambda: not history.unavailable_reason())
    assert_finds_all(history)
    assert history.find(row(999).id) is None
    assert history.used_keys("default", ["a", "key-00300x", "z"]) == history.used_keys("other", ["key-00300"]) == set()
    assert not history.unavailable_reason()


@pytest.mark.usefixtures("unfinished_check")
async def test_write_to_a_damaged_index_succeeds_after_the_repair(harness: HistoryHarness) -> None:
    write_rows(harness.file)
    damage_page(harness.file, "ended_by_queue", erase)
    history, new = harness.open(), row(601, queue="slow")
    history.append(8, [new])
    await wait_until_durable(history)
    assert (history.find(new.id), history.last_end(), harness.failures) == (new, 601, [])


@pytest.mark.parametrize("damage", [drop_entry, erase])
async def test_lost_rows_are_fetched_again(harness: HistoryHarness, damage: Damage) -> None:
    write_rows(harness.file)
    damage_page(harness.file, "ended", damage)
    history = harness.open(has_other_copies=True)
    await wait_for_repair(history)
    assert history.last_end() == 0
    history.fill(HistoryPage(ROWS, 0, ROWS[-1].end_seq))
    history = await harness.reopen()
    assert history.last_end() == len(ROWS)
    assert_finds_all(history)


async def test_lost_row_is_fatal_without_other_peers(harness: HistoryHarness) -> None:
    write_rows(harness.file)
    damage_page(harness.file, "ended", drop_entry)
    before = harness.file.read_bytes()
    history = harness.open()
    await wait_until(lambda: bool(harness.failures))
    assert "is corrupt" in str(harness.failures[0])
    assert history.unavailable_reason()
    assert harness.file.read_bytes() == before


async def test_changed_record_is_found_before_a_lookup_needs_it(harness: HistoryHarness) -> None:
    write_rows(harness.file)
    with closing(sqlite3.connect(harness.file)) as connection, connection:
        connection.execute("UPDATE ended SET checksum = checksum + 1 WHERE end_seq = 300")
    history = harness.open(has_other_copies=True)
    await wait_for_repair(history)
    assert (history.last_end(), harness.failures) == (0, [])
    assert [each for each in ROWS if history.find(each.id) != each] == [ROWS[299]]


async def test_replay_of_a_task_on_a_damaged_page_does_not_prevent_the_repair(harness: HistoryHarness) -> None:
    write_rows(harness.file)
    damage_page(harness.file, "ended", erase)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(SqliteHistory, "_run_integrity_check", lambda _self: None)
        history = harness.open(has_other_copies=True)
    history.append(7, ROWS[-1:])
    await wait_for_repair(history)
    assert (history.last_end(), harness.failures) == (0, [])
