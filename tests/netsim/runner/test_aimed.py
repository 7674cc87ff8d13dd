"""Tests of faults that are aimed at failpoints, and of the `raft` profile, which uses them."""

import re
from pathlib import Path

import pytest

from quorate.netsim.runner.failures import minimize_failure
from quorate.netsim.runner.loader import load_scenario, parse_scenario
from quorate.netsim.runner.play import play, record_run
from quorate.netsim.runner.profiles import PROFILES
from quorate.netsim.runner.swarm import generate_scenario
from quorate.netsim.runner.validation import ScenarioProblem, validate
from quorate.netsim.scenario.scenario import Conditions, Fault, Operation, Scenario
from tests.mutation.mutants import in_flight

RAFT = PROFILES["raft"]


def test_aimed_fault_hits_the_first_peer_that_passes_the_failpoint_after_its_start_time() -> None:
    run = record_run(
        parse_scenario(
            """
            seconds: 4
            conditions: {raft_only: true}
            faults:
              - {at: 2.5, when: keepalive.send, do: kill, on: [trigger], for_s: 0.1}
              - {at: 2.5, when: install.done, do: power}
            operations:
              - {at: 2, do: keepalive, via: a, key: s}
              - {at: 3, do: keepalive, via: b, key: s}
              - {at: 3.5, do: keepalive, via: c, key: s}
            """
        )
    )
    assert run.check == "ok"
    assert [(event.at, event.peer) for event in run.events if event.kind in ("kill", "power")] == [(3.0, "b")]


@pytest.mark.parametrize(
    ("scenario", "field"),
    [
        (Scenario(faults=(Fault(at=1.0, do="kill", when="nowhere"),)), "faults[0].when"),
        (Scenario(faults=(Fault(at=1.0, do="kill", on=("trigger",)),)), "faults[0].on"),
        (Scenario(conditions=Conditions(heartbeat_s=0.5)), "conditions.heartbeat_s"),
        (
            Scenario(conditions=Conditions(raft_only=True), operations=(Operation(at=1.0, do="submit", key="k"),)),
            "conditions.raft_only",
        ),
    ],
)
def test_scenario_that_could_not_work_as_written_is_rejected(scenario: Scenario, field: str) -> None:
    with pytest.raises(ScenarioProblem, match=re.escape(field)):
        validate(scenario)


@pytest.mark.slow
def test_raft_profile_repeats_exactly() -> None:
    first, second = ([play(generate_scenario(seed, RAFT)) for seed in range(5)] for _ in range(2))
    assert first == second


@pytest.mark.slow
def test_failure_in_raft_profile_shrinks_to_a_file_that_reproduces_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    in_flight.keep_configuration_at_truncation_point(monkeypatch)
    scenarios = (generate_scenario(seed, RAFT) for seed in range(200))
    scenario = next(scenario for scenario in scenarios if play(scenario).check != "ok")
    failure = minimize_failure(scenario, "raft", tmp_path)
    assert failure is not None
    minimal = load_scenario(failure.file)
    assert play(minimal).check == "configuration_in_force"
    assert len(minimal.faults) + len(minimal.operations) < (len(scenario.faults) + len(scenario.operations)) / 2
