"""Runs a few seeds of the fuzzer, and checks that it reduces a failure to a test."""

from typing import Any

import pytest

from quorate.consensus.fsm.lifecycle import timers
from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.scenario.violation import Violation
from quorate.scheduling.model.task import State
from tests.consensus.fsm.fuzzer import Fuzzer, runs
from tests.scheduling.model.transitions import TRANSITIONS

FAST_SEEDS, SEEDS = 8, 120
SAMPLED = pytest.mark.slow, pytest.mark.sampled


def check_documented_transitions(fuzzer: Fuzzer) -> None:
    states: dict[str, State] = {}
    for event in [
        event for applied in fuzzer.applied for event in applied.result.events if isinstance(event, TaskEvent)
    ]:
        before = None if event.kind == "submitted" else states[event.task]
        assert event.state in TRANSITIONS[before].get(event.kind, ()), (before, event.kind, event.state)
        states[event.task] = event.state


@pytest.mark.parametrize("seed", [pytest.param(seed, marks=SAMPLED * (seed >= FAST_SEEDS)) for seed in range(SEEDS)])
def test_seed_follows_the_rules(seed: int) -> None:
    failure = runs.play(seed, observe=check_documented_transitions)
    assert failure is None, f"{failure.error}; reduce it with `python -m tests.consensus.fsm.fuzzer --start {seed}`"


@pytest.mark.slow
def test_failure_is_reduced_to_a_short_test_that_fails_only_with_the_bug(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(timers, "stop_expiry", lambda *_: None)
        seed, failure = next((seed, failure) for seed in range(SEEDS) if (failure := runs.play(seed)))
        reduced = runs.reduce(seed, failure)
        assert sum(len(entry.commands) for entry in reduced.entries) <= 6
        names: dict[str, Any] = {}
        exec(runs.format_test(reduced), names)  # noqa: S102 - this is what pasting it does
        with pytest.raises(Violation, match="expiry"):
            names["test_reduced_failure"]()
    names["test_reduced_failure"]()
