"""Generate orders and convert them to task requests.

Orders are derived from the seed. Orders with the same idempotency key are identical, except for those from
`conflicting_order`.
"""

import random
from typing import Any, Literal

import msgspec

IslandMode = Literal["waits", "runs", "compensated"]
"""How an order behaves in a minority partition.

- `waits`: The order stays in the peer's outbox until the partition heals.
- `runs`: The order is processed at once, which is safe because its charge is idempotent.
- `compensated`: The order is processed at once, and its charge is reversed if it was also processed elsewhere.
"""

KEY_PREFIX = "order-"
QUEUE = "sites"
"""The queue whose tasks may run in a minority partition (`island: run` in the cluster file)."""
CHARGE, PACK, UNPACK = "orders.charge", "orders.pack", "orders.unpack"
MODE_WEIGHTS: tuple[tuple[IslandMode, float], ...] = (("waits", 0.3), ("runs", 0.35), ("compensated", 0.35))
SHORT_S, LONG_S = (0.0, 0.3), (8.0, 12.0)
LONG_ORDER_PROBABILITY = 0.12
"""Fraction of orders that run longer than a peer's session TTL, so that a network partition gets them reassigned."""
RETRY = {"max": 50, "schedule": [0.1, 0.5, 1.0]}


class ShopOrder(msgspec.Struct, frozen=True):
    """An order. `seconds` is the duration of its first attempt."""

    key: str
    cents: int
    mode: IslandMode
    seconds: float

    @property
    def task(self) -> dict[str, Any]:
        """The task request for this order."""
        args = {"order": self.key, "cents": self.cents, "seconds": self.seconds}
        request: dict[str, Any] = {"handler": CHARGE, "args": args, "key": self.key, "retry": RETRY}
        if self.mode == "waits":
            return request
        if self.mode == "runs":
            return {**request, "queue": QUEUE}
        compensation = {"handler": UNPACK, "args": {"run": {"$result": "self", "path": "run"}}}
        return {**request, "handler": PACK, "queue": QUEUE, "on_conflict": "compensate", "compensate": compensation}


def generate_order(rng: random.Random, number: str) -> ShopOrder:
    modes, weights = zip(*MODE_WEIGHTS, strict=True)
    (mode,) = rng.choices(modes, weights)
    cents = round(rng.lognormvariate(8.0, 1.0)) + 1  # Mostly 10 to 100 currency units, with a long tail.
    seconds = round(rng.uniform(*(LONG_S if rng.random() < LONG_ORDER_PROBABILITY else SHORT_S)), 3)
    return ShopOrder(f"{KEY_PREFIX}{number}", cents, mode, seconds)


def conflicting_order(order: ShopOrder) -> ShopOrder:
    """Return a different order with the same key. The cluster must reject one of the two."""
    return msgspec.structs.replace(order, cents=order.cents + 1)
