"""Checks group invariants under random commands."""

from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate.consensus.protocol.commands import (
    Cancel,
    CancelGroup,
    Claim,
    CloseGroup,
    Finish,
    ReportStop,
    ResumeSaga,
    RetryGroup,
    RetryTask,
    SetError,
    SetResult,
    StageTasks,
    Submit,
    SubmitGroup,
)
from quorate.scheduling.model.group import NewGroup
from quorate.scheduling.model.options import Compensation, TaskOptions
from quorate.scheduling.model.task import Retry, TaskError
from tests.consensus.fsm.harness import LogHarness, id_of
from tests.consensus.fsm.tasks.group_helpers import check_groups, gid, member, ready_log


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(st.data())
def test_group_counts_stay_consistent_and_sagas_finish(
    data: st.DataObject,
) -> None:
    log = ready_log()
    last, groups = 0, 0
    for _ in range(data.draw(st.integers(5, 40))):
        action = data.draw(st.sampled_from("GSsccffffxrkwpad"))
        known = [gid(n) for n in range(1, groups + 1)] or [gid()]
        chosen = data.draw(st.sampled_from(known))
        if action in "GS":
            groups += 1
            size = data.draw(st.integers(1, 4))
            numbers = range(last + 1, last + 1 + size)
            last += size
            compensations = [
                Compensation("h", b"{}", (id_of(n),), 0) if data.draw(st.booleans()) else None for n in numbers
            ]
            chained = action == "S" or data.draw(st.booleans())
            tasks = [
                member(n, groups, compensation, after=(n - 1,) if chained and n > numbers[0] else (), retry=Retry(1))
                for n, compensation in zip(numbers, compensations, strict=True)
            ]
            group = NewGroup(
                gid(groups),
                "saga" if action == "S" else "parallel",
                tolerance_percent=data.draw(st.sampled_from((0, 50, 100))),
                open=data.draw(st.booleans()),
            )
            log.do(SubmitGroup(group, tuple(tasks), log.machine.index))
        elif action == "s":
            last += 1
            task = member(last, data.draw(st.integers(1, max(1, groups))), stage="added")
            log.do(Submit((task,), log.machine.index))
        elif action == "x":
            log.do(CancelGroup(chosen, "enough"))
        elif action == "d":
            log.do(Cancel(id_of(data.draw(st.integers(1, max(1, last))))))
        elif action == "k":
            log.do(CloseGroup(chosen))
        elif action == "p":
            log.do(ResumeSaga(chosen, data.draw(st.booleans())))
        elif action in "ra":
            retries = tuple(RetryTask(task) for task in log.machine.groups.unsuccessful(chosen, 9))
            log.do(RetryGroup(chosen, retries) if action == "r" or not retries else retries[0])
        elif action == "w":
            log.wait(data.draw(st.sampled_from((1, 1_000, 20_000, 100_000))))
            log.open(slots=100)
        else:
            _one_attempt(log, data)
        check_groups(log.machine)
    _finish_everything(log)


def _one_attempt(log: LogHarness, data: st.DataObject) -> None:
    ready = log.machine.ready_head(("h",), 5)
    running = sorted(task.id for task in log.machine.running_on("a"))
    if ready and (not running or data.draw(st.booleans())):
        task = data.draw(st.sampled_from(ready))
        log.do(Claim("a", 1, ((task.id, task.attempt),)), "a")
    elif running:
        name = data.draw(st.sampled_from(running))
        child = member(10_000 + len(log.entries), stage="child")
        group = log.machine.groups.member(name)
        assert group is not None
        child = msgspec.structs.replace(child, options=TaskOptions(group=group.group, stage="child"))
        endings: tuple[Any, ...] = (
            (SetResult(b"1"),),
            (SetResult(b"1"),),
            (SetError(TaskError("Broken", "no"), data.draw(st.sampled_from((None, 0)))),),
            (StageTasks((child,), log.machine.index), SetResult(b"2")),
        )
        log.do(Finish(name, log.machine.tasks[name].fence, data.draw(st.sampled_from(endings))))


def _finish_everything(log: LogHarness) -> None:
    """Close all groups, let every task succeed, and assert that all groups and sagas finish."""
    store = log.machine._store
    for group in list(store.groups.records):
        log.do(CloseGroup(group))
        log.do(ResumeSaga(group, True))
    for _ in range(200):
        log.wait(2_000)
        log.open(slots=100)
        for attempt in list(store.stopping.records.values()):
            log.do(ReportStop(attempt.task, attempt.fence, "", has_stopped=True))
        for task in log.machine.ready_head(("h",), 50):
            log.do(Claim("a", 1, ((task.id, task.attempt),)), "a")
        for task in list(log.machine.running_on("a")):
            log.do(Finish(task.id, task.fence, (SetResult(b"1"),)))
        if not log.machine.tasks:
            break
    for group_record in store.groups.records.values():
        assert group_record.phase == "ended", (group_record.phase, group_record.mode)
        if group_record.mode == "saga":
            steps = [step for step in store.members.records.values() if step.group == group_record.id]
            if group_record.outcome == "done":
                assert all(step.outcome == "succeeded" for step in steps if step.stage != "compensation")
            else:
                assert all(step.compensation_state != "pending" for step in steps)
    check_groups(log.machine)
