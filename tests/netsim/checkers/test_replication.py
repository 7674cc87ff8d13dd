"""Tests for the check that a majority has flushed each committed entry while the voters change."""

from pathlib import Path

import pytest

from quorate.netsim.runner.loader import load_scenario
from quorate.netsim.runner.play import play
from tests.mutation.mutants.replication import commit_without_quorum

pytestmark = pytest.mark.slow

SCENARIO = Path(__file__).with_name("promoted_during_flush.yaml")


def test_entry_before_a_promotion_needs_only_the_earlier_voters() -> None:
    assert play(load_scenario(SCENARIO)).violation is None


def test_entry_after_a_promotion_needs_the_new_majority(monkeypatch: pytest.MonkeyPatch) -> None:
    commit_without_quorum(monkeypatch)

    assert "a majority of the voters (a, b) has not flushed it" in str(play(load_scenario(SCENARIO)).violation)
