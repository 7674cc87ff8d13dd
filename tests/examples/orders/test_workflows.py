"""Tests for the sagas and task chains that the demo submits."""

import json
from typing import Any

from examples.orders.demo.submission import BATCH_ORDERS, batches
from examples.orders.order import Order
from examples.orders.workflows import ROBOTS, VIP_PRIORITY, is_saga, saga_of, tasks_of
from tests.examples.orders.records import CANCELLATION, GIFT, NOT_SIGNED, SALE, VIP_SALE, WRITE_OFF

ORDERS = (SALE, VIP_SALE, GIFT, NOT_SIGNED, CANCELLATION, WRITE_OFF)


def steps(order: Order) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = saga_of(order)["steps"] if is_saga(order) else tasks_of(order)
    return found


def handlers(order: Order) -> list[str]:
    return [task["handler"] for task in steps(order)]


def test_each_order_kind_has_expected_steps() -> None:
    assert handlers(SALE) == ["orders.pay", "orders.reserve", "orders.ship"]
    assert handlers(NOT_SIGNED) == ["orders.pay", "orders.reserve", "orders.ship", "orders.sign"]
    assert handlers(GIFT) == ["orders.reserve", "orders.ship"]
    assert handlers(CANCELLATION) == ["orders.collect", "orders.restock", "orders.refund"]
    assert handlers(WRITE_OFF) == ["orders.write_off"]


def test_only_sale_orders_are_submitted_as_sagas() -> None:
    assert [is_saga(order) for order in ORDERS] == [True, True, True, True, False, False]


def test_sale_steps_declare_compensations() -> None:
    undo = {step["ref"]: step["compensate"] for step in steps(NOT_SIGNED) if "compensate" in step}
    assert {ref: compensation["handler"] for ref, compensation in undo.items()} == {
        "pay": "orders.void",
        "reserve": "orders.put_back",
        "ship": "orders.recall",
    }
    assert undo["pay"]["args"] == {
        "order": NOT_SIGNED.number,
        "cents": NOT_SIGNED.amount_cents,
        "previous_id": {"$result": "pay", "path": "record_id"},
    }


def test_each_step_receives_previous_result() -> None:
    for order in (SALE, CANCELLATION):
        _, second, third = steps(order)
        assert third["args"]["previous_id"] == {"$result": second["ref"], "path": "record_id"}


def test_each_chain_task_depends_on_previous_task() -> None:
    collect, restock, refund = tasks_of(CANCELLATION)
    assert "after" not in collect
    assert (restock["after"], refund["after"]) == ([collect["ref"]], [restock["ref"]])


def test_all_steps_of_vip_order_have_high_priority() -> None:
    assert {task["priority"] for task in steps(VIP_SALE)} == {VIP_PRIORITY}
    assert {task["priority"] for task in steps(SALE)} == {0}


def test_each_order_produces_a_deterministic_request_with_its_own_idempotency_key() -> None:
    assert [json.dumps(saga_of(order)) for order in ORDERS if is_saga(order)] == [
        json.dumps(saga_of(order)) for order in ORDERS if is_saga(order)
    ]
    assert tasks_of(CANCELLATION) == tasks_of(CANCELLATION)
    keys = [saga_of(order)["key"] if is_saga(order) else tasks_of(order)[0]["key"] for order in ORDERS]
    assert len(set(keys)) == len(ORDERS)


def test_steps_that_use_warehouse_robots_share_one_throttle_per_warehouse() -> None:
    throttled = [task for order in ORDERS for task in steps(order) if "throttle" in task]
    assert {task["handler"] for task in throttled} == {"orders.reserve", "orders.restock", "orders.write_off"}
    assert [task["throttle"] for task in steps(SALE) if "throttle" in task] == [
        {"key": "robots:France", "running": ROBOTS}
    ]


def test_submitted_tasks_do_not_reveal_which_orders_are_set_up_to_fail() -> None:
    assert "obstacle" not in json.dumps([steps(order) for order in ORDERS])


def test_batching_keeps_all_orders_and_puts_duplicates_in_different_batches() -> None:
    submissions = [SALE, GIFT, SALE, *[VIP_SALE] * 2, CANCELLATION]
    split = list(batches(submissions))
    assert [order for batch in split for order in batch] == submissions
    assert all(len({order.number for order in batch}) == len(batch) <= BATCH_ORDERS for batch in split)


def test_only_gateway_steps_are_retried() -> None:
    """Only payment gateway calls fail transiently. A failure in any other step is a bug that retries would hide."""
    assert [task["handler"] for task in steps(SALE) + steps(CANCELLATION) if "retry" in task] == [
        "orders.pay",
        "orders.refund",
    ]
