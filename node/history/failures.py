"""Counts the open failures in the task history by group.

Invariant: the query reads a bounded number of index entries, whatever the size of the history.
"""

from collections.abc import Callable, Iterable, Sequence, Set
from typing import NamedTuple

from quorate.scheduling.model.failures import failure_group_of
from quorate.scheduling.model.history import RetentionFloor
from quorate.scheduling.model.task import Task


class FailureQuery(NamedTuple):
    """Selects the latest `max_tasks` open failures that have not expired."""

    namespace: str | None
    floor: RetentionFloor
    max_tasks: int
    max_groups: int


class FailureGroup(NamedTuple):
    """The number of open failures in a group, and the last one to fail."""

    size: int
    latest: Task


class FailureSummary(NamedTuple):
    """The number of selected tasks and of their groups, and the largest groups in descending order."""

    total: int
    total_groups: int
    groups: list[FailureGroup]


def build_failure_query(query: FailureQuery) -> tuple[str, tuple[str | int, ...]]:
    """Return the SQL and parameters that select the name of each group and the `end_seq` of its tasks.

    The numbers are joined by commas, because each row of a result has to wait for the interpreter lock.
    """
    index, scope = ("failed_by_end", "") if query.namespace is None else ("failed_by_namespace", "namespace = ? AND")
    sql = f"""
    SELECT failure_group, CAST(group_concat(end_seq) AS BLOB) FROM (
        SELECT end_seq, failure_group FROM ended INDEXED BY {index}
        WHERE {scope} failure_group <> '' AND ended_age > ?
        ORDER BY end_seq DESC LIMIT ?
    ) GROUP BY failure_group
    """  # noqa: S608 - only constants
    scoped = () if query.namespace is None else (query.namespace,)
    return sql, (*scoped, query.floor.failure_age, query.max_tasks)


def summarize(groups: Iterable[Set[int]], task_at: Callable[[int], Task | None], max_groups: int) -> FailureSummary:
    """Summarize groups of completion sequence numbers, with a function that looks up the task of such a number."""
    ranked = sorted([(len(end_seqs), max(end_seqs)) for end_seqs in groups if end_seqs], reverse=True)
    listed = [FailureGroup(size, task) for size, end_seq in ranked[:max_groups] if (task := task_at(end_seq))]
    return FailureSummary(sum(size for size, _ in ranked), len(ranked), listed)


def group_failures(failures: Sequence[Task], max_groups: int) -> FailureSummary:
    """Summarize open failures that are in memory."""
    groups: dict[str, set[int]] = {}
    for task in failures:
        groups.setdefault(failure_group_of(task), set()).add(task.end_seq)
    return summarize(groups.values(), {task.end_seq: task for task in failures}.get, max_groups)
