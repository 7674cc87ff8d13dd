"""Tests of scripted workflows in a simulated cluster."""

import threading

import pytest
from msgspec.structs import replace

from quorate.netsim.runner.play import play
from quorate.netsim.scenario.operations import WorkflowAction, WorkflowParams
from quorate.netsim.scenario.scenario import Conditions, Fault, Operation, Scenario
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.world import World
from quorate.testing.scripted import serve_scripts

pytestmark = pytest.mark.exhaustive


def one_workflow(params: WorkflowParams, *faults: Fault, at: float = 2.0, seconds: float = 4.0) -> Scenario:
    operation = Operation(at=at, do="run_workflow", key="workflow", params=params)
    return Scenario(seconds=seconds, conditions=Conditions(workflows=True), faults=faults, operations=(operation,))


def test_sleep_ends_although_the_clocks_are_set_back_by_an_hour() -> None:
    jump = Fault(at=2.0, do="clock_jump_all", for_s=8.0, amount=3_600.0)
    scenario = one_workflow(WorkflowParams(actions=("sleep",), run_s=3.0), jump, at=9.7, seconds=11.0)
    assert play(scenario, runtime=serve_scripts).violation is None


def test_scenario_with_workflows_needs_a_runtime() -> None:
    with pytest.raises(ValueError, match="serve_scripts"):
        play(one_workflow(WorkflowParams()))


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(
    ("has_cache", "faults", "executions"), [(True, (), 1), (True, (Fault(at=2.5, do="evict"),), 2), (False, (), 3)]
)
def test_workflow_is_replayed_only_without_its_cached_function(
    is_async: bool, has_cache: bool, faults: tuple[Fault, ...], executions: int
) -> None:
    worlds: list[World] = []
    scenario = one_workflow(WorkflowParams(actions=("sleep", "sleep"), is_async=is_async, run_s=1.0), *faults)
    scenario = replace(scenario, conditions=Conditions(workflows=True, workflows_only=True, workflow_cache=has_cache))
    assert play(scenario, runtime=serve_scripts, observers=[worlds.append]).violation is None
    assert len(worlds[0].workflows.executions) == executions


@pytest.mark.parametrize("is_async", [False, True])
def test_cached_workflow_that_has_run_a_step_leaves_no_thread(is_async: bool) -> None:
    before = set(threading.enumerate())
    scenario = one_workflow(WorkflowParams(actions=("step", "sleep"), is_async=is_async, run_s=0.4))
    assert play(replace(scenario, faults=(Fault(at=2.6, do="evict"),)), runtime=serve_scripts).violation is None
    assert set(threading.enumerate()) <= before


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("action", ["step", "sleep"])
def test_run_that_ends_during_a_workflow_leaves_no_thread(action: WorkflowAction, is_async: bool) -> None:
    worlds: list[World] = []

    def fail() -> None:
        assert worlds[0].workflows.executions
        raise Violation("injected", "the run ends early")

    before = set(threading.enumerate())
    scenario = one_workflow(WorkflowParams(actions=(action,), is_async=is_async, is_saga=True, run_s=0.5))
    result = play(scenario, runtime=serve_scripts, observers=[worlds.append, lambda world: world.after(2.3, fail)])
    assert result.check == "injected"
    assert set(threading.enumerate()) <= before
    assert not any(step.is_compensation for step in worlds[0].workflows.steps)
