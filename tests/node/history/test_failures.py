"""Counting and grouping of the open failures in the history database."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from quorate.consensus.fsm import SeqRange, TaskFilter
from quorate.node.history import FILE_NAME
from quorate.node.history.failures import FailureQuery, build_failure_query, group_failures
from quorate.scheduling.model.failures import failure_group_of
from quorate.scheduling.model.lifecycle import DEPENDENCY_FAILED
from quorate.scheduling.model.runtime import TaskRuntime, WorkflowSummary
from quorate.scheduling.model.task import State, Task, TaskError
from quorate.scheduling.model.types import FailedCall
from tests.node.history.harness import NO_FLOOR, HistoryHarness, floor_at, wait_until_durable
from tests.node.history.rows import row


def ended(end: int) -> Task:
    task = row(end, state=State.FAILED if end % 5 else State.CANCELLED)
    error = TaskError(f"Error{end % 3}", f"message {end}")
    return replace(task, namespace=("shop", "bank")[end % 2], error=error)


@pytest.mark.parametrize(
    "query",
    [
        FailureQuery(None, NO_FLOOR, 1000, 10),
        FailureQuery("bank", NO_FLOOR, 1000, 2),
        FailureQuery(None, floor_at(age=40_000), 1000, 10),
        FailureQuery("shop", floor_at(age=70_000), 1000, 10),
        FailureQuery(None, NO_FLOOR, 7, 10),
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
        for task in rows[query.floor.failure_age // 1000 : 98]
        if task.state is State.FAILED and query.namespace in (None, task.namespace)
    ]
    assert history.summarize_failures(query) == group_failures(selected[-query.max_tasks :], query.max_groups)


async def test_summary_reflects_changes_that_are_not_written_yet(harness: HistoryHarness) -> None:
    harness.open().append(1, [ended(1), ended(7), ended(2)])
    history = await harness.reopen()
    history.purge([(1, 2)])
    history.append(2, [ended(13), ended(14)])
    summary = history.summarize_failures(FailureQuery(None, NO_FLOOR, 10, 10))
    assert [(group.size, group.latest.end_seq) for group in summary.groups] == [(2, 13), (1, 14)]


async def test_skipped_tasks_are_open_but_calls_are_not(harness: HistoryHarness) -> None:
    skipped = replace(ended(2), reason=DEPENDENCY_FAILED + ended(1).id)
    call = replace(ended(3), runtime=TaskRuntime(failed_while_awaited=True))
    harness.open().append(1, [ended(1), skipped, call])
    history = await harness.reopen()
    assert history.summarize_failures(FailureQuery(None, NO_FLOOR, 10, 10)) == group_failures([ended(1), skipped], 10)


WORKFLOW = replace(
    ended(3),
    runtime=TaskRuntime(summary=WorkflowSummary(failed_calls=(FailedCall("bank.charge", "Refused", "payments"),))),
)
RESUMED = replace(row(4), runtime=TaskRuntime(was_retried=True))


@pytest.mark.parametrize(
    ("task_filter", "expected"),
    [
        (TaskFilter(open_failures=True), [9, 3]),
        (TaskFilter(failure_group=failure_group_of(WORKFLOW)), [3]),
        (TaskFilter(failure_group=failure_group_of(ended(9))), [9]),
        (TaskFilter(retried=True), [4]),
        (TaskFilter(handler="bank.charge"), []),
        (TaskFilter(handler="bank.charge", queue="payments", error="Refused").widen_for_retry(), [3]),
        (TaskFilter(handler="Refused").widen_for_retry(), []),
    ],
)
async def test_filters_select_stored_rows(
    harness: HistoryHarness, task_filter: TaskFilter, expected: list[int]
) -> None:
    harness.open().append(1, [WORKFLOW, RESUMED, ended(5), ended(9)])
    history = await harness.reopen()
    assert [task.seq for task in history.list_ended(task_filter, SeqRange(), 10, NO_FLOOR)] == expected


@pytest.mark.parametrize("namespace", [None, "shop"])
async def test_query_reads_only_an_index(harness: HistoryHarness, tmp_path: Path, namespace: str | None) -> None:
    await wait_until_durable(harness.open())
    sql, values = build_failure_query(FailureQuery(namespace, NO_FLOOR, 10, 10))
    with closing(sqlite3.connect(tmp_path / FILE_NAME)) as connection:
        plan = [step[3] for step in connection.execute(f"EXPLAIN QUERY PLAN {sql}", values)]
    assert any("COVERING INDEX failed_by" in step for step in plan), plan
    assert not any("FOR ORDER BY" in step for step in plan), plan
