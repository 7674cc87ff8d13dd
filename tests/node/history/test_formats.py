"""Format compatibility of the history database."""

import shutil
import sqlite3
from pathlib import Path

import pytest

from quorate.consensus.fsm import SeqRange, TaskFilter
from quorate.node.history import HistoryError
from quorate.node.history.database import FORMAT, open_for_writing
from quorate.scheduling.model.task import State
from tests.formats.files import GOLDEN_DIR, HISTORY, ended
from tests.node.history.harness import NO_FLOOR, HistoryHarness

FILES = sorted(GOLDEN_DIR.rglob(HISTORY))


def format_of(path: Path) -> int:
    connection = sqlite3.connect(path)
    (found,) = connection.execute("PRAGMA user_version").fetchone()
    connection.close()
    return int(found)


@pytest.mark.parametrize("golden", FILES, ids=lambda path: str(path.parent.name))
async def test_stored_history_fixture_is_readable(golden: Path, harness: HistoryHarness) -> None:
    shutil.copy(golden, harness.file)
    history, rows = harness.open(), ended()
    assert [history.find(row.id) for row in rows] == rows
    assert history.find_key("default", "k7") == rows[6]
    assert (history.last_end(), history.readable_index()) == (len(rows), 77)
    failed = [row for row in rows[::-1] if row.state is State.FAILED]
    assert history.list_ended(TaskFilter(state=State.FAILED), SeqRange(), 100, NO_FLOOR) == failed
    long_ago = TaskFilter(submitted_before_ms=1)
    assert history.list_ended(long_ago, SeqRange(), 100, NO_FLOOR) == rows[::-1]
    await harness.reopen()
    assert format_of(harness.file) == FORMAT
    assert not harness.failures


@pytest.mark.parametrize("version", [FORMAT - 1, FORMAT + 1])
def test_unsupported_format_is_rejected_and_left_unchanged(tmp_path: Path, version: int) -> None:
    path = tmp_path / "history.sqlite"
    connection = open_for_writing(path)
    connection.execute(f"PRAGMA user_version = {version}")
    connection.close()
    before = path.read_bytes()
    with pytest.raises(HistoryError, match=r"unsupported format .* version that wrote it, or delete"):
        open_for_writing(path)
    assert path.read_bytes() == before
