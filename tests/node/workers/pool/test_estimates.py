"""Tests for the estimates of how long handlers take."""

import pytest

from quorate.node.workers.pool.estimates import HandlerEstimate


@pytest.mark.parametrize(("ran_ms", "cpu_ms", "count"), [(0.02, 0.02, 32), (10.0, 1.0, 2), (6.0, 6.0, 0), (30.0, 0, 0)])
def test_only_a_known_brief_and_light_handler_counts_as_short(ran_ms: float, cpu_ms: float, count: int) -> None:
    estimate = HandlerEstimate()
    assert estimate.short_count == 0
    estimate.add(ran_ms, cpu_ms)
    assert estimate.short_count == count
