"""The claims that the example makes, and the evidence against which they are checked."""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise


@dataclass
class ShopEvidence:
    """The observations at one shop.

    Attributes:
        during_cut: The orders accepted while the WAN was cut.
        after_kill: Those of them that were started after the leader was killed.
        ledger: The fencing token of each order in the shop's database, in the order of insertion.
        rejects_stale_token: Whether the database rejected a write with the token of the first order.
    """

    during_cut: list[str]
    after_kill: list[str]
    ledger: dict[str, int]
    rejects_stale_token: bool


@dataclass
class Evidence:
    """The observations of one run.

    Attributes:
        shops: The evidence of each shop, by name.
        before_healing: The order of each task that the head office had just before the WAN was healed.
        tasks: The order of each task that the head office had at the end.
        bookings: How often the head office has booked each order.
    """

    shops: dict[str, ShopEvidence]
    before_healing: list[str]
    tasks: list[str]
    bookings: dict[str, int]


def check(evidence: Evidence) -> Iterator[tuple[bool, str]]:
    """Yield whether each claim holds, and the claim with the observed numbers."""
    for name, shop in evidence.shops.items():
        yield (
            bool(shop.after_kill) and set(shop.during_cut) <= set(shop.ledger),
            f"{name} kept taking orders: {len(shop.during_cut)} during the cut, {len(shop.after_kill)} after the kill",
        )
        tokens = list(shop.ledger.values())
        yield (
            len(tokens) > 1 and all(earlier < later for earlier, later in pairwise(tokens)),
            f"{name} recorded strictly increasing fencing tokens: {len(tokens)} tokens, up to {max(tokens, default=0)}",
        )
        yield shop.rejects_stale_token, f"{name} rejects a write with a stale fencing token"

    during_cut = {order for shop in evidence.shops.values() for order in shop.during_cut}
    leaked = during_cut.intersection(evidence.before_healing)
    yield (
        not leaked,
        f"the cut was real: the head office had {len(leaked)} of its {len(during_cut)} orders before healing",
    )

    orders = [order for shop in evidence.shops.values() for order in shop.ledger]
    yield (
        sorted(evidence.tasks) == sorted(orders) and evidence.bookings == dict.fromkeys(orders, 1),
        f"the head office has every order exactly once: {len(orders)} orders, {len(evidence.tasks)} tasks, "
        f"{sum(evidence.bookings.values())} bookings",
    )
