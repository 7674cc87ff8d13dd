"""Tests of the checkers of the journals of workflows."""

from pathlib import Path

import pytest

from quorate.netsim.runner.loader import load_scenario
from quorate.netsim.runner.play import play
from quorate.testing.scripted import serve_scripts


@pytest.mark.slow
def test_records_in_a_final_write_are_not_attributed_to_a_revoked_attempt() -> None:
    scenario = load_scenario(Path(__file__).with_name("late_write_after_restart.yaml"))
    assert play(scenario, runtime=serve_scripts).violation is None


@pytest.mark.slow
def test_cancellation_is_checked_once_a_surviving_peer_has_applied_it() -> None:
    scenario = load_scenario(Path(__file__).with_name("killed_after_cancellation.yaml"))
    assert play(scenario, runtime=serve_scripts).violation is None
