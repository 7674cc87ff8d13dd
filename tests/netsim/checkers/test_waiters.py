"""The check that waiting clients are woken must not report a correct notification."""

from pathlib import Path

import pytest

from quorate.netsim.runner.loader import load_scenario
from quorate.netsim.runner.play import play


@pytest.mark.slow
def test_task_may_end_and_be_retried_in_one_entry() -> None:
    assert play(load_scenario(Path(__file__).with_name("retried_in_one_entry.yaml"))).violation is None
