"""Tests for priority offsets: the bounded head start, in milliseconds, that a task gets in the ready queue."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.scheduling.policy.priority import (
    DEADLINE_HORIZON_MS,
    MAX_CHAIN_BOOST_MS,
    MAX_OFFSET_MS,
    LocalQueue,
    PriorityInputs,
    boost_ms,
    evaluate_policy,
    is_promotion_turn,
    latest_start_ms,
)

NOW_MS = 1_700_000_000_000
TIMES = st.integers(0, 1 << 46)
INPUTS = st.builds(
    PriorityInputs,
    st.just("h"),
    st.just("default"),
    st.just("default"),
    st.integers(-100, 100),
    st.just(NOW_MS),
    TIMES,
    TIMES,
    TIMES,
    TIMES,
    st.integers(0, 1 << 30),
)


def inputs(**more: int) -> PriorityInputs:
    return PriorityInputs("h", "default", "default", more.pop("priority", 0), NOW_MS, **more)


@given(INPUTS, INPUTS)
def test_boosts_of_any_two_tasks_differ_by_less_than_16_minutes(task: PriorityInputs, other: PriorityInputs) -> None:
    assert abs(boost_ms(task) - boost_ms(other)) < 16 * 60_000


@pytest.mark.parametrize("stride", [1, 2, 3, 5, 10, 100])
def test_queue_gets_its_share_of_promotions_whichever_tokens_it_gets(stride: int) -> None:
    assert 90 <= sum(is_promotion_turn(7 + n * stride) for n in range(1_000)) <= 110


def test_local_queue_serves_the_oldest_item_on_every_tenth_turn() -> None:
    queue = LocalQueue[str]()
    for priority, item in [(-1, "l")] * 3 + [(0, "m")] + [(1, "H")] * 20:
        queue.push(item, priority)
    assert "".join(queue.pop() for _ in range(24)) == "HHHHHHHHHlHHHHHHHHHlHHml"
    assert not queue


@given(st.integers(1, 1 << 40), st.integers(1, 1 << 40), st.integers(0, 1 << 30))
def test_giving_task_an_earlier_deadline_never_worsens_its_queue_position(first: int, second: int, run_ms: int) -> None:
    near, far = sorted((NOW_MS + first, NOW_MS + second))
    starts = [boost_ms(inputs(deadline_ms=deadline, run_ms=run_ms)) for deadline in (near, far)]
    assert starts[0] >= starts[1] >= 0


@pytest.mark.parametrize(
    ("more", "expected_ms"),
    [
        ({}, 0),
        ({"priority": 3}, 0),
        ({"deadline_ms": NOW_MS + 2 * DEADLINE_HORIZON_MS}, 0),
        ({"deadline_ms": NOW_MS + DEADLINE_HORIZON_MS, "run_ms": 5_000}, 5_000),
        ({"deadline_ms": NOW_MS - 1}, DEADLINE_HORIZON_MS),
        ({"latest_ms": NOW_MS + DEADLINE_HORIZON_MS - 7_000}, 7_000),
        ({"tail_ms": 40_000}, 40_000),
        ({"tail_ms": 10 * MAX_CHAIN_BOOST_MS}, MAX_CHAIN_BOOST_MS),
        ({"failures": 2}, -2_000),
        ({"failures": 1_000_000}, -30_000),
    ],
)
def test_each_task_attribute_changes_priority_offset_as_documented(more: dict[str, int], expected_ms: int) -> None:
    assert boost_ms(inputs(**more)) == expected_ms


def test_latest_start_time_satisfies_both_own_and_inherited_deadline() -> None:
    assert latest_start_ms(0, 0, 9) == 0
    assert latest_start_ms(100, 0, 9) == 91
    assert latest_start_ms(0, 50, 9) == 50
    assert latest_start_ms(100, 50, 9) == 50


class FixedPolicy:
    def __init__(self, answer: object) -> None:
        self.answer = answer

    def priority_offset_ms(self, _inputs: PriorityInputs) -> int:
        return self.answer  # type: ignore[return-value]  # An untyped plugin can return anything.


def test_custom_policy_offset_is_clamped_and_type_checked() -> None:
    assert evaluate_policy(FixedPolicy(17), inputs()) == 17
    assert evaluate_policy(FixedPolicy(1 << 60), inputs()) == MAX_OFFSET_MS
    assert evaluate_policy(FixedPolicy(-(1 << 60)), inputs()) == -MAX_OFFSET_MS
    with pytest.raises(TypeError, match=r"returned 'soon', expected an integer"):
        evaluate_policy(FixedPolicy("soon"), inputs())
