"""Tests for task groups and sagas."""

import pytest
from msgspec import structs

from quorate.consensus.fsm.tasks import groups
from quorate.consensus.protocol.commands import (
    CancelGroup,
    Claim,
    CloseGroup,
    Done,
    Finish,
    ResumeSaga,
    RetryGroup,
    RetryTask,
    SetError,
    SetResult,
    StageTasks,
    Submit,
    SubmitGroup,
)
from quorate.scheduling.model.group import NewGroup, attach_group_key
from quorate.scheduling.model.options import Compensation, Throttle
from quorate.scheduling.model.task import TERMINAL_STATES, Retry, TaskError, TaskId
from tests.consensus.fsm.harness import copy_of, id_of, new
from tests.consensus.fsm.tasks.group_helpers import (
    check_groups,
    gid,
    kinds,
    member,
    ready_log,
    run,
    running_compensation,
    saga,
    submit,
)


def test_group_finishes_when_its_last_task_finishes() -> None:
    log = ready_log()
    group = submit(log, [member(1), member(2)])
    assert (group.members, group.phase) == (2, "running")
    run(log, id_of(1))
    assert (group.succeeded, group.phase) == (1, "running")
    run(log, id_of(2))
    assert (group.phase, group.outcome) == ("ended", "done")
    assert kinds(log) == ["submitted", "ended"]
    check_groups(log.machine)


def test_whole_group_is_rejected_if_one_of_its_tasks_is_invalid() -> None:
    log = ready_log()
    bad = SubmitGroup(NewGroup(gid(), "parallel"), (member(1), member(2, after=(77,))), log.machine.index)
    log.rejected(bad, "unknown_dependency", "after")
    assert log.machine.groups.get(gid()) is None


def test_number_of_open_groups_without_unfinished_tasks_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(groups, "MAX_LIVE_GROUPS", 2)
    monkeypatch.setattr(groups, "MAX_LIVE_MEMBERS", 3)
    log = ready_log()
    for n in (1, 2):
        submit(log, [member(n, group=n)], id=gid(n), open=True)
        run(log, id_of(n))
    third = SubmitGroup(NewGroup(gid(3), "parallel"), (member(3, group=3),), log.machine.index)
    log.rejected(third, "too_many_groups")
    log.done(CloseGroup(gid(1)))
    wide = SubmitGroup(NewGroup(gid(3), "parallel"), tuple(member(n, group=3) for n in (3, 4, 5)), log.machine.index)
    log.rejected(wide, "too_many_groups")
    assert isinstance(log.do(third), Done)
    check_groups(copy_of(log.machine))


def test_group_submission_is_idempotent_by_key() -> None:
    log = ready_log()
    submit(log, [member(1)], key="k", digest=b"1")
    group = NewGroup(gid(2), "parallel", key="k", digest=b"1")
    duplicate = SubmitGroup(group, attach_group_key(group, [member(2, 2)]))
    assert log.done(duplicate) == [gid(1)]
    other = SubmitGroup(NewGroup(gid(2), "parallel", key="k", digest=b"2"), (member(2, 2),))
    log.rejected(other, "key_reused", "key")


def test_resubmitting_idempotency_key_of_purged_group_does_not_create_duplicate(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(groups, "MAX_ENDED_GROUPS", 0)
    log = ready_log()
    submit(log, [member(1), member(2)], key="k", digest=b"1")
    run(log, id_of(1))
    run(log, id_of(2))
    assert log.machine.groups.get(gid()) is None
    for digest, reason in ((b"1", "group_purged"), (b"2", "key_reused")):
        duplicate = NewGroup(gid(2), "parallel", key="k", digest=digest)
        command = SubmitGroup(duplicate, attach_group_key(duplicate, [member(3, 2)]), log.machine.index)
        outcome = log.rejected(command, reason, "key")
        assert id_of(1) in outcome.detail
    log.submit(new(7, key="k"))


def test_invalid_group_commands_are_rejected() -> None:
    log = ready_log()
    log.rejected(SubmitGroup(NewGroup(TaskId("x"), "parallel"), (member(1),)), "malformed", "id")
    log.rejected(SubmitGroup(NewGroup(gid(), "parallel"), ()), "malformed", "tasks")
    log.rejected(SubmitGroup(NewGroup(gid(), "parallel"), (new(1),)), "malformed", "tasks")
    submit(log, [member(1)])
    log.rejected(SubmitGroup(NewGroup(gid(), "parallel"), (member(2),)), "duplicate_id", "id")
    for named, first in (("", member(2, 2, key="u")), ("k", member(2, 2)), ("k", member(2, 2, key="k"))):
        with_key = NewGroup(gid(2), "parallel", key=named)
        log.rejected(SubmitGroup(with_key, (first,), log.machine.index), "malformed", "tasks")
    for command in (CancelGroup(gid(9)), CloseGroup(gid(9)), RetryGroup(gid(9), ()), ResumeSaga(gid(9), True)):
        log.rejected(command, "not_found")


def test_open_group_accepts_tasks_until_closed() -> None:
    log = ready_log()
    group = submit(log, [member(1)], open=True)
    run(log, id_of(1))
    assert group.phase == "running"
    log.submit(member(2))
    log.done(CloseGroup(group.id))
    log.rejected(Submit((member(3),), log.machine.index), "group_closed", "group")
    log.rejected(Submit((member(3, group=9),), log.machine.index), "unknown_group", "group")
    run(log, id_of(2))
    assert (group.members, group.outcome) == (2, "done")


def test_child_task_joins_parent_group() -> None:
    log = ready_log()
    group = submit(log, [member(1)])
    fence = log.claim(1)
    child = member(2, stage="child")
    log.done(Finish(id_of(1), fence, (StageTasks((child,), log.machine.index), SetResult(b"1"))))
    assert (group.members, group.succeeded, group.phase) == (2, 1, "running")
    run(log, id_of(2))
    assert group.outcome == "done"
    check_groups(log.machine)


def test_exceeding_failure_tolerance_cancels_remaining_members() -> None:
    log = ready_log()
    group = submit(log, [member(n) for n in range(1, 5)], tolerance_percent=25)
    run(log, id_of(1), "Broken")
    assert group.phase == "running"
    run(log, id_of(2), "Broken")
    assert (group.phase, group.outcome, group.failed, group.cancelled) == ("ended", "failed", 2, 2)
    assert not log.machine.tasks
    assert kinds(log) == ["submitted", "cancelling", "ended"]


def test_group_succeeds_within_failure_tolerance() -> None:
    log = ready_log()
    group = submit(log, [member(1), member(2)], tolerance_percent=50)
    run(log, id_of(1), "Broken")
    run(log, id_of(2))
    assert (group.outcome, group.failed) == ("done", 1)


def test_cancel_group_cancels_members_and_is_idempotent() -> None:
    log = ready_log()
    group = submit(log, [member(1), member(2, after=(1,)), member(3)])
    log.claim(1)
    log.done(CancelGroup(group.id, "enough"))
    assert (group.phase, group.outcome, group.cancelled, group.cause) == ("ended", "cancelled", 3, "enough")
    assert log.done(CancelGroup(group.id)) == []
    group = submit(log, [member(5, 2)], id=gid(2))
    run(log, id_of(5))
    log.rejected(CancelGroup(group.id), "already_ended")


def test_large_group_is_cancelled_in_batches() -> None:
    log = ready_log()
    group = submit(log, [member(n) for n in range(1, 2_501)])
    log.done(CancelGroup(group.id))
    assert group.phase == "cancelling"
    assert len(log.machine.tasks) == 1_500
    assert log.machine.next_due()[0] == 0
    copied = copy_of(log.machine)
    assert copied.next_due()[0] == 0
    log.entry([])
    log.entry([])
    assert (group.phase, group.cancelled) == ("ended", 2_500)


def test_retry_group_reruns_failed_and_cancelled_members() -> None:
    log = ready_log()
    group = submit(log, [member(1), member(2), member(3)])
    run(log, id_of(1))
    run(log, id_of(2), "Broken")
    assert group.outcome == "failed"
    result = log.done(
        RetryGroup(group.id, (RetryTask(id_of(2)), RetryTask(id_of(3)), RetryTask(id_of(1)), RetryTask(id_of(9))))
    )
    assert result == ["", "", "not_failed", "not_found"]
    assert (group.phase, group.outcome, group.failed, group.cancelled) == ("running", "", 0, 0)
    check_groups(log.machine)
    run(log, id_of(2))
    run(log, id_of(3))
    assert (group.outcome, group.succeeded) == ("done", 3)
    assert "reopened" in kinds(log)


def test_task_still_runs_if_dependency_that_is_allowed_to_fail_fails() -> None:
    log = ready_log()
    submit(log, [member(1), member(2), member(3, after=(1, 2), after_any=(1,))], tolerance_percent=100)
    run(log, id_of(1), "Broken")
    run(log, id_of(2))
    assert log.state(3) == "ready"


def test_failover_count_of_group_increases_when_peer_failure_interrupts_one_of_its_tasks() -> None:
    log = ready_log()
    group = submit(log, [member(1)])
    log.claim(1)
    log.wait(60_000)
    assert group.failovers == 1


def test_successful_saga_runs_no_compensations() -> None:
    log = ready_log()
    group = saga(log, 3)
    for n in (1, 2, 3):
        run(log, id_of(n))
    assert (group.phase, group.outcome, group.compensated) == ("ended", "done", 0)


def test_saga_compensates_earlier_steps_in_reverse_order_when_a_step_fails() -> None:
    log = ready_log()
    group = saga(log, 4)
    run(log, id_of(1))
    run(log, id_of(2))
    run(log, id_of(3), "Broken")
    compensated = []
    while group.phase == "compensating":
        compensation = running_compensation(log, group)
        compensated.append(compensation.compensates)
        record = log.machine.tasks[compensation.task]
        assert log.machine.results_for(record) == {
            compensation.compensates: b'{"of":"%s"}' % compensation.compensates.encode()
        }
        run(log, compensation.task)
    assert compensated == [id_of(2), id_of(1)]
    assert (group.outcome, group.compensated, group.failed) == ("compensated", 2, 2)  # Step 4 fails too.
    assert group.cause == "step r3 has failed: Broken: no"
    check_groups(log.machine)


def test_compensation_receives_result_of_saga_step_that_finished_long_ago() -> None:
    log = ready_log()
    group = saga(log, 2)
    run(log, id_of(1))
    log.submit(new(50))
    log.open()
    log.wait(100_000)
    log.open(slots=100)
    log.machine = copy_of(log.machine)
    group = log.machine.groups.get(group.id) or pytest.fail("the group does not exist")
    log.done(CancelGroup(group.id))
    record = log.machine.tasks[group.compensation_task]
    assert log.machine.results_for(record) == {id_of(1): b'{"of":"%s"}' % id_of(1).encode()}
    check_groups(log.machine)


def test_cancelled_saga_compensates_running_step() -> None:
    log = ready_log()
    group = saga(log, 3)
    run(log, id_of(1))
    fence = log.claim(2)
    log.done(CancelGroup(group.id, "changed my mind"))
    log.rejected(Finish(id_of(2), fence, (SetResult(b"1"),)), "stale_fence", "fence")
    assert running_compensation(log, group).compensates == id_of(2)
    run(log, group.compensation_task)
    run(log, group.compensation_task)
    assert (group.outcome, group.compensated, group.cancelled) == ("compensated", 2, 2)


def test_step_cancelled_between_retries_is_not_compensated() -> None:
    log = ready_log()
    tasks = [member(1, compensation=Compensation("h", b"{}", (id_of(1),), 0), stage="step", retry=Retry(max=3))]
    group = submit(log, tasks, "saga")
    log.claim(1)
    log.fail(1, retry_ms=60_000)
    log.done(CancelGroup(group.id))
    assert (group.phase, group.outcome, group.compensated) == ("ended", "compensated", 0)


def test_saga_step_is_compensated_if_peer_failure_interrupted_it() -> None:
    log = ready_log()
    group = saga(log, 1)
    log.claim(1)
    log.wait(60_000)
    log.open(slots=100)
    run(log, id_of(1), "Broken")
    assert running_compensation(log, group).compensates == id_of(1)


def test_step_is_compensated_after_timeout_but_not_after_handler_error() -> None:
    for error, compensated in (("Broken", 0), ("TimeoutError", 1)):
        log = ready_log()
        group = saga(log, 1)
        run(log, id_of(1), error)
        while group.compensation_task:
            run(log, group.compensation_task)
        assert (group.outcome, group.compensated) == ("compensated", compensated)


def test_failed_compensation_is_retried() -> None:
    log = ready_log()
    group = saga(log, 2, retries=1)
    run(log, id_of(1))
    run(log, id_of(2), "Broken")
    compensation = group.compensation_task
    fence = log.machine.tasks[compensation].attempt
    log.done(Claim("a", 1, ((compensation, fence),)), "a")
    error = SetError(TaskError("GatewayDown", "later"), 10)
    log.done(Finish(compensation, log.machine.tasks[compensation].fence, (error,)))
    assert group.phase == "compensating"
    log.wait(20)
    run(log, compensation)
    assert group.outcome == "compensated"


@pytest.mark.parametrize("resolved", [True, False])
def test_permanently_failed_compensation_waits_for_operator(resolved: bool) -> None:
    log = ready_log()
    group = saga(log, 3)
    run(log, id_of(1))
    run(log, id_of(2))
    run(log, id_of(3), "Broken")
    run(log, group.compensation_task, "GatewayDown")
    assert (group.phase, group.cause) == ("parked", "step r2 could not be compensated: GatewayDown: no")
    assert [step.ref for step in log.machine.groups.pending_compensations(group.id)] == ["r2", "r1"]
    log.rejected(RetryTask(group.compensation_task), "in_saga")
    log.done(CancelGroup(group.id))
    assert group.phase == "parked"
    check_groups(log.machine)
    log.done(ResumeSaga(group.id, resolved))
    compensation = running_compensation(log, group)
    assert compensation.compensates == (id_of(1) if resolved else id_of(2))
    log.rejected(ResumeSaga(group.id, resolved), "not_parked")
    while group.compensation_task:
        run(log, group.compensation_task)
    assert (group.outcome, group.compensated, group.resolved) == ("compensated", 1 if resolved else 2, int(resolved))


def test_saga_cannot_be_retried() -> None:
    log = ready_log()
    group = saga(log, 1)
    run(log, id_of(1), "Broken")
    log.rejected(RetryGroup(group.id, (RetryTask(id_of(1)),)), "in_saga")
    log.rejected(RetryTask(id_of(1)), "in_saga")


def test_expired_group_is_purged_and_frees_its_idempotency_key() -> None:
    log = ready_log()
    group = submit(log, [member(1), member(2)], key="k")
    run(log, id_of(1))
    run(log, id_of(2))
    log.wait(log.machine.limits.history_ms)
    log.wait(1)
    assert log.machine.groups.get(group.id) is None
    assert not log.machine._store.members.records
    assert log.machine.live_bytes == 0
    submit(log, [member(3, 2)], id=gid(2), key="k")


@pytest.mark.parametrize("fails", [False, True])
def test_ended_saga_drops_step_results_and_compensation_arguments(fails: bool) -> None:
    log = ready_log()
    group = saga(log, 3)
    run(log, id_of(1))
    run(log, id_of(2))
    assert log.machine.groups.member(id_of(1)).result  # type: ignore[union-attr]
    run(log, id_of(3), "Broken" if fails else "")
    check_groups(log.machine)
    while group.compensation_task:
        run(log, group.compensation_task)
    assert group.outcome == ("compensated" if fails else "done")
    for step in log.machine.groups.members(group.id, 0, 9):
        assert step.result is None
        assert step.compensation is None or not step.compensation.args
    check_groups(log.machine)
    log.open()
    log.wait(60_000)
    assert log.machine.live_bytes == 0


def test_archived_task_records_which_group_it_belonged_to() -> None:
    log = ready_log()
    submit(log, [member(1)])
    run(log, id_of(1))
    (row,) = log.changes[-1].ended
    assert row.state in TERMINAL_STATES
    assert row.options is not None
    assert row.options.group == gid()


def test_group_with_max_parallel_rejects_member_that_has_its_own_throttle() -> None:
    log = ready_log()
    own = member(2)
    assert own.options is not None
    own = structs.replace(own, options=structs.replace(own.options, throttle=Throttle("bank", 5)))
    group = NewGroup(gid(), "parallel", max_parallel=1)
    log.rejected(SubmitGroup(group, (member(1), own), log.machine.index), "malformed", "tasks")
    submit(log, [member(1)], max_parallel=1, open=True)
    log.rejected(Submit((own,), log.machine.index), "malformed", "throttle")


def test_max_parallel_limits_running_members() -> None:
    log = ready_log()
    submit(log, [member(n) for n in range(1, 6)], max_parallel=2)
    claims = tuple((id_of(n), 0) for n in range(1, 6))
    outcome = log.do(Claim("a", 1, claims), "a")
    assert isinstance(outcome, Done)
    assert sum(fence != "" for fence in outcome.value) == 2
    running = log.machine.running_on("a")
    assert len(running) == 2
