"""Tests for the SQL and file fencing guards."""

import sqlite3
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate import LeaseLostError
from quorate.guards import FenceRejectedError, fence_from_env, files, sql

Write = Callable[[str, int | None], None]
Read = Callable[[], str]


def open_database(path: Path) -> sqlite3.Connection:
    database = sqlite3.connect(path, timeout=30)
    with database:
        database.execute(sql.TABLE)
        database.execute("CREATE TABLE IF NOT EXISTS ledger (number INTEGER PRIMARY KEY, text TEXT, fence INTEGER)")
    return database


def write_row(database: sqlite3.Connection, text: str, fence: int | None) -> None:
    with database:
        sql.check_fence(database, "ledger", fence)
        database.execute("INSERT INTO ledger (text, fence) VALUES (?, ?)", (text, fence))


def last_row(database: sqlite3.Connection) -> str:
    row = database.execute("SELECT text FROM ledger ORDER BY number DESC").fetchone()
    return row[0] if row else ""


def sql_resource(directory: Path) -> tuple[Write, Read]:
    def write(text: str, fence: int | None) -> None:
        with closing(open_database(directory / "ledger.db")) as database:
            write_row(database, text, fence)

    def read() -> str:
        with closing(open_database(directory / "ledger.db")) as database:
            return last_row(database)

    return write, read


def file_resource(directory: Path) -> tuple[Write, Read]:
    path = directory / "state"

    def write(text: str, fence: int | None) -> None:
        files.replace(path, text.encode(), fence)

    return write, lambda: path.read_text() if path.exists() else ""


RESOURCES = pytest.mark.parametrize("resource", [sql_resource, file_resource])
Resource = Callable[[Path], tuple[Write, Read]]


@RESOURCES
@given(fences=st.lists(st.one_of(st.none(), st.integers(1, 5)), max_size=12))
def test_guard_rejects_fencing_token_lower_than_highest_seen(
    tmp_path_factory: pytest.TempPathFactory, resource: Resource, fences: list[int | None]
) -> None:
    write, read = resource(tmp_path_factory.mktemp("guarded"))
    highest, text = 0, ""
    for number, fence in enumerate(fences):
        if fence and fence >= highest:
            write(str(number), fence)
            highest, text = fence, str(number)
        else:
            with pytest.raises(FenceRejectedError):
                write(str(number), fence)
        assert read() == text


@RESOURCES
def test_rejection_reports_the_stale_fencing_token_and_the_highest_seen(tmp_path: Path, resource: Resource) -> None:
    write, _ = resource(tmp_path)
    write("new", 7)
    with pytest.raises(LeaseLostError, match="stale fencing token 3; the highest seen is 7") as raised:
        write("old", 3)
    assert isinstance(raised.value, FenceRejectedError)
    assert (raised.value.fence, raised.value.highest) == (3, 7)


@RESOURCES
@pytest.mark.parametrize("fence", ["9", 9.0, True, 0])
def test_fencing_token_must_be_positive_integer(tmp_path: Path, resource: Resource, fence: int) -> None:
    """SQLite orders any text after any number, so a string token would always be accepted."""
    write, read = resource(tmp_path)
    with pytest.raises(TypeError, match="expected a positive integer"):
        write("text", fence)
    assert read() == ""


def test_concurrent_writes_commit_in_fencing_token_order(tmp_path: Path) -> None:
    def work(fence: int) -> None:
        database = open_database(tmp_path / "ledger.db")
        for _ in range(20):
            try:
                write_row(database, "", fence)
            except FenceRejectedError:
                break
        database.close()

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(work, range(1, 9)))
    database = open_database(tmp_path / "ledger.db")
    written = [fence for (fence,) in database.execute("SELECT fence FROM ledger ORDER BY number")]
    database.close()
    assert written == sorted(written)
    assert written.count(8) == 20


def test_autocommit_connection_is_rejected() -> None:
    database = sqlite3.connect(":memory:", isolation_level=None)
    database.execute(sql.TABLE)
    with pytest.raises(RuntimeError, match="BEGIN a transaction"):
        sql.check_fence(database, "ledger", 1)
    database.execute("BEGIN")
    sql.check_fence(database, "ledger", 1)
    database.execute("COMMIT")
    database.close()


def test_sql_guard_with_pyformat_paramstyle_changes_only_query_placeholders() -> None:
    class Recorder:
        rowcount = 1

        def __init__(self) -> None:
            self.executed: list[tuple[str, object]] = []

        def cursor(self) -> "Recorder":
            return self

        def execute(self, statement: str, parameters: object) -> None:
            self.executed.append((statement, parameters))

        def close(self) -> None:
            """Do nothing."""

    recorder = Recorder()
    sql.check_fence(recorder, "ledger", 5, "pyformat")
    ((statement, parameters),) = recorder.executed
    assert statement % {"resource": ":resource", "fence": ":fence"} == sql.UPSERT_FENCE
    assert parameters == {"resource": "ledger", "fence": 5}


def test_file_guard_times_out_while_another_writer_holds_it(tmp_path: Path) -> None:
    path = tmp_path / "state"
    with files.fenced(path, 1), pytest.raises(TimeoutError, match="may be frozen"):
        files.replace(path, b"", 2, wait=0.02)
    files.replace(path, b"", 2, wait=0)


def test_replacing_a_guarded_file_preserves_its_permissions_and_leaves_no_temporary_file(tmp_path: Path) -> None:
    path = tmp_path / "state"
    path.write_text("old")
    path.chmod(0o640)
    files.replace(path, b"new", 3)
    assert (path.read_bytes(), path.stat().st_mode & 0o777) == (b"new", 0o640)
    assert sorted(file.name for file in tmp_path.iterdir()) == ["state", "state.fence"]


def test_corrupt_fencing_token_file_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "state.fence").write_text("hello")
    with pytest.raises(ValueError, match=r"state\.fence: got b'hello'"):
        files.replace(tmp_path / "state", b"", 3)
    assert not (tmp_path / "state").exists()


@pytest.mark.parametrize(("given", "fence"), [("17", 17), ("", None), ("-1", None), ("²", None), ("1" * 19, None)])
def test_fencing_token_is_read_from_environment(monkeypatch: pytest.MonkeyPatch, given: str, fence: int | None) -> None:
    monkeypatch.setenv("QUORATE_FENCE", given)
    assert fence_from_env() == fence


def test_guards_do_not_import_client() -> None:
    program = "import quorate.guards.sql, quorate.guards.files, quorate.guards.http, sys; print(*sys.modules)"
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=True)
    assert not {"aiohttp", "asyncio", "quorate.client.sync"} & set(result.stdout.split())
