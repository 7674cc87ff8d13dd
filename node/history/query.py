"""A filter as a question to the file.

Law: the words of the question are fixed pieces, everything a user said is bound as a value. A piece stands only where
something was asked, so that SQLite can choose the index that fits.
"""

from collections.abc import Iterator

from quorate.consensus.fsm import SeqRange, TaskFilter

SqlValue = str | int
_ORDERS = {"newest": "DESC", "oldest": "ASC"}


def build_list_query(
    wanted: TaskFilter, window: SeqRange, limit: int, floor: tuple[int, int]
) -> tuple[str, tuple[SqlValue, ...]]:
    """(SQL, values) for rows of (crc, record)."""
    pieces = list(_conditions(wanted, window, floor))
    where = " AND ".join([piece for piece, _ in pieces])
    values = [value for _, part in pieces for value in part]
    order = _ORDERS[window.order]
    # Only constants of this file are put together here.
    sql = f"SELECT crc, record FROM ended WHERE {where} ORDER BY seq {order} LIMIT ?"  # noqa: S608
    return sql, (*values, limit)


def _conditions(
    wanted: TaskFilter, window: SeqRange, floor: tuple[int, int]
) -> Iterator[tuple[str, tuple[SqlValue, ...]]]:
    yield "seq > ? AND seq < ?", (window.above, window.below)
    yield "end_seq > ? AND ended_ms > ?", floor
    for column, value in (
        ("namespace", wanted.namespace),
        ("queue", wanted.queue),
        ("state", None if wanted.state is None else wanted.state.value),
        ("handler", wanted.handler),
        ("reason", wanted.reason),
    ):
        if value is not None:
            yield f"{column} = ?", (value,)
    # Said twice, so that SQLite sees that the index on what is not empty will do.
    for column, value in (('"group"', wanted.group), ("schedule", wanted.schedule), ("error", wanted.error)):
        if value is not None:
            yield f"{column} = ? AND {column} <> ''", (value,)
    for name, text in wanted.labels:
        yield "seq IN (SELECT seq FROM label WHERE name = ? AND value = ?)", (name, text)
    for comparison, at_ms in (
        ("submitted_ms < ?", wanted.submitted_before_ms),
        ("submitted_ms > ?", wanted.submitted_after_ms),
        ("ended_ms < ?", wanted.ended_before_ms),
        ("ended_ms > ?", wanted.ended_after_ms),
    ):
        if at_ms is not None:
            yield comparison, (at_ms,)
