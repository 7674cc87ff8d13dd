"""Translate a task filter into an SQL query.

Invariant: the SQL consists only of constants, and all user input is bound as parameters. Unused conditions are omitted
so that SQLite can choose the best index.
"""

from collections.abc import Iterator

from quorate.consensus.fsm import SeqRange, TaskFilter

SqlValue = str | int
_ORDERS = {"newest": "DESC", "oldest": "ASC"}


def build_list_query(
    task_filter: TaskFilter, window: SeqRange, limit: int, floor: tuple[int, int]
) -> tuple[str, tuple[SqlValue, ...]]:
    """Return the SQL and parameters that select `(crc, record)` for the matching tasks."""
    conditions = list(_conditions(task_filter, window, floor))
    where = " AND ".join([condition for condition, _ in conditions])
    values = [value for _, part in conditions for value in part]
    order = _ORDERS[window.order]
    # Only constants from this module are interpolated.
    sql = f"SELECT crc, record FROM ended WHERE {where} ORDER BY seq {order} LIMIT ?"  # noqa: S608
    return sql, (*values, limit)


def _conditions(
    task_filter: TaskFilter, window: SeqRange, floor: tuple[int, int]
) -> Iterator[tuple[str, tuple[SqlValue, ...]]]:
    yield "seq > ? AND seq < ?", (window.above, window.below)
    yield "end_seq > ? AND ended_ms > ?", floor
    for column, value in (
        ("namespace", task_filter.namespace),
        ("queue", task_filter.queue),
        ("state", None if task_filter.state is None else task_filter.state.value),
        ("handler", task_filter.handler),
        ("reason", task_filter.reason),
    ):
        if value is not None:
            yield f"{column} = ?", (value,)
    # The redundant `<> ''` lets SQLite use the partial indexes.
    for column, value in (
        ('"group"', task_filter.group),
        ("schedule", task_filter.schedule),
        ("error", task_filter.error),
    ):
        if value is not None:
            yield f"{column} = ? AND {column} <> ''", (value,)
    for name, text in task_filter.labels:
        yield "seq IN (SELECT seq FROM label WHERE name = ? AND value = ?)", (name, text)
    for comparison, at_ms in (
        ("submitted_ms < ?", task_filter.submitted_before_ms),
        ("submitted_ms > ?", task_filter.submitted_after_ms),
        ("ended_ms < ?", task_filter.ended_before_ms),
        ("ended_ms > ?", task_filter.ended_after_ms),
    ):
        if at_ms is not None:
            yield comparison, (at_ms,)
