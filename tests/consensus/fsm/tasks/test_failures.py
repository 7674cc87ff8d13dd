"""The exception path in the state: retries, the failure handler's phase, snoozes, plans."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.consensus.fsm.tasks import failures
from quorate.consensus.protocol.commands import (
    Finish,
    MakeReady,
    OpenSession,
    OutcomeOp,
    PeerDescriptor,
    PlannedRecovery,
    Requeue,
    RetryTask,
    SetError,
    SetResult,
    SnoozeAttempt,
)
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.options import HandlerCall, TaskOptions
from quorate.scheduling.model.task import Retry, Task, TaskError
from tests.consensus.fsm.harness import LogHarness, check_invariants, id_of, new

BROKEN = TaskError("Broken", "it broke")
HANDLED = TaskOptions(on_failure=HandlerCall("g", b'{"x":1}'))


def plan(action: str, delay_ms: int = 0) -> PlannedRecovery:
    return PlannedRecovery("handler_error", action, "own", delay_ms)  # type: ignore[arg-type]  # of a test's parameter


def finish(log: LogHarness, number: int, ending: OutcomeOp) -> None:
    log.done(Finish(id_of(number), log.task(number).fence, (ending,)))


def record(log: LogHarness, number: int) -> Task:
    """Live or ended."""
    task = log.machine.tasks.get(id_of(number))
    if task is not None:
        return task
    ended = log.machine.tombstones[id_of(number)].record
    assert ended is not None
    return ended


def begun(**more: object) -> LogHarness:
    log = LogHarness()
    log.open()
    log.submit(new(1, **more))
    return log


ENDINGS = st.sampled_from(("succeed", "fail", "retry", "hold", "failure_handler", "by rule", "snooze", "give back"))


@given(endings=st.lists(ENDINGS, max_size=12), has_handler=st.booleans())
def test_a_task_goes_through_its_two_phases_as_a_naive_one_would(endings: list[str], *, has_handler: bool) -> None:
    """Naive: a phase, and what each ending of an attempt leads to, as the guide says it."""
    log = begun(terms=HANDLED if has_handler else None, retry=Retry(max=1, schedule=(0,)))
    phase, failures, fences = "main", 0, [0]
    for drawn in endings:
        ending = drawn
        task = log.task(1)
        assert task.current_handler == ("g" if phase == "failure" else "h")
        fences.append(log.claim(1))
        assert fences[-1] > fences[-2]
        if ending in ("fail", "retry", "hold", "failure_handler"):
            finish(log, 1, SetError(BROKEN, None, plan(ending)))
        elif ending == "by rule":
            finish(log, 1, SetError(BROKEN, 0))
        else:
            others: dict[str, OutcomeOp] = {
                "succeed": SetResult(b"7"),
                "snooze": SnoozeAttempt(0),
                "give back": Requeue("full"),
            }
            finish(log, 1, others[ending])
        failures += ending not in ("succeed", "snooze", "give back")
        if ending == "by rule":
            ending = "retry" if phase == "failure" or failures <= 1 else "failure_handler"
        if ending == "hold":
            assert (log.state(1), log.task(1).reason) == ("held", "needs_person")
            log.done(MakeReady(id_of(1)))
            failures = 0
        is_last = ending == "failure_handler" and (phase, has_handler) != ("main", True)
        if is_last or ending in {"succeed", "fail"}:
            expected = "succeeded" if (ending, phase) == ("succeed", "main") else "failed"
            assert log.state(1) == expected
            ended = record(log, 1)
            if phase == "failure":
                assert ended.error == BROKEN
                assert ended.runtime is not None
                assert ended.runtime.handled == (b"7" if ending == "succeed" else None)
            break
        if ending == "failure_handler":
            phase, failures = "failure", 0
        log.wait(1)
        assert log.state(1) == "ready"
    check_invariants(log.machine)


def test_a_snooze_counts_neither_as_a_failure_nor_towards_anything_but_its_own_bound(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(failures, "SNOOZES_MAX", 2)
    log = begun()
    for _ in range(2):
        log.claim(1)
        finish(log, 1, SnoozeAttempt(500, "not yet"))
        assert (log.state(1), log.task(1).failures) == ("scheduled", 0)
        log.wait(500)
    log.claim(1)
    finish(log, 1, SnoozeAttempt(500))
    assert log.state(1) == "failed"
    error = record(log, 1).error
    assert error == TaskError("TooManySnoozes", "it has snoozed 2 times")


def test_cancelled_in_its_failure_phase_it_is_cancelled() -> None:
    log = begun(terms=HANDLED)
    log.claim(1)
    log.fail(1)
    log.claim(1)
    log.cancel(1)
    assert log.state(1) == "cancelled"


def test_a_fresh_round_begins_in_the_main_phase() -> None:
    log = begun(terms=HANDLED)
    log.claim(1)
    log.fail(1)
    log.claim(1)
    log.succeed(1)
    assert log.state(1) == "failed"
    log.done(RetryTask(id_of(1)))
    assert (log.task(1).current_handler, log.task(1).failures) == ("h", 0)


def test_a_task_whose_dependency_failed_has_its_failure_handler_run_and_waits_for_nothing_more() -> None:
    log = LogHarness()
    log.open()
    log.submit(new(1), new(2), new(3, after=(1, 2), terms=HANDLED))
    log.claim(1)
    log.fail(1)
    assert (log.state(3), log.task(3).current_handler, log.task(3).pending_dependencies) == ("ready", "g", 0)
    log.run(2)
    log.claim(3)
    log.succeed(3)
    error = record(log, 3).error
    assert (log.state(3), error and error.type) == ("failed", "DependencyFailed")
    check_invariants(log.machine)


def test_an_attempt_that_is_never_ended_fails_by_rule_and_its_plan_says_timeout() -> None:
    log = begun(timeout_ms=100, terms=HANDLED)
    log.claim(1)
    log.machine.sessions["a"].expires_elapsed = 1 << 40
    log.wait(100 + log.machine.limits.attempt_grace_ms)
    task = log.task(1)
    assert task.current_handler == "g"
    assert task.runtime is not None
    assert [(one.failure, one.action) for one in task.runtime.plans] == [("timeout", "failure_handler")]


def test_plans_say_what_became_of_them_and_only_the_last_few_are_kept() -> None:
    log = begun(retry=Retry(max=9, schedule=(0,)))
    log.submit(new(2, after=(1,)))
    for _ in range(5):
        log.claim(1)
        log.fail(1, 0)
        log.wait(0)
    log.run(1)
    course = record(log, 1).runtime
    assert course is not None
    assert [(one.attempt, one.outcome, one.dependents) for one in course.plans] == [
        (2, "failed again", 1),
        (3, "failed again", 1),
        (4, "failed again", 1),
        (5, "succeeded", 1),
    ]


def test_an_attempt_lost_with_its_peer_leaves_a_plan_and_costs_no_retry() -> None:
    log = begun()
    log.claim(1)
    log.wait(10_000)
    task = log.task(1)
    assert (task.state, task.failures) == ("ready", 0)
    assert task.runtime is not None
    assert [(one.failure, one.action) for one in task.runtime.plans] == [("peer_lost", "retry")]


def test_of_peers_that_declare_one_handler_differently_the_last_one_is_heard() -> None:
    """As in a rolling upgrade; a peer that says nothing of it changes nothing."""
    log = LogHarness()
    for peer, timeout_ms in (("a", 1_000), ("b", 2_000)):
        info = PeerDescriptor("", 1, ("h",), declared=(Declaration("h", timeout_ms=timeout_ms),))
        log.done(OpenSession(peer, 1, 5_000, info), peer)
    log.open("c")
    declared = log.machine.handlers["h"].declared
    assert declared == Declaration("h", timeout_ms=2_000)
    assert log.machine.sessions["b"].info.declared == (), "it is kept once, with the handler"
    check_invariants(log.machine)
