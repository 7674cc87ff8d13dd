"""Strategies for what no single peer finds, asked by the peer that takes a task in."""

import pytest

from quorate.consensus.execution.plugins import RecoveryPrecomputer
from quorate.scheduling.model.options import PrecomputedRecovery, TaskOptions
from quorate.scheduling.model.task import NewTask
from quorate.scheduling.policy.recovery import PRECOMPUTED_ACTIONS, FailureType, RecoveryDecision
from tests.consensus.execution.test_recovery_plugins import INVALID_DECISIONS, StubStrategy
from tests.consensus.fsm.harness import LogHarness, new

LIMITED = TaskOptions(total_timeout_ms=1_000)


def precompute(task: NewTask, **strategies: StubStrategy) -> tuple[PrecomputedRecovery, ...]:
    (told,) = RecoveryPrecomputer(strategies).annotate([task], LogHarness().machine)
    return () if told.options is None else told.options.foreseen


def test_what_a_strategy_decides_beforehand_stands_in_the_terms_with_its_name() -> None:
    own = StubStrategy(RecoveryDecision("retry", 500))
    assert precompute(new(1), peer_lost=own) == (PrecomputedRecovery("peer_lost", "retry", "own", 500, 500),)
    assert (own.cases[0].failure, own.cases[0].attempt, own.cases[0].error.type) == ("peer_lost", 0, "PeerLost")


def test_it_is_asked_only_about_what_can_befall_the_task() -> None:
    strategies = {failure: StubStrategy(RecoveryDecision("hold")) for failure in (*PRECOMPUTED_ACTIONS, "timeout")}
    assert [one.failure for one in precompute(new(1), **strategies)] == ["peer_lost", "poison"]
    assert [one.failure for one in precompute(new(1, after=(2,), terms=LIMITED), **strategies)] == list(
        PRECOMPUTED_ACTIONS
    )
    assert strategies["timeout"].cases == [], "that one is asked by the peer that ran the attempt"


def test_without_strategies_a_plain_task_stays_plain() -> None:
    assert RecoveryPrecomputer({}).annotate([new(1)], LogHarness().machine) == (new(1),)


INVALID_CASES: list[tuple[FailureType, object]] = [
    *(("poison", one) for one in INVALID_DECISIONS),
    ("deadline", RecoveryDecision("retry")),
]


@pytest.mark.parametrize(("failure", "decision"), INVALID_CASES)
def test_one_that_raises_or_decides_nonsense_leaves_the_built_in_rule_and_its_name_says_so(
    failure: FailureType, decision: object
) -> None:
    (one,) = precompute(new(1, terms=LIMITED), **{failure: StubStrategy(decision)})
    assert one.action == ""
    assert one.strategy.startswith("built-in (")
