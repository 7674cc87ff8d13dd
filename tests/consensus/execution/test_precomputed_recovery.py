"""Tests for deciding, when a task is submitted, how the cluster will recover if the task later fails."""

import pytest

from quorate.consensus.execution.plugins import precompute_recovery
from quorate.scheduling.model.options import PrecomputedRecovery, TaskOptions
from quorate.scheduling.model.task import NewTask
from quorate.scheduling.policy.recovery import PRECOMPUTED_ACTIONS, FailureType, RecoveryDecision
from tests.consensus.execution.test_recovery_plugins import INVALID_DECISIONS, StubStrategy
from tests.consensus.fsm.harness import LogHarness, new

LIMITED = TaskOptions(total_timeout_ms=1_000)


def precompute(task: NewTask, **strategies: StubStrategy) -> tuple[PrecomputedRecovery, ...]:
    annotated = precompute_recovery(strategies, LogHarness().machine, task)
    return () if annotated.options is None else annotated.options.precomputed_recovery


def test_recovery_decision_and_strategy_name_are_stored_in_task_options() -> None:
    strategy = StubStrategy(RecoveryDecision("retry", 500))
    assert precompute(new(1), peer_lost=strategy) == (PrecomputedRecovery("peer_lost", "retry", "own", 500, 500),)
    assert (strategy.cases[0].failure, strategy.cases[0].attempt, strategy.cases[0].error.type) == (
        "peer_lost",
        0,
        "PeerLost",
    )


def test_recovery_is_precomputed_only_for_failure_types_that_can_affect_the_task() -> None:
    strategies = {failure: StubStrategy(RecoveryDecision("hold")) for failure in (*PRECOMPUTED_ACTIONS, "timeout")}
    assert [item.failure for item in precompute(new(1), **strategies)] == ["peer_lost", "poison"]
    assert [item.failure for item in precompute(new(1, after=(2,), options=LIMITED), **strategies)] == list(
        PRECOMPUTED_ACTIONS
    )
    assert strategies["timeout"].cases == [], "timeouts are decided when they happen"


def test_no_recovery_decision_is_added_to_task_if_no_strategies_are_configured() -> None:
    assert precompute_recovery({}, LogHarness().machine, new(1)) == new(1)


INVALID_CASES: list[tuple[FailureType, object]] = [
    *(("poison", item) for item in INVALID_DECISIONS),
    ("deadline", RecoveryDecision("retry")),
]


@pytest.mark.parametrize(("failure", "decision"), INVALID_CASES)
def test_faulty_recovery_strategy_falls_back_to_built_in_rule(failure: FailureType, decision: object) -> None:
    (item,) = precompute(new(1, options=LIMITED), **{failure: StubStrategy(decision)})
    assert item.action == ""
    assert item.strategy.startswith("built-in (")
