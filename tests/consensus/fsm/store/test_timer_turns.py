"""Tests for the order of the workflows that their timers have woken, relative to the other ready tasks."""

from itertools import groupby

import pytest

from quorate.scheduling.model.options import TaskOptions
from quorate.scheduling.model.task import TaskId
from tests.consensus.fsm.harness import check_invariants, copy_of, id_of, new, ready_head
from tests.consensus.fsm.workflows.workflow_harness import WorkflowHarness

HANDLERS = ("flow", "h")
WOKEN = range(1, 41)
OTHERS = range(101, 141)
SLEEP_MS = 1_000


def sleeping(priority: int = 0, options: TaskOptions | None = None) -> WorkflowHarness:
    log = WorkflowHarness()
    wake_at_ms = log.wall_ms + SLEEP_MS
    for number in WOKEN:
        log.start(number, priority=priority, options=options)
        log.suspend(number, wake_at_ms)
    return log


def order(log: WorkflowHarness) -> list[TaskId]:
    return [task.id for task in ready_head(log.machine, HANDLERS, 1_000)]


def ids(*groups: range) -> list[TaskId]:
    return [id_of(number) for group in groups for number in group]


@pytest.mark.parametrize("handler", HANDLERS)
@pytest.mark.parametrize("options", [None, TaskOptions(total_timeout_ms=60_000)])
def test_new_tasks_get_every_second_place(handler: str, options: TaskOptions | None) -> None:
    log = sleeping(options=options)
    log.wait(SLEEP_MS)
    log.submit(*[new(number, handler=handler, options=options) for number in OTHERS])
    assert sorted([order(log)[0::2], order(log)[1::2]]) == [ids(WOKEN), ids(OTHERS)]
    assert [task.id for task in ready_head(copy_of(log.machine), HANDLERS, 1_000)] == order(log)
    check_invariants(log.machine)


def test_neither_side_starves_if_tasks_start_one_at_a_time() -> None:
    log = sleeping()
    log.wait(SLEEP_MS)
    log.submit(*map(new, OTHERS))
    numbers = {id_of(number): number for number in (*WOKEN, *OTHERS)}
    started = []
    for _ in WOKEN:
        started.append(numbers[order(log)[0]])
        log.run(started[-1])
    assert max(len(list(run)) for _, run in groupby(started, WOKEN.__contains__)) <= 2


def test_older_tasks_keep_every_second_place() -> None:
    log = sleeping()
    log.submit(*map(new, OTHERS))
    log.wait(SLEEP_MS)
    assert sorted([order(log)[0::2], order(log)[1::2]]) == [ids(WOKEN), ids(OTHERS)]


@pytest.mark.parametrize(("priority", "expected"), [(1, ids(WOKEN, OTHERS)), (-1, ids(OTHERS, WOKEN))])
def test_priorities_take_precedence_over_turns(priority: int, expected: list[TaskId]) -> None:
    log = sleeping(priority)
    log.wait(SLEEP_MS)
    log.submit(*map(new, OTHERS))
    assert order(log) == expected


def test_signalled_workflow_does_not_wait_for_the_timers() -> None:
    log = sleeping()
    log.wait(SLEEP_MS)
    log.claim(1)
    log.suspend(1)
    log.signal(1)
    assert id_of(1) in order(log)[:2]


def test_delayed_tasks_keep_their_place() -> None:
    log = WorkflowHarness()
    log.submit(*[new(number, delay_ms=SLEEP_MS) for number in WOKEN])
    log.wait(SLEEP_MS)
    log.submit(*map(new, OTHERS))
    assert order(log) == ids(WOKEN, OTHERS)
