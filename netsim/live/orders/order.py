"""An order, and the task that it is.

Law: what a number stands for is drawn from the seed; the same number given twice is the same task, unless somebody has
made a mistake (`reused`).
"""

import random
from typing import Any, Literal

import msgspec

IslandMode = Literal["waits", "runs", "undone"]
"""What an island may do with it: keep it for the cluster; run it, since it is charged by its number and so once; run
it, since it can be undone."""

KEY_PREFIX = "order-"
QUEUE = "sites"
"""Of the cluster file: `island: run`."""
CHARGE, PACK, UNPACK = "orders.charge", "orders.pack", "orders.unpack"
MODE_WEIGHTS: tuple[tuple[IslandMode, float], ...] = (("waits", 0.3), ("runs", 0.35), ("undone", 0.35))
SHORT_S, LONG_S = (0.0, 0.3), (8.0, 12.0)
LONG_ORDER_PROBABILITY = 0.12
"""So long that a cut in the middle lets its session end: another peer is given the task meanwhile."""
RETRY = {"max": 50, "schedule": [0.1, 0.5, 1.0]}


class ShopOrder(msgspec.Struct, frozen=True):
    """seconds: what its first attempt takes."""

    key: str
    cents: int
    way: IslandMode
    seconds: float

    @property
    def task(self) -> dict[str, Any]:
        """The task object, as it is submitted."""
        args = {"order": self.key, "cents": self.cents, "seconds": self.seconds}
        asked: dict[str, Any] = {"handler": CHARGE, "args": args, "key": self.key, "retry": RETRY}
        if self.way == "waits":
            return asked
        if self.way == "runs":
            return {**asked, "queue": QUEUE}
        undo = {"handler": UNPACK, "args": {"run": {"$result": "self", "path": "run"}}}
        return {**asked, "handler": PACK, "queue": QUEUE, "on_conflict": "compensate", "compensate": undo}


def generate_order(chance: random.Random, number: str) -> ShopOrder:
    ways, shares = zip(*MODE_WEIGHTS, strict=True)
    (way,) = chance.choices(ways, shares)
    cents = round(chance.lognormvariate(8.0, 1.0)) + 1  # most between ten and a hundred, some in the thousands
    seconds = round(chance.uniform(*(LONG_S if chance.random() < LONG_ORDER_PROBABILITY else SHORT_S)), 3)
    return ShopOrder(f"{KEY_PREFIX}{number}", cents, way, seconds)


def conflicting_order(order: ShopOrder) -> ShopOrder:
    """Another order under the same number, by mistake: the cluster has to refuse one of them."""
    return msgspec.structs.replace(order, cents=order.cents + 1)
