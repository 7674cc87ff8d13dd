"""An order as what is submitted for it: a sale is a saga, everything else a chain of tasks.

Law: what is submitted depends on the order alone, byte for byte; so submitting it again, through any peer, is the same
request under the same keys and changes nothing.
"""

from typing import Any

from examples.orders.expectations import COMPENSATIONS
from examples.orders.order import Kind, Order, Step, steps_of

VIP_PRIORITY = 50

# About one request in twelve goes wrong at the gateway, and a step that asks twelve times in vain is one in 10^13.
RETRY = {"max": 12, "schedule": [0.2, 0.5, 1.0, 2.0], "on": ["GatewayDown"]}
GATEWAY_STEPS = frozenset({Step.PAY, Step.REFUND})

# A warehouse has so many robots, and whatever they fetch or bring holds one, on whichever peer.
ROBOTS = 8
ROBOT_STEPS = frozenset({Step.RESERVE, Step.RESTOCK, Step.WRITE_OFF})

# Longer than `fenced.LOCK_PATIENCE_S`: a step that waits for a frozen peer's lock is late, not lost.
TIMEOUT_S = 60


def task_key(number: str, step: Step) -> str:
    """The idempotency key of a step of a chain, and its name within a request."""
    return f"{number}:{step}"


def is_saga(order: Order) -> bool:
    return order.kind is Kind.SALE


def tasks_of(order: Order) -> list[dict[str, Any]]:
    """Task objects of `POST /v1/tasks`, each after the one before it."""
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
    """The body of `POST /v1/groups`: the steps of a sale, each with what undoes it."""
    steps = []
    before = ""
    for step in steps_of(order):
        task = _task(step, order, before) | {"ref": str(step)}
        if step in COMPENSATIONS:
            args = _args(step, order) | {"because": {"$result": str(step), "path": "told"}}
            task["compensate"] = {"handler": f"orders.{COMPENSATIONS[step]}", "args": args, "timeout": TIMEOUT_S}
        steps.append(task)
        before = str(step)
    return {"mode": "saga", "name": f"order {order.number}", "key": order.number, "steps": steps}


def _task(step: Step, order: Order, before: str) -> dict[str, Any]:
    """What a task says in either form. `before`: the ref of the step whose result it is told."""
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
        task["args"]["because"] = {"$result": before, "path": "told"}
    elif step is Step.RESERVE:
        # Goods that cost nothing are reserved without a receipt.
        task["args"]["because"] = ""
    return task


def _args(step: Step, order: Order) -> dict[str, Any]:
    match step:
        case Step.PAY | Step.REFUND:
            return {"order": order.number, "cents": order.amount_cents}
        case Step.RESERVE | Step.RESTOCK | Step.WRITE_OFF:
            return {"order": order.number, "warehouse": order.country, "quantity": order.quantity}
        case _:
            return {"order": order.number, "country": order.country}
