"""Tests for when saga steps are compensated and what their compensations inherit."""

import pytest

from quorate.consensus.protocol.commands import CancelGroup, Finish, SetError
from quorate.scheduling.model.options import Compensation
from quorate.scheduling.model.task import Retry, TaskError
from tests.consensus.fsm.harness import copy_of, id_of
from tests.consensus.fsm.tasks.group_helpers import member, ready_log, run, submit


def test_step_is_compensated_if_any_attempt_timed_out() -> None:
    for error, compensated in (("Broken", 0), ("TimeoutError", 1)):
        log = ready_log()
        tasks = [member(1, compensation=Compensation("h", b"{}", (id_of(1),), 0), stage="step", retry=Retry(max=1))]
        group = submit(log, tasks, "saga")
        log.claim(1)
        log.done(Finish(id_of(1), log.task(1).fence, (SetError(TaskError(error, "no"), 10),)))
        log.wait(20)
        log.machine = copy_of(log.machine)
        run(log, id_of(1), "Broken")
        group = log.machine.groups.get(group.id) or pytest.fail("the group does not exist")
        while group.compensation_task:
            run(log, group.compensation_task)
        assert (group.outcome, group.compensated) == ("compensated", compensated)


def test_compensation_continues_the_trace_after_the_tombstone_of_its_step_has_expired() -> None:
    log, trace = ready_log(), f"00-{'a' * 32}-{'b' * 16}-01"
    first = member(1, compensation=Compensation("h", b"{}", (), 0), stage="step", trace=trace)
    group = submit(log, [first, member(2, stage="step", trace=trace)], "saga")
    run(log, id_of(1))
    for _ in range(20):
        log.wait(1_000)
    assert id_of(1) not in log.machine.tombstones
    log.done(CancelGroup(group.id))
    assert log.machine.tasks[group.compensation_task].trace == trace


def test_compensation_inherits_priority_and_labels() -> None:
    """If the saga step has no labels, its compensation task uses the labels of the saga's task group."""
    for own, expected in (({"vip": "yes"}, {"vip": "yes"}), (None, {"day": "1"})):
        log = ready_log()
        step = member(1, compensation=Compensation("h", b"{}", (id_of(1),), 0), stage="step", priority=7, labels=own)
        group = submit(log, [step], "saga", open=True, labels={"day": "1"})
        run(log, id_of(1))
        log.done(CancelGroup(group.id))
        compensation = log.machine.tasks[group.compensation_task]
        assert (compensation.priority, compensation.labels) == (7, expected)
