"""Build the requests for an order. A sale is a saga, and any other order is a chain of dependent tasks.

Invariant: a request and its idempotency keys depend only on the order, so resubmitting it through any peer has no
effect.
"""

from typing import Any

from examples.orders.expectations import COMPENSATIONS
from examples.orders.order import Kind, Order, Step, steps_of

VIP_PRIORITY = 50

# About one gateway request in twelve fails, so only about one step in 10^13 exhausts its retries.
RETRY = {"max": 12, "schedule": [0.2, 0.5, 1.0, 2.0], "on": ["GatewayDown"]}
GATEWAY_STEPS = frozenset({Step.PAY, Step.REFUND})

# Each stock movement occupies one of the warehouse's robots. A throttle enforces this limit across all peers.
ROBOTS = 8
ROBOT_STEPS = frozenset({Step.RESERVE, Step.RESTOCK, Step.WRITE_OFF})

# Longer than `LOCK_TIMEOUT_S`, so a step that waits for a frozen peer's database lock does not time out.
TIMEOUT_S = 60


def task_key(number: str, step: Step) -> str:
    """Return the idempotency key of the task for one step of an order.

    The key is also the name by which other tasks in the same submission declare a dependency on this task.
    """
    return f"{number}:{step}"


def is_saga(order: Order) -> bool:
    return order.kind is Kind.SALE


def tasks_of(order: Order) -> list[dict[str, Any]]:
    """Return the task objects for `POST /v1/tasks`. Each task depends on the previous one."""
    tasks: list[dict[str, Any]] = []
    before = ""
    for step in steps_of(order):
        name = task_key(order.number, step)
        task = _task(step, order, before) | {"key": name, "ref": name}
        if before:
            task["after"] = [before]
        tasks.append(task)
        before = name
    return tasks


def saga_of(order: Order) -> dict[str, Any]:
    """Return the body for `POST /v1/groups`, with the steps of a sale and their compensations."""
    steps = []
    before = ""
    for step in steps_of(order):
        task = _task(step, order, before) | {"ref": str(step)}
        if step in COMPENSATIONS:
            args = _args(step, order) | {"previous_id": {"$result": str(step), "path": "record_id"}}
            task["compensate"] = {"handler": f"orders.{COMPENSATIONS[step]}", "args": args, "timeout": TIMEOUT_S}
        steps.append(task)
        before = str(step)
    return {"mode": "saga", "name": f"order {order.number}", "key": order.number, "steps": steps}


def _task(step: Step, order: Order, before: str) -> dict[str, Any]:
    """Build the task request for a step. `before` names the earlier task whose result it receives as an argument."""
    task: dict[str, Any] = {
        "handler": f"orders.{step}",
        "args": _args(step, order),
        "priority": VIP_PRIORITY if order.vip else 0,
        "timeout": TIMEOUT_S,
        "labels": {"order": order.number, "vip": "yes" if order.vip else "no"},
    }
    if step in GATEWAY_STEPS:
        task["retry"] = RETRY
    if step in ROBOT_STEPS:
        task["throttle"] = {"key": f"robots:{order.country}", "running": ROBOTS}
    if before:
        task["args"]["previous_id"] = {"$result": before, "path": "record_id"}
    elif step is Step.RESERVE:
        # Free goods have no payment step and therefore no receipt.
        task["args"]["previous_id"] = ""
    return task


def _args(step: Step, order: Order) -> dict[str, Any]:
    match step:
        case Step.PAY | Step.REFUND:
            return {"order": order.number, "cents": order.amount_cents}
        case Step.RESERVE | Step.RESTOCK | Step.WRITE_OFF:
            return {"order": order.number, "warehouse": order.country, "quantity": order.quantity}
        case _:
            return {"order": order.number, "country": order.country}
