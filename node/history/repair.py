"""Rebuild a damaged history database from the task records in it.

`REINDEX` is not enough. It can fail on a malformed page, and it would copy a damaged column into the indexes. Each
record has a checksum and determines all the other columns, so the records are written into a new database instead.

Invariants:
- The damaged database is replaced in one transaction, so a crash leaves either it or the rebuilt one.
- If any record may be lost, the rebuilt database claims to have none, so that the peer fetches all of them again.
"""

import contextlib
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from quorate.node.history.database import CorruptHistoryError, open_for_writing
from quorate.node.history.reader import HistoryReader
from quorate.node.history.writer import HistoryBatch, HistoryWriter


def remove_scratch_files(path: Path) -> None:
    """Delete what an interrupted rebuild of the database at `path` has left."""
    for file in path.parent.glob(f"{_scratch_path(path).name}*"):
        file.unlink()


def rebuild(path: Path, writer: HistoryWriter, *, may_lose_rows: bool, is_cancelled: Callable[[], bool]) -> bool | None:
    """Replace the contents of the database through its `writer`. Raises HistoryError, OSError or sqlite3.Error.

    Returns:
        Whether all rows were kept, or None if the database was left alone. It is left alone after a cancellation, and
        if rows would be lost but must not be.
    """
    try:
        with closing(open_for_writing(_scratch_path(path))) as scratch:
            scratch.execute("PRAGMA synchronous = OFF")
            copy = HistoryWriter(scratch)
            with closing(HistoryReader(path)) as reader:
                is_complete = _copy_records(reader, copy, is_cancelled)
            if is_cancelled() or not (is_complete or may_lose_rows):
                return None
            copy.execute(HistoryBatch([], writer.spans if is_complete else [], writer.stored_index()))
            writer.replace_contents(scratch)
            return is_complete
    finally:
        remove_scratch_files(path)


def _copy_records(reader: HistoryReader, copy: HistoryWriter, is_cancelled: Callable[[], bool]) -> bool:
    """Copy the records up to the first damaged one, and return whether that was all of them."""
    copied = 0
    try:
        for rows in reader.scan():
            if is_cancelled():
                return False
            copy.execute(HistoryBatch(rows, [], 0))
            copied += len(rows)
    except CorruptHistoryError:
        return False
    # A row can also vanish from the table without an error, in which case no index agrees with the count.
    for index in ("ended_by_seq", "ended_by_handler"):
        with contextlib.suppress(CorruptHistoryError):
            if reader.count_entries(index) == copied:
                return True
    return False


def _scratch_path(path: Path) -> Path:
    return path.with_name(f"{path.name}.rebuilt")
