"""Generate orders and convert them to task requests.

Orders are derived from the seed. Orders with the same idempotency key are identical, except for those from
`conflicting_order`.
"""

import random
from typing import Any, Literal

import msgspec

IslandMode = Literal["waits", "runs", "compensated"]
"""What happens to an order that is submitted to a peer on the minority side of a network partition.

- `waits`: The order stays in the peer's outbox until the partition heals.
- `runs`: The order is processed at once, which is safe because its charge is idempotent.
- `compensated`: The order is processed at once, and its charge is reversed if it was also processed elsewhere.
"""

KEY_PREFIX = "order-"
QUEUE = "sites"
"""The queue whose tasks a peer may run even without a quorum (`island: run` in the cluster file)."""
CHARGE, PACK, UNPACK = "orders.charge", "orders.pack", "orders.unpack"
MODE_WEIGHTS: tuple[tuple[IslandMode, float], ...] = (("waits", 0.3), ("runs", 0.35), ("compensated", 0.35))
SHORT_S, LONG_S = (0.0, 0.3), (8.0, 12.0)
LONG_ORDER_PROBABILITY = 0.12
"""Fraction of orders that take longer to process than a peer's session TTL.

If a network partition isolates the peer, the cluster reassigns such an order while it is still running.
"""
RETRY = {"max": 50, "schedule": [0.1, 0.5, 1.0]}


class ShopOrder(msgspec.Struct, frozen=True):
    """A customer's order in the simulated shop. `seconds` is how long the first attempt to process it takes."""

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
        partition = {"on_conflict": "compensate", "compensate": compensation}
        return {**request, "handler": PACK, "queue": QUEUE, "partition": partition}


def generate_order(rng: random.Random, number: str) -> ShopOrder:
    modes, weights = zip(*MODE_WEIGHTS, strict=True)
    (mode,) = rng.choices(modes, weights)
    cents = round(rng.lognormvariate(8.0, 1.0)) + 1  # Mostly 10 to 100 currency units, with a long tail.
    seconds = round(rng.uniform(*(LONG_S if rng.random() < LONG_ORDER_PROBABILITY else SHORT_S)), 3)
    return ShopOrder(f"{KEY_PREFIX}{number}", cents, mode, seconds)


def conflicting_order(order: ShopOrder) -> ShopOrder:
    """Return an order that reuses this order's idempotency key with other contents. Only one may be accepted."""
    return msgspec.structs.replace(order, cents=order.cents + 1)
