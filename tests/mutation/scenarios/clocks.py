"""Scenarios in which clocks jump, or the whole cluster is off."""

from quorate.netsim.scenario.operations import ScheduleParams, WorkflowParams
from quorate.netsim.scenario.scenario import Conditions, Fault, Operation, Scenario
from tests.mutation.scenarios.harness import play_or_raise

EVERY_SECOND = Operation(at=2.0, do="set_schedule", via="a", key="s1", params=ScheduleParams())


def clocks_jump_a_year_ahead() -> None:
    """Set all clocks a year ahead for two seconds. The cluster must not follow."""
    jump = Fault(at=3.0, do="clock_jump_all", for_s=2.0, amount=31_536_000.0)
    play_or_raise(Scenario(name="a brief jump", seconds=6.0, faults=(jump,)))


def clocks_are_corrected() -> None:
    """Set all clocks an hour ahead until the cluster has followed. It must follow the correction too."""
    jump = Fault(at=2.0, do="clock_jump_all", for_s=9.0, amount=3_600.0)
    play_or_raise(Scenario(name="a corrected jump", seconds=12.0, faults=(jump,)))


def clocks_go_back_past_occurrences() -> None:
    """Set all clocks back to a time for which a schedule has already run. It must not run again."""
    jump = Fault(at=10.0, do="clock_jump_all", amount=-7.0)
    play_or_raise(Scenario(name="a setback", seconds=14.0, faults=(jump,), operations=(EVERY_SECOND,)))


def site_is_off_for_a_minute() -> None:
    """Stop all peers. The downtime must count towards the cluster's age."""
    play_or_raise(Scenario(name="an outage", seconds=68.0, faults=(Fault(at=4.0, do="power_all", for_s=60.0),)))


def leader_clock_is_ahead() -> None:
    """Set only the leader's clock ahead, for longer than a jump must last. The cluster must not follow it."""
    jump = Fault(at=2.0, do="clock_jump", on=("leader",), amount=600.0)
    play_or_raise(Scenario(name="one wrong clock", seconds=9.0, faults=(jump,)))


def timers_are_due_together() -> None:
    """Wake far more workflows than there are slots. A workflow that arrives meanwhile must not wait for all of them."""
    params = WorkflowParams(actions=("sleep", "step"), run_s=0.5)
    workflows = [Operation(at=2.0, do="run_workflow", key=f"w{number}", params=params) for number in range(200)]
    operations = (*workflows, Operation(at=3.0, do="run_workflow", key="late", params=params))
    play_or_raise(Scenario(name="a storm", seconds=6.0, conditions=Conditions(workflows=True), operations=operations))
