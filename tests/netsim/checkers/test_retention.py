"""Tests of the checker of the history's retention."""

from pathlib import Path

import pytest

from quorate.netsim.runner.loader import load_scenario
from quorate.netsim.runner.play import play
from quorate.testing.scripted import serve_scripts


@pytest.mark.slow
def test_revoked_downtime_does_not_count_against_the_original_of_a_rerun() -> None:
    scenario = load_scenario(Path(__file__).with_name("rerun_after_revoked_downtime.yaml"))
    assert play(scenario, runtime=serve_scripts).violation is None
