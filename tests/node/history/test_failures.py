"""Grouping of recently failed tasks in the history database."""

import sqlite3
from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from quorate.node.history import FILE_NAME
from quorate.node.history.failures import FailureQuery, build_failure_query, group_failures
from quorate.scheduling.model.lifecycle import DEPENDENCY_FAILED
from quorate.scheduling.model.task import State, Task, TaskError
from tests.node.history.harness import HistoryHarness, wait_until_durable
from tests.node.history.rows import row


def ended(end: int) -> Task:
    task = row(end, state=State.FAILED if end % 5 else State.CANCELLED)
    error = TaskError(f"Error{end % 3}", f"message {end}")
    return msgspec.structs.replace(task, namespace=("shop", "bank")[end % 2], error=error)


@pytest.mark.parametrize(
    "query",
    [
        FailureQuery(None, (0, 0), 1000, 10),
        FailureQuery("bank", (0, 0), 1000, 2),
        FailureQuery(None, (40, 0), 1000, 10),
        FailureQuery("shop", (0, 70_000), 1000, 10),
        FailureQuery(None, (0, 0), 7, 10),
        FailureQuery(None, (0, 0), 1000, 10, after_ms=50_000),
    ],
)
async def test_database_groups_like_the_in_memory_form(harness: HistoryHarness, query: FailureQuery) -> None:
    rows = [ended(end) for end in range(1, 101)]
    history = harness.open()
    history.append(1, rows)
    history.purge([(99, 99)])
    history = await harness.reopen()
    selected = [
        task
        for task in rows[max(query.floor[0], query.floor[1] // 1000, query.after_ms // 1000) : 98]
        if task.state is State.FAILED and query.namespace in (None, task.namespace)
    ]
    assert history.summarize_failures(query) == group_failures(selected[-query.max_tasks :], query.max_groups)


async def test_skipped_tasks_are_not_failures(harness: HistoryHarness) -> None:
    harness.open().append(1, [ended(1), msgspec.structs.replace(ended(2), reason=DEPENDENCY_FAILED + ended(1).id)])
    history = await harness.reopen()
    assert history.summarize_failures(FailureQuery(None, (0, 0), 10, 10)) == group_failures([ended(1)], 10)


@pytest.mark.parametrize("namespace", [None, "shop"])
async def test_query_reads_only_an_index(harness: HistoryHarness, tmp_path: Path, namespace: str | None) -> None:
    await wait_until_durable(harness.open())
    sql, values = build_failure_query(FailureQuery(namespace, (0, 0), 10, 10))
    with closing(sqlite3.connect(tmp_path / FILE_NAME)) as connection:
        plan = [step[3] for step in connection.execute(f"EXPLAIN QUERY PLAN {sql}", values)]
    assert any(step.startswith("SEARCH") and "COVERING INDEX failed_by" in step for step in plan), plan
    assert sum("FOR ORDER BY" in step for step in plan) == 1, "only the groups may be sorted"
