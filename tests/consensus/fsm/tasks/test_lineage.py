"""The parent and the root of tasks that other tasks create."""

import pytest

from quorate.consensus.execution.attempts import build_attempt
from quorate.consensus.fsm import LAST_SEQ, StateMachine, TaskFilter
from quorate.consensus.protocol.commands import Finish, RetryTask, SetResult, StageTasks
from quorate.scheduling.model.options import HandlerCall
from quorate.scheduling.model.task import Lineage, NewTask, TaskId, TaskOptions
from tests.consensus.fsm.harness import LogHarness, check_invariants, copy_of, id_of, new
from tests.consensus.fsm.reconciliation import test_conflicts
from tests.consensus.fsm.reconciliation.builders import offline_result, outbox_task, upload, with_rule


def lineage(parent: int, root: int) -> Lineage:
    return Lineage(id_of(parent), "default", id_of(root), "default")


def stage(log: LogHarness, parent: int, *children: NewTask) -> None:
    log.done(Finish(id_of(parent), log.claim(parent), (StageTasks(children, log.machine.index), SetResult(b"1"))))
    check_invariants(log.machine)


def select(machine: StateMachine, task_filter: TaskFilter, below: int = LAST_SEQ) -> list[TaskId]:
    return [task.id for task in machine.select_newest(task_filter, below, 100, scan=5).tasks]


@pytest.fixture
def log() -> LogHarness:
    """Return a harness in which task 1 has created tasks 2 and 3, and task 2 has created tasks 4 and 5."""
    log = LogHarness()
    log.open()
    log.submit(new(1))
    stage(log, 1, new(2), new(3))
    stage(log, 2, new(4), new(5))
    return log


def test_staged_task_records_parent_and_root(log: LogHarness) -> None:
    assert [log.task(number).lineage for number in (3, 4)] == [lineage(1, 1), lineage(2, 1)]
    assert build_attempt(log.machine, log.task(4), 1, 0.0).lineage == lineage(2, 1)


def test_filters_scan_only_related_tasks_also_after_snapshot(log: LogHarness) -> None:
    log.submit(*[new(number) for number in range(10, 40)])
    for machine in (log.machine, copy_of(log.machine)):
        assert select(machine, TaskFilter(parent=id_of(1))) == [id_of(3)]
        assert select(machine, TaskFilter(root=id_of(1))) == [id_of(5), id_of(4), id_of(3)]
        assert select(machine, TaskFilter(root=id_of(1)), below=log.task(4).seq) == [id_of(3)]
        assert select(machine, TaskFilter(root=id_of(2))) == []
        assert select(machine, TaskFilter(parent=id_of(2), root=id_of(3))) == []


def test_lineage_survives_manual_retry(log: LogHarness) -> None:
    log.claim(4)
    log.fail(4)
    assert select(log.machine, TaskFilter(parent=id_of(2))) == [id_of(5)]
    log.done(RetryTask(id_of(4)))
    assert select(log.machine, TaskFilter(parent=id_of(2), root=id_of(1))) == [id_of(5), id_of(4)]
    check_invariants(log.machine)


def test_duplicate_submission_does_not_change_parent_of_existing_task(log: LogHarness) -> None:
    log.submit(new(6, key="k", digest=b"d"))
    stage(log, 3, new(7, key="k", digest=b"d"))
    assert log.task(6).lineage is None


def test_task_that_failure_handler_stages_is_child_of_failed_task(log: LogHarness) -> None:
    stage(log, 3, new(6, options=TaskOptions(on_failure=HandlerCall("h", b"{}"))))
    log.claim(6)
    log.fail(6)
    stage(log, 6, new(7))
    assert (log.state(6), log.task(7).lineage) == ("failed", lineage(6, 1))


def test_task_staged_on_island_records_parent(log: LogHarness) -> None:
    def ops(child: int) -> tuple[StageTasks, SetResult]:
        return StageTasks((new(child),), log.machine.index), SetResult(b"1")

    fence = log.claim(4)
    upload(log, offline_result(4, *ops(6), fence=fence), offline_result(outbox_task(7), *ops(8)))
    assert [log.task(number).lineage for number in (6, 8)] == [lineage(4, 1), lineage(7, 7)]


@pytest.mark.parametrize(
    "options", [with_rule("merge", merge="merge"), with_rule("compensate", compensation=test_conflicts.UNDO)]
)
def test_task_that_resolves_conflict_is_child_of_conflicting_task(options: TaskOptions) -> None:
    log = test_conflicts.with_task(options, "succeeded")
    test_conflicts.heal(log, options)
    assert test_conflicts.resolution_task(log).lineage == lineage(1, 1)
