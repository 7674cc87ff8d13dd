"""Per-process connections to the gateway, the shop's databases and the attempt log.

The connections are opened when the first task runs, so importing the handlers has no side effects.
"""

import os
import threading
from functools import cache
from pathlib import Path

from examples.orders.shop.attempts import AttemptLog
from examples.orders.shop.inventory import Inventory
from examples.orders.shop.reports import Reports
from examples.orders.shop.shipping import Shipping

DIRECTORY_VARIABLE = "ORDERS_DIRECTORY"
GATEWAY_VARIABLE = "ORDERS_GATEWAY"
PEER_VARIABLE = "ORDERS_PEER"
ATTEMPTS, INVENTORY, SHIPPING, REPORTS = "attempts", "inventory.sqlite", "shipping.sqlite", "reports.sqlite"


class Shop:
    def __init__(self) -> None:
        directory = Path(os.environ[DIRECTORY_VARIABLE])
        self.gateway = os.environ[GATEWAY_VARIABLE]
        self.attempts = AttemptLog(directory / ATTEMPTS, os.environ[PEER_VARIABLE])
        self.inventory = Inventory(directory / INVENTORY)
        self.shipping = Shipping(directory / SHIPPING)
        self.reports = Reports(directory / REPORTS)


_LOCK = threading.Lock()
_cached_shop = cache(Shop)


def open_shop() -> Shop:
    """Return this process's `Shop`, creating it on first use. This function is thread-safe."""
    with _LOCK:
        return _cached_shop()
