"""Tests for recovery strategy plugins that handle failed attempts."""

import pytest

from quorate.consensus.execution.plugins import plan_recovery
from quorate.scheduling.model.task import Failed, TaskError
from quorate.scheduling.policy.recovery import FailureContext, RecoveryDecision
from tests.consensus.fsm.harness import LogHarness, new

FAILED = Failed(TaskError("MemoryError", "too large"), 40)


class StubStrategy:
    """A recovery strategy that records each failure, then returns a preset value or raises a preset error."""

    name = "own"

    def __init__(self, decision: object) -> None:
        self.decision = decision
        self.cases: list[FailureContext] = []

    def decide(self, case: FailureContext) -> RecoveryDecision:
        self.cases.append(case)
        if isinstance(self.decision, Exception):
            raise self.decision
        return self.decision  # type: ignore[return-value]  # A plugin can return anything.


def running() -> LogHarness:
    log = LogHarness()
    log.open()
    log.submit(new(1), new(2, after=(1,)))
    log.claim(1)
    return log


def test_recovery_plan_contains_decision_and_strategy_name() -> None:
    log, strategy = running(), StubStrategy(RecoveryDecision("retry", 500))
    planned = plan_recovery({"resources": strategy}, log.machine, log.task(1), FAILED)
    assert (planned.failure, planned.action, planned.strategy, planned.delay_ms) == ("resources", "retry", "own", 500)
    assert planned.recovery_ms == 540, "the delay plus the run time of the failed attempt"
    assert (strategy.cases[0].dependents, strategy.cases[0].failures) == (1, 1)


def test_strategy_is_called_only_for_its_failure_type() -> None:
    log, strategy = running(), StubStrategy(RecoveryDecision("hold"))
    planned = plan_recovery({"timeout": strategy}, log.machine, log.task(1), FAILED)
    assert (planned.action, planned.strategy, strategy.cases) == ("fail", "built-in", [])


INVALID_DECISIONS: list[object] = [
    RuntimeError("no"),
    None,
    "retry",
    RecoveryDecision("explode"),  # type: ignore[arg-type]  # A plugin can return anything.
    RecoveryDecision("retry", 10**15),
    RecoveryDecision("retry", 1 << 60),
]


@pytest.mark.parametrize("decision", INVALID_DECISIONS)
def test_faulty_strategy_falls_back_to_built_in_rule(decision: object) -> None:
    log = running()
    planned = plan_recovery({"resources": StubStrategy(decision)}, log.machine, log.task(1), FAILED)
    assert planned.action == "fail"
    assert planned.strategy.startswith("built-in (")
