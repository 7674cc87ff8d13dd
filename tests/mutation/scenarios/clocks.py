"""Scenarios in which clocks jump, or the whole cluster is off."""

from quorate.netsim.scenario.scenario import Fault, Scenario
from tests.mutation.scenarios.harness import play_or_raise


def clocks_jump_a_year_ahead() -> None:
    """Set all clocks a year ahead for two seconds. The cluster must not follow."""
    jump = Fault(at=3.0, do="clock_jump_all", for_s=2.0, amount=31_536_000.0)
    play_or_raise(Scenario(name="a brief jump", seconds=6.0, faults=(jump,)))


def clocks_are_corrected() -> None:
    """Set all clocks an hour ahead until the cluster has followed. It must follow the correction too."""
    jump = Fault(at=2.0, do="clock_jump_all", for_s=9.0, amount=3_600.0)
    play_or_raise(Scenario(name="a corrected jump", seconds=12.0, faults=(jump,)))


def site_is_off_for_a_minute() -> None:
    """Stop all peers. The downtime must count towards the cluster's age."""
    play_or_raise(Scenario(name="an outage", seconds=68.0, faults=(Fault(at=4.0, do="power_all", for_s=60.0),)))


def leader_clock_is_ahead() -> None:
    """Set only the leader's clock ahead, for longer than a jump must last. The cluster must not follow it."""
    jump = Fault(at=2.0, do="clock_jump", on=("leader",), amount=600.0)
    play_or_raise(Scenario(name="one wrong clock", seconds=9.0, faults=(jump,)))
