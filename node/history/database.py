"""The schema of the history database, and functions to open it.

Invariants:
- A missing database is recreated, so an operator can repair a corrupt one by moving it away.
- A database that cannot be opened, is incompatible or belongs to another application is rejected and never replaced.
- An older database is migrated in place, in one transaction, from any earlier format.
- A newer database is used as it is if its last migration declares that this release can use it.
- Nothing is written outside the data directory.
"""

import contextlib
import os
import sqlite3
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from xxhash import xxh3_64_intdigest

from quorate.node.system.private_files import open_private, restrict_file

FILE_NAME = "history.sqlite"
BUSY_TIMEOUT_S = 5
WAL_BYTES = 20 * 1024 * 1024
"""The size to which SQLite's write-ahead log shrinks after a long read or a large transaction has made it grow."""

_APPLICATION_ID = 0x51554F52  # "QUOR", stored in the database header.
_MIN_SQLITE = (3, 35, 0)  # Required for multiple ON CONFLICT clauses.

_ENVIRONMENT_ERRORS = ("disk I/O", "locked", "readonly", "unable to open", "interrupted", "out of memory")

_SCHEMA = """
CREATE TABLE ended (
    end_seq INTEGER PRIMARY KEY,
    id TEXT NOT NULL,
    seq INTEGER NOT NULL,
    namespace TEXT NOT NULL,
    queue TEXT NOT NULL,
    handler TEXT NOT NULL,
    state TEXT NOT NULL,
    key TEXT NOT NULL,
    unique_key TEXT NOT NULL,
    ended_ms INTEGER NOT NULL,
    ended_age INTEGER NOT NULL,
    submitted_ms INTEGER NOT NULL,
    schedule TEXT NOT NULL,
    parent TEXT NOT NULL,
    root TEXT NOT NULL,
    error TEXT NOT NULL,
    reason TEXT NOT NULL,
    workflow_role TEXT NOT NULL,
    failure_group TEXT NOT NULL,
    retried INTEGER NOT NULL,
    labelled INTEGER NOT NULL,
    is_failure INTEGER NOT NULL,
    checksum INTEGER NOT NULL,
    record BLOB NOT NULL
);
CREATE UNIQUE INDEX ended_by_id ON ended (id);
CREATE INDEX ended_by_key ON ended (namespace, key, seq) WHERE key <> '';
CREATE INDEX ended_by_unique_key ON ended (namespace, handler, unique_key) WHERE unique_key <> '';
CREATE INDEX ended_by_seq ON ended (seq, state, namespace, queue, handler, submitted_ms);
CREATE INDEX ended_by_state ON ended (state, seq, namespace, queue, handler, ended_age, is_failure, reason)
    WHERE state <> 'succeeded';
CREATE INDEX ended_by_handler ON ended (handler, seq, state, namespace, queue);
CREATE INDEX ended_by_queue ON ended (queue, seq, state, namespace) WHERE queue <> 'default';
CREATE INDEX ended_by_namespace ON ended (namespace, seq, state, queue) WHERE namespace <> 'default';
CREATE INDEX ended_by_schedule ON ended (schedule, seq) WHERE schedule <> '';
CREATE INDEX ended_by_parent ON ended (parent, seq, state) WHERE parent <> '';
CREATE INDEX ended_by_root ON ended (root, seq, state) WHERE root <> '';
CREATE INDEX ended_by_error ON ended (error, seq) WHERE error <> '';
CREATE INDEX ended_workflows ON ended (seq, workflow_role, state, namespace) WHERE workflow_role <> '';
CREATE INDEX ended_retried ON ended (seq, state, namespace, retried) WHERE retried;
CREATE INDEX ended_by_failure_group ON ended (failure_group, seq) WHERE failure_group <> '';
CREATE INDEX failed_by_end ON ended (end_seq, ended_age, namespace, failure_group) WHERE failure_group <> '';
CREATE INDEX failed_by_namespace ON ended (namespace, end_seq, ended_age, failure_group) WHERE failure_group <> '';
CREATE INDEX ended_by_share ON ended (is_failure, namespace);
CREATE TABLE archived (
    end_seq INTEGER PRIMARY KEY,
    ended_age INTEGER NOT NULL,
    namespace TEXT NOT NULL,
    is_failure INTEGER NOT NULL,
    task TEXT NOT NULL,
    name TEXT NOT NULL,
    checksum INTEGER NOT NULL,
    record BLOB NOT NULL
);
CREATE INDEX archived_by_share ON archived (is_failure, namespace);
CREATE INDEX archived_by_name ON archived (name) WHERE name <> '';
CREATE INDEX archived_by_task ON archived (task) WHERE name <> '' AND task <> '';
CREATE TABLE label (name TEXT, value TEXT, seq INTEGER, PRIMARY KEY (name, value, seq)) WITHOUT ROWID;
CREATE INDEX label_by_seq ON label (seq);
CREATE TRIGGER unlabel AFTER DELETE ON ended WHEN old.labelled BEGIN DELETE FROM label WHERE seq = old.seq; END;
CREATE TABLE span (first INTEGER PRIMARY KEY, last INTEGER NOT NULL);
CREATE TABLE progress (name TEXT PRIMARY KEY, value INTEGER NOT NULL);
CREATE TABLE migration (format INTEGER PRIMARY KEY, oldest_format INTEGER NOT NULL, needs_backfill INTEGER NOT NULL);
"""
"""The SQL schema of format 1. Never change it; add to `MIGRATIONS` instead.

The `ended` table holds the finished tasks, and `archived` the other rows. In both, the `record` column holds the
encoded row, and the other columns are derived from it.
"""


class Migration(NamedTuple):
    """The change from one format to the next.

    The previous release must be able to use the result, so that a rolling upgrade can be rolled back. A migration can
    thus add tables, indexes and columns with a default, but can remove only what the previous release no longer uses.

    Attributes:
        schema: The SQL statements that change the schema.
        oldest_format: The format of the oldest release that can still read and write the database.
        backfill: Idempotent SQL statements that derive the new data from the existing rows. They run again after an
            older release has used the database, because that release does not maintain the new data.
    """

    schema: tuple[str, ...]
    oldest_format: int
    backfill: tuple[str, ...] = ()


MIGRATIONS: dict[int, Migration] = {}
"""The migration to each format, starting with format 2. None is removed before the next major version."""


def current_format() -> int:
    """Return the format to which this release migrates a database."""
    return max(MIGRATIONS, default=1)


class HistoryError(Exception):
    """The history database is unusable. The message names the file and explains how to recover."""


class CorruptHistoryError(HistoryError):
    """The contents of the history database are damaged. `detail` describes the evidence."""

    def __init__(self, message: str, detail: object) -> None:
        super().__init__(message)
        self.detail = str(detail)


def checksum_of(record: bytes) -> int:
    """Return the 32-bit checksum of an encoded task."""
    return xxh3_64_intdigest(record) >> 32


def corruption_error(path: Path, detail: object) -> CorruptHistoryError:
    fix = (
        "if this is the only peer, keep the file and restore a backup; otherwise stop the peer, "
        f"move {path.name}, {path.name}-wal and {path.name}-shm out of the data directory, and restart it so that it "
        "fetches the history from another peer; keep the files, because they may be the only copy"
    )
    return CorruptHistoryError(f"{path} is corrupt ({detail}); {fix}", detail)


def translate_error(path: Path, error: sqlite3.Error) -> HistoryError:
    """Convert an SQLite error into a HistoryError with recovery instructions."""
    if isinstance(error, sqlite3.OperationalError) and "full" in str(error):
        return HistoryError(f"{path}: {error}; free some space and start the peer again")
    if isinstance(error, sqlite3.OperationalError) and any(word in str(error) for word in _ENVIRONMENT_ERRORS):
        return HistoryError(f"{path}: {error}; check the disk and restart the peer")
    return corruption_error(path, error)


@contextlib.contextmanager
def translate_errors(path: Path) -> Iterator[None]:
    try:
        yield
    except sqlite3.Error as error:
        raise translate_error(path, error) from error


def open_for_writing(path: Path) -> sqlite3.Connection:
    """Open the database, creating or migrating it if necessary. Raises HistoryError."""
    if sqlite3.sqlite_version_info < _MIN_SQLITE:
        raise HistoryError(f"SQLite {sqlite3.sqlite_version} is too old; update Python's sqlite3 to 3.35 or newer")
    check_format(path)
    with _connect(path) as connection:
        if _query_int(connection, "PRAGMA page_count") == 0:
            connection.execute("PRAGMA auto_vacuum = INCREMENTAL")  # This must precede the first write.
        connection.execute("PRAGMA journal_mode = WAL")
        connection.execute(f"PRAGMA journal_size_limit = {WAL_BYTES}")
        # Some builds of SQLite overwrite deleted pages by default, which doubles the writes of a full history.
        connection.execute("PRAGMA secure_delete = FAST")
        connection.execute("PRAGMA synchronous = FULL")
        connection.execute("PRAGMA fullfsync = ON")  # On macOS, a plain fsync leaves the data in the drive's cache.
        connection.execute("PRAGMA wal_autocheckpoint = 4000")  # In pages. Fewer, larger checkpoints are cheaper.
        prepare_schema(connection, path)
    return connection


def prepare_schema(connection: sqlite3.Connection, path: Path) -> None:
    """Create or migrate the tables. Raises HistoryError or sqlite3.Error."""
    if _query_int(connection, "PRAGMA schema_version") == 0:
        header = f"PRAGMA application_id = {_APPLICATION_ID}; PRAGMA user_version = 1;"
        connection.executescript(f"BEGIN; {_SCHEMA} {header} COMMIT;")
    _check_format(connection, path)
    _migrate(connection, path)


def check_format(path: Path) -> None:
    """Raise HistoryError if the database is incompatible, without changing it. Opening it reports any other problem."""
    with contextlib.suppress(sqlite3.Error), contextlib.closing(_connect_read_only(path)) as connection:
        if _query_int(connection, "PRAGMA schema_version"):
            _check_format(connection, path)


def open_unchanged(path: Path) -> sqlite3.Connection | None:
    """Open the database without changing a file, or return None if it has no tables yet. Raises HistoryError."""
    if not path.exists():
        return None
    with contextlib.ExitStack() as unless_returned, translate_errors(path):
        connection = unless_returned.enter_context(contextlib.closing(_connect_read_only(path)))
        if not _query_int(connection, "PRAGMA schema_version"):
            return None
        unless_returned.pop_all()
        return connection


def _connect_read_only(path: Path) -> sqlite3.Connection:
    _, wal, shared_memory = _list_files(path)
    # An ordinary connection would create these two files, or move the contents of the first into the database.
    options = f"readonly_shm={shared_memory.exists():d}" if wal.exists() else "immutable=1"
    return sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro&{options}", uri=True)


def disk_bytes(path: Path) -> int:
    """Return the total size of the database and its companion files."""
    total = 0
    for file in _list_files(path):
        with contextlib.suppress(FileNotFoundError):
            total += file.stat().st_size
    return total


def excess_wal_bytes(path: Path) -> int:
    """Return by how much SQLite's write-ahead log exceeds its usual size."""
    _, wal, _ = _list_files(path)
    try:
        return max(0, wal.stat().st_size - WAL_BYTES)
    except FileNotFoundError:
        return 0


def identify_files(path: Path) -> dict[Path, os.stat_result]:
    """Return the identities of an open database's files, which do not change until it is closed."""
    return {file: file.stat() for file in _list_files(path) if file.exists()}


def open_for_reading(path: Path) -> sqlite3.Connection:
    """Open a read-only connection to an existing database. Only one thread may use it at a time."""
    with _connect(path) as connection:
        connection.execute("PRAGMA query_only = ON")
        _query_int(connection, "PRAGMA schema_version")  # SQLite opens its write-ahead log on the first read.
    return connection


def _list_files(path: Path) -> list[Path]:
    return [path.with_name(path.name + suffix) for suffix in ("", "-wal", "-shm")]


@contextlib.contextmanager
def _connect(path: Path) -> Iterator[sqlite3.Connection]:
    """Yield a new connection for its setup, and close it if that fails."""
    try:
        if not path.exists():  # Create the file before SQLite does. SQLite gives its new side files the same mode.
            os.close(open_private(path, os.O_WRONLY))
        for file in _list_files(path):
            restrict_file(file)
        connection = sqlite3.connect(path, timeout=BUSY_TIMEOUT_S, isolation_level=None, check_same_thread=False)
    except (OSError, sqlite3.Error) as error:
        raise HistoryError(f"{path} cannot be opened: {error}; check the directory and its permissions") from error
    with contextlib.ExitStack() as on_failure, translate_errors(path):
        on_failure.callback(connection.close)
        # Keep large batches from spilling task data into the system's temporary directory.
        connection.execute("PRAGMA temp_store = MEMORY")
        yield connection
        on_failure.pop_all()


def _check_format(connection: sqlite3.Connection, path: Path) -> None:
    if _query_int(connection, "PRAGMA application_id") != _APPLICATION_ID:
        raise HistoryError(f"{path} is an SQLite database of another program; move it out of the data directory")
    stored = _query_int(connection, "PRAGMA user_version")
    if not 1 <= stored <= current_format() and not _is_backward_compatible(connection, stored):
        raise HistoryError(
            f"{path} has unsupported format {stored} (this version of Quorate uses format {current_format()}); "
            "the file is unchanged, so start the peer with the version that wrote it"
        )


def _is_backward_compatible(connection: sqlite3.Connection, stored: int) -> bool:
    """Return whether the release that wrote a newer format has declared that this release can use it."""
    if not _query_int(connection, "SELECT count(*) FROM sqlite_master WHERE name = 'migration'"):
        return False
    query = "SELECT 1 FROM migration WHERE format = ? AND oldest_format <= ?"
    return bool(connection.execute(query, (stored, current_format())).fetchall())


def _migrate(connection: sqlite3.Connection, path: Path) -> None:
    """Apply the pending migrations and backfills, and request a new backfill for those of newer releases."""
    stored = _query_int(connection, "PRAGMA user_version")
    current = current_format()
    if stored == current == 1:
        return
    outdated = [row[0] for row in connection.execute("SELECT format FROM migration WHERE needs_backfill")]
    try:
        with connection:  # This commits the transaction, or rolls it back after an error.
            connection.execute("BEGIN IMMEDIATE")
            for number, migration in sorted(MIGRATIONS.items()):
                if number > stored:
                    _execute_all(connection, (*migration.schema, f"PRAGMA user_version = {number}"))
                if number > stored or number in outdated:
                    _execute_all(connection, migration.backfill)
                    connection.execute("REPLACE INTO migration VALUES (?, ?, 0)", (number, migration.oldest_format))
            connection.execute("UPDATE migration SET needs_backfill = 1 WHERE format > ?", (current,))
    except sqlite3.Error as error:
        raise HistoryError(
            f"{path} cannot be migrated from format {stored} to {current}: {error}; its contents are unchanged, so "
            "fix the cause or start the peer with the previous version"
        ) from error


def _execute_all(connection: sqlite3.Connection, statements: tuple[str, ...]) -> None:
    for statement in statements:  # `executescript` would commit the open transaction.
        connection.execute(statement)


def _query_int(connection: sqlite3.Connection, sql: str) -> int:
    return int(connection.execute(sql).fetchone()[0])
