"""Neither a faulty build nor a repair destroys the only copy of a row."""

import sqlite3
import stat
from contextlib import closing
from pathlib import Path

import pytest
from xxhash import xxh3_64_intdigest

from quorate.node.history import reader, writer
from quorate.node.history.damage import MAX_DAMAGED_COPIES, find_unreadable_row
from quorate.node.history.database import open_for_writing
from quorate.node.history.reader import HistoryReader
from quorate.node.history.writer import HistoryBatch, HistoryWriter
from quorate.scheduling.model.history import HistoryRow
from tests.node.history.harness import HistoryHarness
from tests.node.history.test_repair import PAGE_BYTES, ROWS, wait_for_repair, write_rows
from tests.polling import wait_until

COPY = "damaged-history-1.sqlite"


def change_checksum(patch: pytest.MonkeyPatch) -> None:
    for module in (reader, writer):
        patch.setattr(module, "checksum_of", lambda record: xxh3_64_intdigest(record) & 0xFFFFFFFF)


def read_files(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def read_rows(file: Path) -> list[HistoryRow]:
    with closing(HistoryReader(file)) as opened:
        return [row for rows in opened.scan() for row in rows]


def test_changed_checksum_is_found_without_changing_a_file(harness: HistoryHarness) -> None:
    assert find_unreadable_row(harness.file) == ""
    write_rows(harness.file)
    before = read_files(harness.directory)
    assert find_unreadable_row(harness.file) == ""
    with pytest.MonkeyPatch.context() as patch:
        change_checksum(patch)
        assert "does not match its checksum" in find_unreadable_row(harness.file)
    assert read_files(harness.directory) == before


def test_rows_that_a_crash_has_left_in_the_write_ahead_log_are_read(
    harness: HistoryHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(HistoryWriter(open_for_writing(harness.file))) as opened:
        opened.execute(HistoryBatch([*ROWS], [(1, len(ROWS))], 7))
        before = read_files(harness.directory)
    crashed = harness.directory / "crashed"
    crashed.mkdir()
    for name, data in before.items():
        (crashed / name).write_bytes(data)
    assert find_unreadable_row(crashed / harness.file.name) == ""
    change_checksum(monkeypatch)
    assert find_unreadable_row(crashed / harness.file.name)
    assert read_files(crashed) == before


async def test_repair_that_rejects_every_row_keeps_them_in_a_private_copy(harness: HistoryHarness) -> None:
    write_rows(harness.file)
    with pytest.MonkeyPatch.context() as patch:
        change_checksum(patch)
        history = harness.open(has_other_copies=True)
        await wait_for_repair(history)
        history.close()
    assert read_files(harness.directory).keys() == {harness.file.name, COPY}
    assert stat.S_IMODE((harness.directory / COPY).stat().st_mode) == 0o600
    assert read_rows(harness.directory / COPY) == ROWS


async def test_repair_salvages_the_rows_around_an_unreadable_page(harness: HistoryHarness) -> None:
    write_rows(harness.file)
    with closing(sqlite3.connect(harness.file)) as connection:
        [(record,)] = connection.execute("SELECT record FROM ended WHERE end_seq = 100").fetchall()
    data = bytearray(harness.file.read_bytes())
    at = data.rindex(record) // PAGE_BYTES * PAGE_BYTES
    data[at : at + PAGE_BYTES] = bytes(PAGE_BYTES)
    harness.file.write_bytes(data)
    history = harness.open(has_other_copies=True)
    await wait_for_repair(history)
    missing = [each.end_seq for each in ROWS if history.find(each.id) != each]
    assert 100 in missing
    assert missing[-1] - missing[0] < 40
    assert (harness.directory / COPY).read_bytes()[PAGE_BYTES:] == data[PAGE_BYTES:]


async def test_peer_stops_instead_of_replacing_an_earlier_copy(
    harness: HistoryHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_rows(harness.file)
    for number in range(MAX_DAMAGED_COPIES):
        (harness.directory / f"damaged-history-{number + 1}.sqlite").write_text("earlier")
    before = read_files(harness.directory)
    change_checksum(monkeypatch)
    history = harness.open(has_other_copies=True)
    await wait_until(lambda: bool(harness.failures))
    history.close()
    assert f"already keeps {COPY}" in str(harness.failures[0])
    assert read_files(harness.directory) == before


@pytest.mark.parametrize(("end_seq", "replayed_after", "is_kept"), [(0, 0, False), (50, 50, False), (0, 50, True)])
async def test_discarded_rows_are_kept_unless_the_replay_restores_them(
    harness: HistoryHarness, end_seq: int, replayed_after: int, is_kept: bool
) -> None:
    write_rows(harness.file)
    history = harness.open(has_other_copies=True)
    history.discard_after(end_seq, 1, replayed_after)
    assert history.last_end() == end_seq
    assert [read_rows(path) for path in list(harness.directory.glob("damaged-*"))] == ([ROWS] if is_kept else [])
