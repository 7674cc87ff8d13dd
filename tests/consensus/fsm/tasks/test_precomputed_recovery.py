"""What was decided beforehand is done when the state finds a failure by itself."""

from collections.abc import Callable

import pytest

from quorate.consensus.protocol.commands import Limits, MakeReady, SetLimits
from quorate.scheduling.model.options import HandlerCall, PrecomputedRecovery, TaskOptions
from quorate.scheduling.model.task import Task
from quorate.scheduling.policy.recovery import PRECOMPUTED_ACTIONS
from tests.consensus.fsm.harness import TTL_MS, LogHarness, check_invariants, id_of, new

TOTAL_MS = 1_000


def lose_peer(log: LogHarness) -> None:
    log.claim(1, "b")
    log.open("b", 2)


def fail_dependency(log: LogHarness) -> None:
    log.claim(2)
    log.fail(2)


def exceed_total_timeout(log: LogHarness) -> None:
    log.wait(TOTAL_MS)


INJECT: dict[str, Callable[[LogHarness], None]] = {
    "peer_lost": lose_peer,
    "poison": lose_peer,
    "dependency": fail_dependency,
    "deadline": exceed_total_timeout,
}
CASES = [(failure, action) for failure, actions in PRECOMPUTED_ACTIONS.items() for action in actions]


def after_failure(failure: str, action: str, *, delay_ms: int = 0) -> LogHarness:
    """A log in which this has just happened to task 1."""
    log = LogHarness()
    log.done(SetLimits(Limits(poison_limit=1 if failure == "poison" else 5)))
    log.open("a")
    log.open("b")
    if failure == "dependency":
        log.submit(new(2))
    terms = TaskOptions(
        total_timeout_ms=TOTAL_MS if failure == "deadline" else 0,
        on_failure=HandlerCall("g", b"{}"),
        foreseen=(PrecomputedRecovery(failure, action, "own", delay_ms),),  # type: ignore[arg-type]  # of a test's parameter
    )
    log.submit(new(1, after=(2,) if failure == "dependency" else (), terms=terms))
    INJECT[failure](log)
    check_invariants(log.machine)
    return log


def task_record(log: LogHarness) -> Task:
    stub = log.machine.tombstones.get(id_of(1))
    task = log.machine.tasks.get(id_of(1)) or (None if stub is None else stub.record)
    assert task is not None
    return task


LEADS_TO = {"retry": ("ready", "h"), "fail": ("failed", "h"), "hold": ("held", "h"), "failure_handler": ("ready", "g")}


@pytest.mark.parametrize(("failure", "action"), CASES)
def test_each_decision_is_carried_out_for_each_failure(failure: str, action: str) -> None:
    task = task_record(after_failure(failure, action))
    assert (str(task.state), task.current_handler) == LEADS_TO[action]
    assert task.runtime is not None
    plan = task.runtime.plans[-1]
    assert (plan.failure, plan.action, plan.strategy) == (failure, action, "own")


@pytest.mark.parametrize("failure", list(PRECOMPUTED_ACTIONS))
def test_what_was_held_runs_when_a_person_lets_it(failure: str) -> None:
    """Without what has failed, and with all its time anew."""
    log = after_failure(failure, "hold")
    log.wait(2 * TOTAL_MS)
    assert log.state(1) == "held"
    log.done(MakeReady(id_of(1)))
    assert log.state(1) == "ready"
    if failure == "deadline":
        log.wait(TOTAL_MS)
        assert log.state(1) == "held", "the new time has run out as well"
        log.done(MakeReady(id_of(1)))
    log.run(1)
    assert log.state(1) == "succeeded"
    check_invariants(log.machine)


def test_a_task_whose_dependency_had_failed_before_is_held_and_then_runs_too() -> None:
    log = LogHarness()
    log.open()
    log.submit(new(2))
    fail_dependency(log)
    log.submit(new(1, after=(2,), terms=TaskOptions(foreseen=(PrecomputedRecovery("dependency", "hold", "own"),))))
    assert (log.state(1), log.task(1).reason) == ("held", "needs_person")
    log.done(MakeReady(id_of(1)))
    log.run(1)
    check_invariants(log.machine)


def test_after_a_delay_another_peer_is_given_what_was_lost() -> None:
    log = after_failure("peer_lost", "retry", delay_ms=500)
    assert (log.state(1), log.task(1).failures) == ("scheduled", 0)
    log.wait(500)
    assert log.state(1) == "ready"


def test_a_failure_handler_follows_the_built_in_rule() -> None:
    """It was decided for the task, not for what cleans up after it."""
    log = after_failure("peer_lost", "failure_handler")
    log.claim(1)
    log.wait(TTL_MS)
    task = log.task(1)
    assert (str(task.state), task.current_handler) == ("ready", "g")
    assert task.runtime is not None
    assert task.runtime.plans[-1].strategy == "built-in"
