"""Tests that the checkers detect injected bugs and accept correct runs.

Each case injects one bug, runs one scenario with all checkers, and requires the named checker to fail first. The shared
rules take part only in their own cases.
"""

import re
from pathlib import Path

import pytest

from quorate.consensus.protocol.commands import Done
from quorate.netsim.checkers import ALL_CHECKERS, RAFT_CHECKERS, WORKFLOW_CHECKERS
from quorate.netsim.checkers.core.client_record import ClientRecord, ObservedRead
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.checkers.core.monitor import InvariantMonitor
from quorate.netsim.checkers.requests import ReadsSeeAcknowledged
from quorate.netsim.checkers.rules import SharedRules
from quorate.netsim.rules.rule import Rule
from quorate.netsim.runner.play import play, record_run
from quorate.netsim.runner.profiles import PROFILES
from quorate.netsim.runner.swarm import expand_load, generate_scenario
from quorate.netsim.scenario.scenario import (
    Scenario,
)
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import TaskId
from quorate.testing.scripted import serve_scripts
from tests.mutation import runs
from tests.mutation.mutants import MUTANTS, Mutant, catch, replication
from tests.mutation.mutants.registry import RAFT_PROFILE, SCRIPTED, Run
from tests.mutation.mutants.runner import disable_rules

SCENARIOS = [pytest.param(each, id=name) for name, each in vars(runs).items() if isinstance(each, Scenario)]
INJECTED_BUGS = [(checker, mutant, run) for mutant in MUTANTS.values() for checker, run in mutant.checkers]
EVERY_CHECKER = (
    InvariantMonitor(World(1), ClientRecord(), (*ALL_CHECKERS, *RAFT_CHECKERS, *WORKFLOW_CHECKERS))
    .check_counts()
    .keys()
)
COORDINATION_CHECKERS = {each.name for each in ALL_CHECKERS if each.trigger is CheckTrigger.COORDINATION_EVENTS}


@pytest.fixture(autouse=True)
def short_convergence_timeout(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the time that the cluster gets to converge after a run, so that liveness bugs fail sooner.

    Workflows keep the usual time, because their timers and retries can outlast the shorter one.
    """
    parameters = request.node.callspec.params.values() if hasattr(request.node, "callspec") else ()
    if any(isinstance(each, Scenario) and each.conditions.workflows for each in parameters):
        return
    monkeypatch.setattr("quorate.netsim.runner.play.SETTLE_WITHIN_S", 25.0)


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize(
    ("checker", "mutant", "run"),
    INJECTED_BUGS,
    ids=[f"{checker}-{mutant.name}" for checker, mutant, _ in INJECTED_BUGS],
)
def test_expected_checker_detects_injected_bug(
    checker: str, mutant: Mutant, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    expected = {checker}
    if checker == SharedRules.name:
        expected = {rule.name() for rule in Rule.__subclasses__()}
    else:
        disable_rules(monkeypatch)
    if run == SCRIPTED:
        assert catch(mutant.name).check in expected
        return
    mutant.apply(monkeypatch)
    if run == RAFT_PROFILE:
        known_seeds = [seed for profile, seed in mutant.seeds if profile == run]
        outcomes = (play(generate_scenario(seed, PROFILES[run])) for seed in (*known_seeds, *range(500)))
        violation = next((outcome.violation for outcome in outcomes if outcome.violation is not None), None)
    else:
        violation = play(run, runtime=serve_scripts).violation
    assert violation is not None, "no checker detected the bug"
    assert violation.check in expected, str(violation)


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_scenario_passes_without_injected_bug(scenario: Scenario) -> None:
    outcome = play(scenario, runtime=serve_scripts)
    assert outcome.violation is None
    operations = {operation.do for operation in expand_load(scenario).operations}
    if not operations:
        return
    assert outcome.failpoints["claim.grant"] > 0
    unused = {name for name, count in outcome.checks.items() if not count}
    has_coordination = not operations.isdisjoint(("acquire", "arrive", "vote", "increment", "write_namespace"))
    assert unused == (set() if has_coordination else COORDINATION_CHECKERS & outcome.checks.keys()), (
        "every checker must run, except coordination checkers in scenarios without coordination"
    )


def test_resource_rejects_write_from_lock_holder_with_stale_fencing_token() -> None:
    """A lock holder freezes until its session expires, and then writes with its outdated fencing token."""
    outcome = record_run(runs.ONE_LOCK)
    assert outcome.violation is None
    assert sum("is stale" in str(event.fields.get("action")) for event in outcome.events) >= 3


def test_docs_list_every_checker_with_the_injected_bugs_that_it_detects() -> None:
    guide = (Path(__file__).parents[3] / "docs/concepts/simulation.md").read_text("utf-8")
    table = guide.partition("\n## Checkers")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| `(\w+)` \| [^|]* \|([^|]*)\|$", table, re.MULTILINE)
    documented = {checker: set(re.findall(r"`(\w+)`", bugs)) for checker, bugs in rows}
    assert documented == {
        checker: {mutant.name for name, mutant, _ in INJECTED_BUGS if name == checker} for checker in EVERY_CHECKER
    }


def test_safety_violation_is_reported_without_waiting_for_end_of_simulation(monkeypatch: pytest.MonkeyPatch) -> None:
    replication.commit_without_quorum(monkeypatch)
    violation = play(runs.QUIET).violation
    assert violation is not None
    assert violation.at < 2.0


def test_checker_detects_stale_read_served_by_lagging_replica() -> None:
    """The replica obtains a correct Raft read index, but answers before it has applied the log up to that index."""
    record = ClientRecord()
    checker = InvariantMonitor(World(1), record, [ReadsSeeAcknowledged]).checkers[3]
    assert isinstance(checker, ReadsSeeAcknowledged)
    checker.event_log.accepted[TaskId("T")] = 7
    record.add_response(record.add_request("a", 1, "submit", "k", 1.0), Done(["T"]), 7)
    record.reads.append(ObservedRead("b", responses_before=1, index=9, applied=6))
    with pytest.raises(Violation, match="served at applied index 6, but log entry 7 was already acknowledged"):
        checker.end()
