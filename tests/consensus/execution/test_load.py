"""Tests for the load figures that a peer reports."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.consensus.execution.placement import DECAY_S, LoadMeter
from quorate.scheduling.model.task import Failed, Returned, Succeeded, TaskError
from quorate.scheduling.placement.score import PeerLoad

Ran = Succeeded | Failed | Returned

FAILED = Failed(TaskError("Broken", "it broke"), 30)
DONE = Succeeded(b"1", ran_ms=10)
HANDED_BACK = Returned("draining")


def test_idle_peer_reports_empty_load() -> None:
    assert LoadMeter(0.0).load(5.0) == PeerLoad()


@given(st.lists(st.tuples(st.floats(0, 5), st.sampled_from([DONE, FAILED, HANDED_BACK])), max_size=40))
def test_load_matches_reference_model(steps: list[tuple[float, Ran]]) -> None:
    """The reference model stores every task attempt and weights it by its age."""
    meter, now = LoadMeter(0.0), 0.0
    attempts: list[tuple[float, Succeeded | Failed]] = []
    for pause_s, outcome in steps:
        now += pause_s
        meter.load(now)
        meter.record_attempt(outcome)
        if not isinstance(outcome, Returned):
            attempts.append((now, outcome))
    now += 1.0
    weights = [math.exp((at - now) / DECAY_S) for at, _ in attempts]
    load = meter.load(now)
    if not attempts:
        assert load == PeerLoad()
        return
    total = sum(weights)
    failed = sum(weight for weight, (_, outcome) in zip(weights, attempts, strict=True) if outcome is FAILED)
    ran_ms = sum(weight * outcome.ran_ms for weight, (_, outcome) in zip(weights, attempts, strict=True))
    assert load.per_minute == pytest.approx(total, abs=0.51)
    assert load.failed == pytest.approx(1000 * failed / total, abs=0.51)
    assert load.mean_ms == pytest.approx(ran_ms / total, abs=0.51)


def test_reported_host_usage_is_clamped_to_valid_range() -> None:
    meter = LoadMeter(0.0)
    meter.record_host_usage(1.7, -0.2)
    assert meter.load(1.0) == PeerLoad(cpu=1_000, memory=0)
