"""Tests for the check that a peer starts tasks on its own only after it has been without a quorum for some time."""

from pathlib import Path

import pytest

from quorate.netsim.runner.loader import load_scenario
from quorate.netsim.runner.play import play


@pytest.mark.slow
def test_candidate_may_start_a_task_just_before_it_is_elected() -> None:
    assert play(load_scenario(Path(__file__).with_name("offline_start_during_election.yaml"))).violation is None
