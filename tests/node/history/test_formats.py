"""Format compatibility of the history database."""

import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

from quorate.consensus.fsm import SeqRange, TaskFilter
from quorate.node.history import HistoryError
from quorate.node.history.database import MIGRATIONS, Migration, current_format, open_for_writing
from quorate.scheduling.model.task import State
from tests.formats.files import GOLDEN_DIR, HISTORY, ended
from tests.node.history.harness import NO_FLOOR, HistoryHarness, wait_until_durable
from tests.node.history.rows import row
from tests.node.history.test_damage import read_files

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
    assert format_of(harness.file) == current_format()
    assert not harness.failures


TRIAL = Migration(
    schema=(
        "ALTER TABLE ended ADD COLUMN size_bytes INTEGER",
        "CREATE INDEX ended_by_size ON ended (size_bytes)",
        *[f"ALTER TABLE {table} ADD COLUMN note TEXT" for table in ("label", "span", "progress")],
    ),
    oldest_format=current_format(),
    backfill=("UPDATE ended SET size_bytes = length(record)",),
)
INCOMPATIBLE = Migration(("DROP TABLE span",), oldest_format=current_format() + 1)


@contextmanager
def later_release(*migrations: Migration) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        for migration in migrations:
            patch.setitem(MIGRATIONS, current_format() + 1, migration)
        yield


def query(path: Path, sql: str) -> list[Any]:
    with closing(sqlite3.connect(path)) as connection:
        return connection.execute(sql).fetchall()


async def append_and_read_all(harness: HistoryHarness, end_seq: int) -> None:
    history = harness.open()
    history.append(end_seq, [row(end_seq)])
    history.advance(end_seq)
    await wait_until_durable(history)
    assert len(history.list_ended(TaskFilter(), SeqRange(), 100, NO_FLOOR)) == end_seq
    assert (history.last_end(), history.readable_index()) == (end_seq, end_seq)
    history.close()
    assert not harness.failures


@pytest.mark.slow
async def test_history_survives_an_upgrade_a_rollback_and_another_upgrade(harness: HistoryHarness) -> None:
    await append_and_read_all(harness, 1)
    with later_release(TRIAL):
        await append_and_read_all(harness, 2)
    await append_and_read_all(harness, 3)
    assert format_of(harness.file) == current_format() + 1
    assert query(harness.file, "SELECT count(size_bytes) FROM ended") == [(1,)]
    with later_release(TRIAL):
        open_for_writing(harness.file).close()
    assert query(harness.file, "SELECT count(size_bytes) FROM ended") == [(3,)]


@pytest.mark.slow
async def test_history_is_migrated_across_several_releases_at_once(harness: HistoryHarness) -> None:
    await append_and_read_all(harness, 1)
    with later_release(TRIAL, INCOMPATIBLE):
        open_for_writing(harness.file).close()
        assert format_of(harness.file) == current_format()
    assert query(harness.file, "SELECT count(size_bytes) FROM ended") == [(1,)]


def test_schema_changes_only_through_migrations(tmp_path: Path) -> None:
    migrated, created = Path(shutil.copy(FILES[-1], tmp_path)), tmp_path / "history.sqlite"
    for path in (migrated, created):
        open_for_writing(path).close()
    schema = "SELECT sql FROM sqlite_master ORDER BY name"
    assert query(migrated, schema) == query(created, schema)


def test_migration_and_backfill_are_not_repeated_at_the_next_start(tmp_path: Path) -> None:
    path = tmp_path / "history.sqlite"
    with later_release(Migration(("CREATE TABLE runs (n)",), 1, ("INSERT INTO runs VALUES (1)",))):
        open_for_writing(path).close()
        open_for_writing(path).close()
    assert query(path, "SELECT n FROM runs") == [(1,)]


def test_failed_migration_also_undoes_the_preceding_ones(tmp_path: Path) -> None:
    path = tmp_path / "history.sqlite"
    open_for_writing(path).close()
    before = read_files(tmp_path)
    faulty = Migration(("DROP TABLE span", "DROP TABLE absent"), 1)
    with later_release(TRIAL, faulty), pytest.raises(HistoryError, match=r"cannot be migrated .* previous version"):
        open_for_writing(path)
    assert read_files(tmp_path) == before


@pytest.mark.parametrize("directory", ["stopped", "crashed"])
def test_incompatible_format_is_rejected_without_changing_a_file(tmp_path: Path, directory: str) -> None:
    (tmp_path / "stopped").mkdir()
    with later_release(TRIAL, INCOMPATIBLE), closing(open_for_writing(tmp_path / "stopped" / "history.sqlite")):
        shutil.copytree(tmp_path / "stopped", tmp_path / "crashed")
    before = read_files(tmp_path / directory)
    with pytest.raises(HistoryError, match=r"unsupported format .* version that wrote it$"):
        open_for_writing(tmp_path / directory / "history.sqlite")
    assert read_files(tmp_path / directory) == before


@pytest.mark.parametrize("version", [0, current_format() + 1])
def test_format_without_a_recorded_migration_is_rejected(tmp_path: Path, version: int) -> None:
    path = tmp_path / "history.sqlite"
    with closing(open_for_writing(path)) as connection:
        connection.execute(f"PRAGMA user_version = {version}")
    with pytest.raises(HistoryError, match="unsupported format"):
        open_for_writing(path)


def test_last_recorded_release_can_use_the_current_format(tmp_path: Path) -> None:
    formats = [format_of(Path(shutil.copy(file, tmp_path))) for file in FILES]
    assert [number for number, migration in MIGRATIONS.items() if migration.oldest_format > max(formats)] == []
