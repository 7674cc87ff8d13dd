"""Groups recently failed tasks by namespace, handler and error type.

Invariant: the query reads a bounded number of index entries, whatever the size of the history.
"""

from collections.abc import Iterable
from typing import NamedTuple

from quorate.node.history.database import IS_FAILURE
from quorate.scheduling.model.task import Task


class FailureQuery(NamedTuple):
    """Selects the latest `max_tasks` failures above the retention limits `floor` and after a Unix time."""

    namespace: str | None
    floor: tuple[int, int]
    max_tasks: int
    max_groups: int
    after_ms: int = 0


class FailureGroup(NamedTuple):
    """The number of failed tasks with the same namespace, handler and error type, and the last one to fail."""

    size: int
    latest: Task


class FailureSummary(NamedTuple):
    """The number of selected tasks, and the groups with the latest failures, newest first."""

    total: int
    groups: list[FailureGroup]


def build_failure_query(query: FailureQuery) -> tuple[str, tuple[str | int, ...]]:
    """Return the SQL and parameters that select the size and latest `end_seq` of each group, newest first."""
    index, scope = ("failed_by_time", "") if query.namespace is None else ("failed_by_namespace", "namespace = ? AND")
    # The unary plus keeps SQLite from searching by `end_seq`. Only constants are interpolated.
    sql = f"""
    SELECT count(*), max(end_seq) FROM (
        SELECT end_seq, namespace, handler, error FROM ended INDEXED BY {index}
        WHERE {scope} {IS_FAILURE} AND +end_seq > ? AND ended_age > ? AND ended_ms > ?
        ORDER BY ended_ms DESC LIMIT ?
    ) GROUP BY namespace, handler, error ORDER BY 2 DESC
    """  # noqa: S608
    scoped = () if query.namespace is None else (query.namespace,)
    return sql, (*scoped, *query.floor, query.after_ms, query.max_tasks)


def group_failures(tasks: Iterable[Task], max_groups: int) -> FailureSummary:
    """Group failed tasks. This is the in-memory form of `build_failure_query`."""
    groups: dict[tuple[str, str, str], list[Task]] = {}
    for task in sorted(tasks, key=lambda task: task.end_seq, reverse=True):
        groups.setdefault((task.namespace, task.handler, task.error.type if task.error else ""), []).append(task)
    listed = [FailureGroup(len(members), members[0]) for members in groups.values()]
    return FailureSummary(sum(group.size for group in listed), listed[:max_groups])
