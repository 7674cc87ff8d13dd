"""Tests for how the demo chooses orders that fail on purpose, and predicts the workflow steps of each order."""

from collections import Counter

from examples.orders.expectations import NEVER_STARTED, Obstacle, allowed_states, expectation_of, obstacle_of, obstacles
from examples.orders.generator import generate
from examples.orders.order import Kind, Order, Step
from tests.examples.orders.records import CANCELLATION, GIFT, NO_ADDRESS, NOT_SIGNED, SALE, SOLD_OUT

DAY = list({order.number: order for order in generate(3_000, seed=7)}.values())


def obstacles_for(seed: int) -> dict[str, Obstacle]:
    return obstacles(seed, DAY)


def test_planned_order_failures_are_determined_by_seed() -> None:
    assert obstacles_for(1) == obstacles_for(1)
    assert obstacles_for(1) != obstacles_for(2)


def test_planned_failures_affect_only_sale_orders_and_occur_at_expected_rates() -> None:
    by_number = {order.number: order for order in DAY}
    found = obstacles_for(1)
    counts = Counter(found.values())
    sales = sum(order.kind is Kind.SALE for order in DAY)
    assert all(by_number[number].kind is Kind.SALE for number in found)
    assert 0.015 < counts[Obstacle.SOLD_OUT] / sales < 0.045
    assert 0.015 < counts[Obstacle.NO_SUCH_ADDRESS] / sales < 0.045
    assert counts[Obstacle.NOT_SIGNED] > 10


def test_smallest_demo_includes_every_kind_of_planned_order_failure() -> None:
    few = list(generate(300, seed=2011))
    assert len({obstacle_of(2011, order) for order in few}) == len(Obstacle)


def cases() -> list[tuple[Order, Obstacle]]:
    return [
        (SALE, Obstacle.NONE),
        (SOLD_OUT, Obstacle.SOLD_OUT),
        (NO_ADDRESS, Obstacle.NO_SUCH_ADDRESS),
        (NOT_SIGNED, Obstacle.NOT_SIGNED),
        (GIFT, Obstacle.SOLD_OUT),
        (CANCELLATION, Obstacle.NONE),
    ]


def test_compensations_run_in_reverse_order() -> None:
    undone = [expectation_of(order, obstacle).compensations for order, obstacle in cases()]
    assert undone == [(), (Step.VOID,), (Step.PUT_BACK, Step.VOID), (Step.RECALL, Step.PUT_BACK, Step.VOID), (), ()]


def test_expected_last_step_depends_on_order_kind_and_planned_failure() -> None:
    last = [expectation_of(order, obstacle).last for order, obstacle in cases()]
    assert last == [Step.SHIP, Step.VOID, Step.VOID, Step.VOID, Step.RESERVE, Step.REFUND]


def test_steps_after_failure_never_start() -> None:
    states = allowed_states(expectation_of(SOLD_OUT, Obstacle.SOLD_OUT))
    assert states[Step.SHIP] == NEVER_STARTED
    assert states[Step.RESERVE] == {"failed"}
    assert states[Step.PUT_BACK] == {"succeeded", ""}
