"""Strategies of one's own, asked by the peer that ran the attempt."""

import pytest

from quorate.consensus.execution.plugins import RecoveryPlanner
from quorate.scheduling.model.task import Failed, TaskError
from quorate.scheduling.policy.recovery import FailureContext, RecoveryDecision
from tests.consensus.fsm.harness import LogHarness, new

FAILED = Failed(TaskError("MemoryError", "too large"), 40, ("MemoryError", "Exception"))


class StubStrategy:
    """Does as it is told, once it has looked at the case."""

    name = "own"

    def __init__(self, decision: object) -> None:
        self.decision = decision
        self.cases: list[FailureContext] = []

    def decide(self, case: FailureContext) -> RecoveryDecision:
        self.cases.append(case)
        if isinstance(self.decision, Exception):
            raise self.decision
        return self.decision  # type: ignore[return-value]  # what anybody's code might give


def running() -> LogHarness:
    log = LogHarness()
    log.open()
    log.submit(new(1), new(2, after=(1,)))
    log.claim(1)
    return log


def test_what_a_strategy_decides_becomes_the_plan_with_its_name() -> None:
    log, own = running(), StubStrategy(RecoveryDecision("retry", 500))
    planned = RecoveryPlanner({"resources": own}).plan(log.machine, log.task(1), FAILED)
    assert (planned.failure, planned.action, planned.strategy, planned.delay_ms) == ("resources", "retry", "own", 500)
    assert planned.recovery_ms == 540, "the delay, and as long as the failed attempt took"
    assert (own.cases[0].dependents, own.cases[0].failures) == (1, 1)


def test_it_is_asked_about_its_own_failure_type_only() -> None:
    log, own = running(), StubStrategy(RecoveryDecision("hold"))
    planned = RecoveryPlanner({"timeout": own}).plan(log.machine, log.task(1), FAILED)
    assert (planned.action, planned.strategy, own.cases) == ("fail", "built-in", [])


INVALID_DECISIONS: list[object] = [
    RuntimeError("no"),
    None,
    "retry",
    RecoveryDecision("explode"),  # type: ignore[arg-type]  # anybody's code
    RecoveryDecision("retry", -1),
    RecoveryDecision("retry", 1 << 60),
]


@pytest.mark.parametrize("decision", INVALID_DECISIONS)
def test_one_that_raises_or_decides_nonsense_is_passed_over_and_the_plan_says_so(decision: object) -> None:
    log = running()
    planned = RecoveryPlanner({"resources": StubStrategy(decision)}).plan(log.machine, log.task(1), FAILED)
    assert planned.action == "fail"
    assert planned.strategy.startswith("built-in (")
