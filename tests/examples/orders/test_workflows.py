"""What is submitted for an order: a saga or a chain, the same whenever it is submitted."""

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


def test_the_steps_of_each_kind() -> None:
    assert handlers(SALE) == ["orders.pay", "orders.reserve", "orders.ship"]
    assert handlers(NOT_SIGNED) == ["orders.pay", "orders.reserve", "orders.ship", "orders.sign"]
    assert handlers(GIFT) == ["orders.reserve", "orders.ship"]
    assert handlers(CANCELLATION) == ["orders.collect", "orders.restock", "orders.refund"]
    assert handlers(WRITE_OFF) == ["orders.write_off"]


def test_only_sales_are_sagas() -> None:
    """A cancellation is what customers ask for, and is not undone."""
    assert [is_saga(order) for order in ORDERS] == [True, True, True, True, False, False]


def test_each_step_of_a_sale_says_what_undoes_it_and_what_that_is_told() -> None:
    undo = {step["ref"]: step["compensate"] for step in steps(NOT_SIGNED) if "compensate" in step}
    assert {ref: one["handler"] for ref, one in undo.items()} == {
        "pay": "orders.void",
        "reserve": "orders.put_back",
        "ship": "orders.recall",
    }
    assert undo["pay"]["args"] == {
        "order": NOT_SIGNED.number,
        "cents": NOT_SIGNED.amount_cents,
        "because": {"$result": "pay", "path": "told"},
    }


def test_each_step_is_told_the_result_of_the_one_before() -> None:
    for order in (SALE, CANCELLATION):
        _, second, third = steps(order)
        assert third["args"]["because"] == {"$result": second["ref"], "path": "told"}


def test_each_task_of_a_chain_waits_for_the_one_before() -> None:
    collect, restock, refund = tasks_of(CANCELLATION)
    assert "after" not in collect
    assert (restock["after"], refund["after"]) == ([collect["ref"]], [restock["ref"]])


def test_vips_go_first_in_every_step() -> None:
    assert {task["priority"] for task in steps(VIP_SALE)} == {VIP_PRIORITY}
    assert {task["priority"] for task in steps(SALE)} == {0}


def test_a_repeat_is_the_same_request() -> None:
    assert [json.dumps(saga_of(order)) for order in ORDERS if is_saga(order)] == [
        json.dumps(saga_of(order)) for order in ORDERS if is_saga(order)
    ]
    assert tasks_of(CANCELLATION) == tasks_of(CANCELLATION)
    keys = [saga_of(order)["key"] if is_saga(order) else tasks_of(order)[0]["key"] for order in ORDERS]
    assert len(set(keys)) == len(ORDERS)


def test_whatever_moves_goods_by_robot_shares_those_of_its_warehouse() -> None:
    throttled = [task for order in ORDERS for task in steps(order) if "throttle" in task]
    assert {task["handler"] for task in throttled} == {"orders.reserve", "orders.restock", "orders.write_off"}
    assert [task["throttle"] for task in steps(SALE) if "throttle" in task] == [
        {"key": "robots:France", "running": ROBOTS}
    ]


def test_nothing_that_is_submitted_says_what_will_stand_in_the_way() -> None:
    """The warehouse and the carrier find out."""
    assert "obstacle" not in json.dumps([steps(order) for order in ORDERS])


def test_no_order_is_twice_in_one_batch_and_none_is_dropped() -> None:
    submissions = [SALE, GIFT, SALE, *[VIP_SALE] * 2, CANCELLATION]
    cut = list(batches(submissions))
    assert [order for batch in cut for order in batch] == submissions
    assert all(len({order.number for order in batch}) == len(batch) <= BATCH_ORDERS for batch in cut)


def test_only_the_steps_that_ask_the_gateway_retry() -> None:
    """Anything else that fails is a defect to be seen, not to be hidden by trying again."""
    assert [task["handler"] for task in steps(SALE) + steps(CANCELLATION) if "retry" in task] == [
        "orders.pay",
        "orders.refund",
    ]
