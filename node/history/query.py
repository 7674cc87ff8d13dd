"""Translate a task filter into an SQL query.

Invariant: the SQL consists only of constants, and all user input is bound as parameters. Unused conditions are omitted
and the query names the index that is expected to match the fewest rows.
"""

from collections.abc import Iterator

from quorate.consensus.fsm import SeqRange, TaskFilter
from quorate.scheduling.model.task import State

SqlValue = str | int | bytes
_ORDERS = {"newest": "DESC", "oldest": "ASC"}
_HAS_LABEL = "EXISTS (SELECT 1 FROM label WHERE name = ? AND value = ? AND label.seq = ended.seq)"


def build_list_query(
    task_filter: TaskFilter, window: SeqRange, floor: tuple[int, int]
) -> tuple[str, tuple[SqlValue, ...]]:
    """Return the SQL and parameters that select `(checksum, record)` for the matching tasks, in index order.

    For a search, the query also selects tasks that have the text in other fields. The caller must filter them out.
    """
    index, labels = _choose_index(task_filter), task_filter.labels
    source, conditions = f"ended INDEXED BY {index}", list(_conditions(task_filter, window, floor))
    if labels and index == "ended_by_seq":
        # CROSS JOIN makes SQLite walk the first label's tasks in order, so that it can stop when the page is full.
        source = f"label CROSS JOIN {source} USING (seq)"
        conditions.append(("name = ? AND value = ?", labels[0]))
        labels = labels[1:]
    conditions += [(_HAS_LABEL, label) for label in labels]
    where = " AND ".join([condition for condition, _ in conditions])
    values = [value for _, part in conditions for value in part]
    order = _ORDERS[window.order]
    # Only constants from this module are interpolated.
    sql = f"SELECT checksum, record FROM {source} WHERE {where} ORDER BY seq {order}"  # noqa: S608
    return sql, tuple(values)


def _choose_index(task_filter: TaskFilter) -> str:
    """Choose an index. SQLite has no statistics here, and cannot know that failures are rarer than a handler."""
    candidates = (
        ("ended_by_parent", task_filter.parent is not None),
        ("ended_by_root", task_filter.root is not None),
        ("ended_by_schedule", task_filter.schedule is not None),
        ("ended_by_error", task_filter.error is not None),
        ("ended_by_state", task_filter.state not in (None, State.SUCCEEDED)),
        ("ended_by_seq", bool(task_filter.labels)),
        ("ended_by_handler", task_filter.handler is not None),
        ("ended_by_queue", task_filter.queue not in (None, "default")),
        ("ended_by_namespace", task_filter.namespace not in (None, "default")),
    )
    return next((index for index, usable in candidates if usable), "ended_by_seq")


def _conditions(
    task_filter: TaskFilter, window: SeqRange, floor: tuple[int, int]
) -> Iterator[tuple[str, tuple[SqlValue, ...]]]:
    yield "seq > ? AND seq < ?", (window.above, window.below)
    yield "end_seq > ? AND ended_age > ?", floor
    for column, value, unindexed in (
        ("namespace", task_filter.namespace, "default"),
        ("queue", task_filter.queue, "default"),
        ("state", None if task_filter.state is None else task_filter.state.value, "succeeded"),
        ("handler", task_filter.handler, None),
        ("reason", task_filter.reason, None),
        ("schedule", task_filter.schedule, ""),
        ("parent", task_filter.parent, ""),
        ("root", task_filter.root, ""),
        ("error", task_filter.error, ""),
    ):
        if value is not None:
            yield f"{column} = ?", (value,)
        # A partial index leaves out a column's most common value. SQLite uses it only if the query does so too.
        if value is not None and unindexed not in (None, value):
            yield f"{column} <> '{unindexed}'", ()
    if task_filter.search is not None:
        yield "instr(record, ?)", (task_filter.search.encode(),)
    for comparison, at_ms in (
        ("submitted_ms < ?", task_filter.submitted_before_ms),
        ("submitted_ms > ?", task_filter.submitted_after_ms),
        ("ended_ms < ?", task_filter.ended_before_ms),
        ("ended_ms > ?", task_filter.ended_after_ms),
    ):
        if at_ms is not None:
            yield comparison, (at_ms,)
