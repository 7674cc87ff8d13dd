"""Protect the rows of the history from a faulty build and from its own repair.

Invariants:
- A new build reads every stored row before it changes a file, so it never mistakes its own fault for damage.
- A database is copied before it loses a row that this peer cannot derive again. The copy is durable first.
- Only an operator deletes a copy. If there is no room for another one, the database stays as it is.
"""

import os
import sqlite3
from contextlib import closing
from pathlib import Path

from quorate.consensus.storage.files import DAMAGED_PREFIX
from quorate.node.history.database import CorruptHistoryError, HistoryError, check_format, open_unchanged
from quorate.node.history.reader import HistoryReader
from quorate.node.system.private_files import open_private
from quorate.platforms import flush_directory, flush_file

MAX_DAMAGED_COPIES = 3


def find_unreadable_row(path: Path) -> str:
    """Read every row of a database without changing a file, and describe the first damage, or return "".

    Raises:
        HistoryError: The database has an unsupported format, or cannot be opened.
    """
    check_format(path)
    try:
        if (connection := open_unchanged(path)) is not None:
            with closing(HistoryReader(path, connection)) as reader:
                for _rows in reader.scan():
                    pass
    except CorruptHistoryError as error:
        return str(error)
    return ""


def keep_copy(path: Path, source: sqlite3.Connection, scratch: Path) -> None:
    """Copy an open database page by page, with its damage. Raises HistoryError or sqlite3.Error.

    The file itself is not opened, because closing it would release the locks that SQLite holds in this process.
    """
    names = [f"{DAMAGED_PREFIX}{path.stem}-{number}{path.suffix}" for number in range(1, MAX_DAMAGED_COPIES + 1)]
    free = [name for name in names if not os.path.lexists(path.with_name(name))]
    if not free:
        raise HistoryError(
            f"{path} cannot be repaired, because the peer already keeps {', '.join(names)} from earlier repairs; "
            "check the disk, move those files out of the data directory, and start the peer again"
        )
    try:
        os.close(open_private(scratch, os.O_WRONLY | os.O_TRUNC))
        with closing(sqlite3.connect(scratch)) as copy:
            source.backup(copy)
        with scratch.open("r+b") as file:
            flush_file(file.fileno())
        scratch.rename(path.with_name(free[0]))
        flush_directory(path.parent)
    except OSError as error:
        raise HistoryError(f"{path} cannot be copied before its repair: {error}; check the disk") from error
