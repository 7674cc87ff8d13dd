"""Tests of workflows in a simulated cluster whose clocks are wrong for a while."""

from quorate.netsim.runner.play import play
from quorate.netsim.scenario.operations import WorkflowParams
from quorate.netsim.scenario.scenario import Conditions, Fault, Operation, Scenario


def test_sleep_ends_although_the_clocks_are_set_back_by_an_hour() -> None:
    params = WorkflowParams(actions=("sleep",), run_s=3.0)
    scenario = Scenario(
        seconds=11.0,
        conditions=Conditions(workflows=True),
        faults=(Fault(at=2.0, do="clock_jump_all", for_s=8.0, amount=3_600.0),),
        operations=(Operation(at=9.7, do="run_workflow", key="workflow", params=params),),
    )
    assert play(scenario).violation is None
