"""Tests for recovery decisions that are stored with a task when it is submitted.

The state machine applies them to the failures that it detects itself, such as the loss of the peer running the task.
"""

from collections.abc import Callable

import pytest

from quorate.consensus.protocol.commands import Limits, MakeReady, SetLimits
from quorate.scheduling.model.options import HandlerCall, PrecomputedRecovery, TaskOptions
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
    """Return a harness in which task 1 has just had the given failure."""
    log = LogHarness()
    log.done(SetLimits(Limits(poison_limit=1 if failure == "poison" else 5)))
    log.open("a")
    log.open("b")
    if failure == "dependency":
        log.submit(new(2))
    options = TaskOptions(
        total_timeout_ms=TOTAL_MS if failure == "deadline" else 0,
        on_failure=HandlerCall("g", b"{}"),
        precomputed_recovery=(PrecomputedRecovery(failure, action, "own", delay_ms),),  # type: ignore[arg-type]
    )
    log.submit(new(1, after=(2,) if failure == "dependency" else (), options=options))
    INJECT[failure](log)
    check_invariants(log.machine)
    return log


LEADS_TO = {"retry": ("ready", "h"), "fail": ("failed", "h"), "hold": ("held", "h"), "failure_handler": ("ready", "g")}


@pytest.mark.parametrize(("failure", "action"), CASES)
def test_precomputed_action_is_applied_for_each_failure_type(failure: str, action: str) -> None:
    task = after_failure(failure, action).record(1)
    assert (str(task.state), task.current_handler) == LEADS_TO[action]
    assert task.runtime is not None
    plan = task.runtime.plans[-1]
    assert (plan.failure, plan.action, plan.strategy) == (failure, action, "own")


@pytest.mark.parametrize("failure", list(PRECOMPUTED_ACTIONS))
def test_task_put_on_hold_by_recovery_decision_runs_once_it_is_made_ready(failure: str) -> None:
    log = after_failure(failure, "hold")
    log.wait(2 * TOTAL_MS)
    assert log.state(1) == "held"
    log.done(MakeReady(id_of(1)))
    assert log.state(1) == "ready"
    if failure == "deadline":
        log.wait(TOTAL_MS)
        assert log.state(1) == "held", "the restarted total timeout must expire too"
        log.done(MakeReady(id_of(1)))
    log.run(1)
    assert log.state(1) == "succeeded"
    check_invariants(log.machine)


def test_task_submitted_after_failed_dependency_can_be_held_and_made_ready(log: LogHarness) -> None:
    log.submit(new(2))
    fail_dependency(log)
    log.submit(
        new(
            1, after=(2,), options=TaskOptions(precomputed_recovery=(PrecomputedRecovery("dependency", "hold", "own"),))
        )
    )
    assert (log.state(1), log.task(1).reason) == ("held", "needs_intervention")
    log.done(MakeReady(id_of(1)))
    log.run(1)
    check_invariants(log.machine)


def test_task_interrupted_by_peer_failure_is_retried_after_delay_chosen_at_submission() -> None:
    log = after_failure("peer_lost", "retry", delay_ms=500)
    assert (log.state(1), log.task(1).failures) == ("scheduled", 0)
    log.wait(500)
    assert log.state(1) == "ready"


def test_precomputed_recovery_decisions_do_not_apply_while_failure_handler_runs() -> None:
    log = after_failure("peer_lost", "failure_handler")
    log.claim(1)
    log.wait(TTL_MS)
    task = log.task(1)
    assert (str(task.state), task.current_handler) == ("ready", "g")
    assert task.runtime is not None
    assert task.runtime.plans[-1].strategy == "built-in"
