"""This process's own access to what the peers share: gateway, inventory, parcels, reports, the log of attempts.

Law: opened once per process, by the first attempt that needs it and not by an import: a program that only names the
handlers has no shop.
"""

import os
import threading
from functools import cache
from pathlib import Path

from examples.orders.shop.attempts import AttemptLog
from examples.orders.shop.inventory import Inventory
from examples.orders.shop.reports import Reports
from examples.orders.shop.shipping import Shipping

FOLDER_VARIABLE = "ORDERS_FOLDER"
GATEWAY_VARIABLE = "ORDERS_GATEWAY"
PEER_VARIABLE = "ORDERS_PEER"
ATTEMPTS, INVENTORY, SHIPPING, REPORTS = "attempts", "inventory.sqlite", "shipping.sqlite", "reports.sqlite"


class Shop:
    def __init__(self) -> None:
        folder = Path(os.environ[FOLDER_VARIABLE])
        self.gateway = os.environ[GATEWAY_VARIABLE]
        self.attempts = AttemptLog(folder / ATTEMPTS, os.environ[PEER_VARIABLE])
        self.inventory = Inventory(folder / INVENTORY)
        self.shipping = Shipping(folder / SHIPPING)
        self.reports = Reports(folder / REPORTS)


_FIRST = threading.Lock()
_opened = cache(Shop)


def open_shop() -> Shop:
    """The one of this process; safe from any thread."""
    with _FIRST:
        return _opened()
