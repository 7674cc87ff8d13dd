"""How a peer does, as it tells with its renewals."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.consensus.execution.load import DECAY_S, LoadMeter
from quorate.scheduling.model.task import Failed, Returned, Succeeded, TaskError
from quorate.scheduling.placement.candidate import PeerLoad

Ran = Succeeded | Failed | Returned

FAILED = Failed(TaskError("Broken", "it broke"), 30)
DONE = Succeeded(b"1", ran_ms=10)
HANDED_BACK = Returned("draining")


def test_a_peer_that_has_run_nothing_says_nothing_of_run_times() -> None:
    assert LoadMeter(0.0).load(5.0) == PeerLoad()


@given(st.lists(st.tuples(st.floats(0, 5), st.sampled_from([DONE, FAILED, HANDED_BACK])), max_size=40))
def test_figures_are_what_a_list_of_everything_that_ever_ended_would_give(steps: list[tuple[float, Ran]]) -> None:
    """The naive model keeps every attempt and weighs it by its age."""
    meter, now = LoadMeter(0.0), 0.0
    kept: list[tuple[float, Succeeded | Failed]] = []
    for pause_s, ending in steps:
        now += pause_s
        meter.load(now)
        meter.record_attempt(ending)
        if not isinstance(ending, Returned):
            kept.append((now, ending))
    now += 1.0
    weights = [math.exp((at - now) / DECAY_S) for at, _ in kept]
    load = meter.load(now)
    if not kept:
        assert load == PeerLoad()
        return
    whole = sum(weights)
    failed = sum(weight for weight, (_, ending) in zip(weights, kept, strict=True) if ending is FAILED)
    ran_ms = sum(weight * ending.ran_ms for weight, (_, ending) in zip(weights, kept, strict=True))
    assert load.per_minute == pytest.approx(whole, abs=0.51)
    assert load.failed == pytest.approx(1000 * failed / whole, abs=0.51)
    assert load.mean_ms == pytest.approx(ran_ms / whole, abs=0.51)


def test_shares_of_the_machine_stay_shares() -> None:
    meter = LoadMeter(0.0)
    meter.record_host_usage(1.7, -0.2)
    assert meter.load(1.0) == PeerLoad(cpu=1_000, memory=0)
