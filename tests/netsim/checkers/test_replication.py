"""Tests for the checks that committed and flushed entries are on the disks."""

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


def test_snapshot_that_was_renamed_in_an_interrupted_batch_counts_as_flushed() -> None:
    assert play(load_scenario(Path(__file__).with_name("power_loss_after_rename.yaml"))).violation is None
