"""The decision to add a shared worker."""

from collections.abc import Iterable

from quorate.node.workers.supervisor import SUSTAINED_S, ScaleUpTimer

STEP_S = 0.0625
SUSTAINED_STEPS = round(SUSTAINED_S / STEP_S)


def growth_steps(demand: Iterable[bool], idle_cores: float) -> list[int]:
    """Return the numbers of the checks, counted from 1, at which workers are added."""
    now = 0.0
    timer = ScaleUpTimer(lambda: 1_000 + now * idle_cores)
    steps = []
    for step, has_demand in enumerate(demand, 1):
        now += STEP_S
        if timer.update(now, STEP_S, has_demand=has_demand):
            steps.append(step)
    return steps


def test_worker_is_added_promptly_if_a_core_is_idle() -> None:
    assert growth_steps([True] * 4, idle_cores=1) == [4]
    assert growth_steps([True] * 2, idle_cores=7) == [2]


def test_busy_host_gets_a_worker_only_under_sustained_demand() -> None:
    assert growth_steps([True] * 2 * SUSTAINED_STEPS, idle_cores=0.25) == [SUSTAINED_STEPS, 2 * SUSTAINED_STEPS]


def test_brief_pause_delays_the_worker_without_restarting_the_wait() -> None:
    assert growth_steps([True] * 10 + [False] + [True] * SUSTAINED_STEPS, idle_cores=0) == [SUSTAINED_STEPS + 2]


def test_isolated_bursts_add_no_worker() -> None:
    assert growth_steps([True, False, False] * 100, idle_cores=7) == []
