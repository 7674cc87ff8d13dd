"""Tests for the check that an idempotency key belongs to one task for as long as the history retains that task."""

from pathlib import Path

import pytest

from quorate.consensus.replica import lookup
from quorate.netsim.runner.loader import load_scenario
from quorate.netsim.runner.play import play
from quorate.testing.scripted import serve_scripts
from tests.mutation.mutants.runner import disable_rules

pytestmark = pytest.mark.slow

SCENARIO = Path(__file__).with_name("repeated_after_early_expiry.yaml")


def test_key_may_be_reused_after_its_task_has_expired_early() -> None:
    assert play(load_scenario(SCENARIO), runtime=serve_scripts).violation is None


def test_key_may_not_be_reused_before_its_task_expires_early(monkeypatch: pytest.MonkeyPatch) -> None:
    disable_rules(monkeypatch)
    find = lookup._find_by_key
    monkeypatch.setattr(lookup, "_find_by_key", lambda replica, new: None if new.key == "k24/1" else find(replica, new))

    violation = play(load_scenario(SCENARIO), runtime=serve_scripts).violation

    assert "idempotency key k24/1 belongs to two tasks" in str(violation)
