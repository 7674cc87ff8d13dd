"""A history of an earlier format becomes one of today's.

Law: every format keeps the whole record of each ended task, and what stands beside it is derived from that; so one way
leads here from all of them. Rows are copied in slices, the earlier ones are dropped when all are here: a peer that is
killed meanwhile goes on where it was.
"""

import sqlite3
import zlib

import msgspec
import structlog

from quorate.node.history.writer import HistoryBatch, HistoryWriter
from quorate.scheduling.model.task import Task

SLICE_ROWS = 2_000
SLICE_BYTES = 4 << 20

_DERIVED = """
SELECT type, name FROM sqlite_master
WHERE sql IS NOT NULL AND name NOT IN ('earlier', 'span', 'progress')
ORDER BY type = 'table'
"""
_NEXT = """
SELECT crc, record FROM earlier WHERE end_seq > (SELECT coalesce(max(end_seq), 0) FROM ended) ORDER BY end_seq LIMIT ?
"""
_decode = msgspec.msgpack.Decoder(Task).decode
log = structlog.get_logger("quorate.peer")


def migrate(connection: sqlite3.Connection, rows_schema: str, to: int) -> None:
    """`rows_schema`: makes what is derived from records. Until all is done the file has the format `-to`. Raises
    sqlite3.Error."""
    found = int(connection.execute("PRAGMA user_version").fetchone()[0])
    if found == to:
        return
    if found != -to:
        log.info("history_gets_new_format", was=abs(found), becomes=to)
        _begin(connection, rows_schema, to)
    writing = HistoryWriter(connection)
    while rows := _next_slice(connection):
        writing.execute(HistoryBatch(rows, [], 0))
    connection.executescript(f"BEGIN IMMEDIATE; DROP TABLE earlier; PRAGMA user_version = {to}; COMMIT;")


def _begin(connection: sqlite3.Connection, rows_schema: str, to: int) -> None:
    """Sets the rows aside, unless a version between has done so and did not come to its end."""
    derived = [(str(kind), str(name)) for kind, name in connection.execute(_DERIVED)]
    is_set_aside = connection.execute("SELECT 1 FROM sqlite_master WHERE name = 'earlier'").fetchone() is not None
    steps = [f"DROP {kind} {name}" for kind, name in derived if is_set_aside or name != "ended"]
    if not is_set_aside:
        steps.append("ALTER TABLE ended RENAME TO earlier")
    connection.executescript(f"BEGIN IMMEDIATE; {'; '.join(steps)}; {rows_schema} PRAGMA user_version = {-to}; COMMIT;")


def _next_slice(connection: sqlite3.Connection) -> list[Task]:
    rows: list[Task] = []
    size_bytes = 0
    for crc, record in connection.execute(_NEXT, (SLICE_ROWS,)):
        if zlib.crc32(record) != crc:
            raise sqlite3.DatabaseError("a record with a wrong checksum")
        try:
            rows.append(_decode(record))
        except msgspec.DecodeError as error:
            raise sqlite3.DatabaseError(str(error)) from error
        size_bytes += len(record)
        if size_bytes >= SLICE_BYTES:
            break
    return rows
