"""The checker of declared schedules follows the clocks when they are set back and return."""

from pathlib import Path

import pytest

from quorate.netsim.runner.loader import load_scenario
from quorate.netsim.runner.play import play


@pytest.mark.slow
@pytest.mark.parametrize("name", ["declared_while_clock_is_behind", "set_back_after_declaration"])
def test_declared_schedule_may_follow_the_clocks(name: str) -> None:
    assert play(load_scenario(Path(__file__).with_name(f"{name}.yaml"))).violation is None
