"""Format compatibility of the history database."""

import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from quorate.consensus.fsm import SeqRange, TaskFilter
from quorate.node.history import HistoryError, migrating
from quorate.node.history.database import FORMAT, open_for_writing
from quorate.node.history.reader import HistoryReader
from quorate.node.history.writer import HistoryBatch, HistoryWriter
from quorate.scheduling.model.task import State
from tests.formats.files import GOLDEN_DIR, HISTORY, ended
from tests.node.history.harness import NO_FLOOR, HistoryHarness

FILES = sorted(GOLDEN_DIR.rglob(HISTORY))
EARLIEST = FILES[0]


def format_of(path: Path) -> int:
    connection = sqlite3.connect(path)
    (found,) = connection.execute("PRAGMA user_version").fetchone()
    connection.close()
    return int(found)


@pytest.mark.parametrize("kept", FILES, ids=lambda path: str(path.parent.name))
async def test_stored_history_fixture_is_readable(kept: Path, shelf: HistoryHarness) -> None:
    shutil.copy(kept, shelf.file)
    history, rows = shelf.open(), ended()
    assert [history.find(row.id) for row in rows] == rows
    assert history.find_key("default", "k7") == rows[6]
    assert (history.last_end(), history.readable_index()) == (len(rows), 77)
    failed = [row for row in rows[::-1] if row.state is State.FAILED]
    assert history.list_ended(TaskFilter(state=State.FAILED), SeqRange(), 100, NO_FLOOR) == failed
    long_ago = TaskFilter(submitted_before_ms=1)
    assert history.list_ended(long_ago, SeqRange(), 100, NO_FLOOR) == rows[::-1]
    await shelf.reopen()
    assert format_of(shelf.file) == FORMAT
    assert not shelf.failures


def test_whoever_is_killed_meanwhile_goes_on_where_he_was(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "history.sqlite"
    shutil.copy(EARLIEST, path)
    monkeypatch.setattr(migrating, "SLICE_ROWS", 7)
    written: list[int] = []
    execute = HistoryWriter.execute

    def die_at_every_third(self: HistoryWriter, batch: HistoryBatch) -> None:
        if len(written) % 3 == 2:
            written.append(0)
            raise sqlite3.OperationalError("disk I/O error")
        execute(self, batch)
        written.append(len(batch.rows))

    monkeypatch.setattr(HistoryWriter, "execute", die_at_every_third)
    lives = 1
    while format_of(path) != FORMAT:
        try:
            open_for_writing(path).close()
        except HistoryError:
            lives += 1
    assert lives > 2
    assert sum(written) == len(ended())
    with closing(HistoryReader(path)) as reading:
        assert reading.between(0, 100, 1 << 30)[0] == ended()


def test_unsupported_format_is_rejected_and_left_unchanged(tmp_path: Path) -> None:
    path = tmp_path / "history.sqlite"
    connection = open_for_writing(path)
    connection.execute(f"PRAGMA user_version = {FORMAT + 1}")
    connection.close()
    before = path.read_bytes()
    with pytest.raises(HistoryError, match=r"unsupported format .* version that wrote it, or delete"):
        open_for_writing(path)
    assert path.read_bytes() == before
