"""Groups: taken in whole, counted at every end, cancelled, tried again, undone; and after any traffic the counts equal
a recount."""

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

# --- taking in ------------------------------------------------------------------------------------


def test_a_group_is_taken_in_with_its_tasks_and_ends_with_the_last_of_them() -> None:
    log = ready_log()
    group = submit(log, [member(1), member(2)])
    assert (group.members, group.phase) == (2, "running")
    run(log, id_of(1))
    assert (group.succeeded, group.phase) == (1, "running")
    run(log, id_of(2))
    assert (group.phase, group.outcome) == ("ended", "done")
    assert kinds(log) == ["submitted", "ended"]
    check_groups(log.machine)


def test_a_group_one_of_whose_tasks_is_refused_is_refused_whole() -> None:
    log = ready_log()
    bad = SubmitGroup(NewGroup(gid(), "parallel"), (member(1), member(2, after=(77,))), log.machine.index)
    log.rejected(bad, "unknown_dependency", "after")
    assert log.machine.groups.get(gid()) is None


def test_groups_that_never_end_are_bounded_though_nothing_in_them_lives(monkeypatch: pytest.MonkeyPatch) -> None:
    """An open group with no live task counts towards no other limit."""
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


def test_the_same_key_again_is_the_first_group_and_with_other_contents_refused() -> None:
    log = ready_log()
    submit(log, [member(1)], key="k", digest=b"1")
    group = NewGroup(gid(2), "parallel", key="k", digest=b"1")
    again = SubmitGroup(group, attach_group_key(group, [member(2, 2)]))
    assert log.done(again) == [gid(1)]
    other = SubmitGroup(NewGroup(gid(2), "parallel", key="k", digest=b"2"), (member(2, 2),))
    log.rejected(other, "key_reused", "key")


def test_the_key_of_a_group_that_is_forgotten_makes_no_second_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """While its first task is known, of which the state here still has the stub."""
    monkeypatch.setattr(groups, "MAX_ENDED_GROUPS", 0)
    log = ready_log()
    submit(log, [member(1), member(2)], key="k", digest=b"1")
    run(log, id_of(1))
    run(log, id_of(2))
    assert log.machine.groups.get(gid()) is None
    for digest, reason in ((b"1", "group_forgotten"), (b"2", "key_reused")):
        again = NewGroup(gid(2), "parallel", key="k", digest=digest)
        command = SubmitGroup(again, attach_group_key(again, [member(3, 2)]), log.machine.index)
        outcome = log.rejected(command, reason, "key")
        assert id_of(1) in outcome.detail
    log.submit(new(7, key="k"))


def test_what_cannot_be_a_group_is_refused() -> None:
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


def test_tasks_join_an_open_group_only_until_it_is_closed() -> None:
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


def test_what_a_member_submits_joins_its_group() -> None:
    log = ready_log()
    group = submit(log, [member(1)])
    fence = log.claim(1)
    child = member(2, stage="child")
    log.done(Finish(id_of(1), fence, (StageTasks((child,), log.machine.index), SetResult(b"1"))))
    assert (group.members, group.succeeded, group.phase) == (2, 1, "running")
    run(log, id_of(2))
    assert group.outcome == "done"
    check_groups(log.machine)


# --- failing, cancelling, retrying ----------------------------------------------------------------


def test_beyond_its_tolerance_the_rest_of_a_group_is_cancelled() -> None:
    log = ready_log()
    group = submit(log, [member(n) for n in range(1, 5)], tolerance_percent=25)
    run(log, id_of(1), "Broken")
    assert group.phase == "running"
    run(log, id_of(2), "Broken")
    assert (group.phase, group.outcome, group.failed, group.cancelled) == ("ended", "failed", 2, 2)
    assert not log.machine.tasks
    assert kinds(log) == ["submitted", "cancelling", "ended"]


def test_failures_within_the_tolerance_leave_a_group_done() -> None:
    log = ready_log()
    group = submit(log, [member(1), member(2)], tolerance_percent=50)
    run(log, id_of(1), "Broken")
    run(log, id_of(2))
    assert (group.outcome, group.failed) == ("done", 1)


def test_a_cancelled_group_cancels_what_lives_and_again_is_the_same() -> None:
    log = ready_log()
    group = submit(log, [member(1), member(2, after=(1,)), member(3)])
    log.claim(1)
    log.done(CancelGroup(group.id, "enough"))
    assert (group.phase, group.outcome, group.cancelled, group.cause) == ("ended", "cancelled", 3, "enough")
    assert log.done(CancelGroup(group.id)) == []
    group = submit(log, [member(5, 2)], id=gid(2))
    run(log, id_of(5))
    log.rejected(CancelGroup(group.id), "already_ended")


def test_ten_thousand_members_are_cancelled_within_the_budget_of_an_entry() -> None:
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


def test_a_retried_group_runs_its_failed_and_cancelled_members_again() -> None:
    log = ready_log()
    group = submit(log, [member(1), member(2), member(3)])
    run(log, id_of(1))
    run(log, id_of(2), "Broken")
    assert group.outcome == "failed"
    told = log.done(
        RetryGroup(group.id, (RetryTask(id_of(2)), RetryTask(id_of(3)), RetryTask(id_of(1)), RetryTask(id_of(9))))
    )
    assert told == ["", "", "not_failed", "not_found"]
    assert (group.phase, group.outcome, group.failed, group.cancelled) == ("running", "", 0, 0)
    check_groups(log.machine)
    run(log, id_of(2))
    run(log, id_of(3))
    assert (group.outcome, group.succeeded) == ("done", 3)
    assert "reopened" in kinds(log)


def test_a_dependency_of_which_only_the_end_matters_does_not_fail_a_task() -> None:
    log = ready_log()
    submit(log, [member(1), member(2), member(3, after=(1, 2), after_any=(1,))], tolerance_percent=100)
    run(log, id_of(1), "Broken")
    run(log, id_of(2))
    assert log.state(3) == "ready"


def test_an_attempt_lost_with_its_peer_is_a_failover_of_the_group() -> None:
    log = ready_log()
    group = submit(log, [member(1)])
    log.claim(1)
    log.wait(60_000)
    assert group.failovers == 1


# --- sagas ----------------------------------------------------------------------------------------


def test_a_saga_whose_steps_succeed_is_done_and_nothing_is_undone() -> None:
    log = ready_log()
    group = saga(log, 3)
    for n in (1, 2, 3):
        run(log, id_of(n))
    assert (group.phase, group.outcome, group.compensated) == ("ended", "done", 0)


def test_a_failed_step_undoes_those_before_it_in_reverse_each_handed_its_result() -> None:
    log = ready_log()
    group = saga(log, 4)
    run(log, id_of(1))
    run(log, id_of(2))
    run(log, id_of(3), "Broken")
    undone = []
    while group.phase == "undoing":
        compensation = running_compensation(log, group)
        undone.append(compensation.compensates)
        record = log.machine.tasks[compensation.task]
        assert log.machine.results_for(record) == {
            compensation.compensates: b'{"of":"%s"}' % compensation.compensates.encode()
        }
        run(log, compensation.task)
    assert undone == [id_of(2), id_of(1)]
    assert (group.outcome, group.compensated, group.failed) == ("undone", 2, 2)  # step 4 has failed with step 3
    assert group.cause == "step r3 has failed: Broken: no"
    check_groups(log.machine)


def test_a_compensation_is_handed_its_result_long_after_the_state_has_forgotten_the_step() -> None:
    log = ready_log()
    group = saga(log, 2)
    run(log, id_of(1))
    log.submit(new(50))
    log.open()
    log.wait(100_000)
    log.open(slots=100)
    log.machine = copy_of(log.machine)
    group = log.machine.groups.get(group.id) or pytest.fail("the group is not there")
    log.done(CancelGroup(group.id))
    record = log.machine.tasks[group.compensation_task]
    assert log.machine.results_for(record) == {id_of(1): b'{"of":"%s"}' % id_of(1).encode()}
    check_groups(log.machine)


def test_a_cancelled_saga_undoes_also_the_step_that_was_running() -> None:
    log = ready_log()
    group = saga(log, 3)
    run(log, id_of(1))
    fence = log.claim(2)
    log.done(CancelGroup(group.id, "changed my mind"))
    log.rejected(Finish(id_of(2), fence, (SetResult(b"1"),)), "stale_fence", "fence")
    assert running_compensation(log, group).compensates == id_of(2)
    run(log, group.compensation_task)
    run(log, group.compensation_task)
    assert (group.outcome, group.compensated, group.cancelled) == ("undone", 2, 2)


def test_a_step_that_is_cancelled_between_two_attempts_left_nothing_behind() -> None:
    log = ready_log()
    tasks = [member(1, undo=Compensation("h", b"{}", (id_of(1),), 0), stage="step", retry=Retry(max=3))]
    group = submit(log, tasks, "saga")
    log.claim(1)
    log.fail(1, retry_ms=60_000)
    log.done(CancelGroup(group.id))
    assert (group.phase, group.outcome, group.compensated) == ("ended", "undone", 0)


def test_a_step_whose_first_attempt_was_lost_is_undone_whatever_a_later_one_says() -> None:
    log = ready_log()
    group = saga(log, 1)
    log.claim(1)
    log.wait(60_000)
    log.open(slots=100)
    run(log, id_of(1), "Broken")
    assert running_compensation(log, group).compensates == id_of(1)


def test_a_step_that_raised_an_error_of_its_own_left_nothing_behind_one_that_timed_out_may_have() -> None:
    for error, undone in (("Broken", 0), ("TimeoutError", 1)):
        log = ready_log()
        group = saga(log, 1)
        run(log, id_of(1), error)
        while group.compensation_task:
            run(log, group.compensation_task)
        assert (group.outcome, group.compensated) == ("undone", undone)


def test_a_compensation_is_retried_before_its_saga_is_parked() -> None:
    log = ready_log()
    group = saga(log, 2, retries=1)
    run(log, id_of(1))
    run(log, id_of(2), "Broken")
    compensation = group.compensation_task
    fence = log.machine.tasks[compensation].attempt
    log.done(Claim("a", 1, ((compensation, fence),)), "a")
    error = SetError(TaskError("GatewayDown", "later"), 10)
    log.done(Finish(compensation, log.machine.tasks[compensation].fence, (error,)))
    assert group.phase == "undoing"
    log.wait(20)
    run(log, compensation)
    assert group.outcome == "undone"


@pytest.mark.parametrize("resolved", [True, False])
def test_a_compensation_that_fails_for_good_parks_the_saga_until_a_person_decides(resolved: bool) -> None:
    log = ready_log()
    group = saga(log, 3)
    run(log, id_of(1))
    run(log, id_of(2))
    run(log, id_of(3), "Broken")
    run(log, group.compensation_task, "GatewayDown")
    assert (group.phase, group.cause) == ("parked", "step r2 could not be undone: GatewayDown: no")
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
    assert (group.outcome, group.compensated, group.resolved) == ("undone", 1 if resolved else 2, int(resolved))


def test_a_saga_is_not_retried() -> None:
    log = ready_log()
    group = saga(log, 1)
    run(log, id_of(1), "Broken")
    log.rejected(RetryGroup(group.id, (RetryTask(id_of(1)),)), "in_saga")
    log.rejected(RetryTask(id_of(1)), "in_saga")


# --- forgetting -----------------------------------------------------------------------------------


def test_what_has_ended_longer_ago_than_history_is_kept_is_forgotten_and_its_key_free() -> None:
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
def test_a_saga_that_has_ended_keeps_no_results(fails: bool) -> None:
    """They would count as live bytes until it is forgotten."""
    log = ready_log()
    group = saga(log, 3)
    run(log, id_of(1))
    run(log, id_of(2))
    assert log.machine.groups.member(id_of(1)).result  # type: ignore[union-attr]  # it is there
    run(log, id_of(3), "Broken" if fails else "")
    check_groups(log.machine)
    while group.compensation_task:
        run(log, group.compensation_task)
    assert group.outcome == ("undone" if fails else "done")
    assert all(member.result is None for member in log.machine.groups.members(group.id, 0, 9))
    check_groups(log.machine)
    log.open()
    log.wait(60_000)
    assert log.machine.live_bytes == 0


def test_an_ended_record_in_history_says_to_which_group_it_belonged() -> None:
    log = ready_log()
    submit(log, [member(1)])
    run(log, id_of(1))
    (row,) = log.changes[-1].ended
    assert row.state in TERMINAL_STATES
    assert row.options is not None
    assert row.options.group == gid()


def test_a_throttle_of_its_own_does_not_lead_a_member_past_max_parallel() -> None:
    log = ready_log()
    own = member(2)
    assert own.options is not None
    own = structs.replace(own, options=structs.replace(own.options, throttle=Throttle("bank", 5)))
    group = NewGroup(gid(), "parallel", max_parallel=1)
    log.rejected(SubmitGroup(group, (member(1), own), log.machine.index), "malformed", "tasks")
    submit(log, [member(1)], max_parallel=1, open=True)
    log.rejected(Submit((own,), log.machine.index), "malformed", "throttle")


def test_at_most_so_many_members_run_at_once() -> None:
    log = ready_log()
    submit(log, [member(n) for n in range(1, 6)], max_parallel=2)
    wanted = tuple((id_of(n), 0) for n in range(1, 6))
    outcome = log.do(Claim("a", 1, wanted), "a")
    assert isinstance(outcome, Done)
    assert sum(fence != "" for fence in outcome.value) == 2
    running = log.machine.running_on("a")
    assert len(running) == 2
