"""A simulation of the bank, the warehouse, the carrier and the office, which records every request for the audit.

Invariants:
- Each action takes effect at most once per order, unless the bank is told to ignore idempotency keys.
- A request with a lower fencing token than an earlier one for the same action and order is rejected.
- A compensation reverses only an action that took effect, and blocks all later attempts of that action.
"""

import asyncio
import json
import math
import time
from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass
from random import Random
from typing import Literal

import msgspec
from aiohttp import web

from examples.orders.services import BANK_TIMEOUT_S, Request
from examples.orders.shop import SIGNATURE_CENTS, Order

UNDOES = {"bank.void": "bank.charge", "warehouse.put_back": "warehouse.reserve", "carrier.recall": "carrier.ship"}
STOCK_SIGNS = {"warehouse.reserve": -1, "warehouse.write_off": -1, "warehouse.restock": 1, "warehouse.put_back": 1}
ROBOT_ACTIONS = STOCK_SIGNS.keys() - UNDOES.keys()
DURATIONS_S = {"bank": 0.04, "warehouse": 0.06, "carrier": 0.02, "office": 0.0}
BANK_FAULTS = {"": 0.915, "error": 0.06, "lost response": 0.02, "late response": 0.005}
"""The share of the bank's requests with each fault. After the last two, the money has moved."""
SIGNATURE = "signature"

Outcome = Literal["applied", "refused", "nothing to undo", "repeated", "stale", "error", "outage"]


@dataclass
class Record:
    """A request and its outcome. Times are Unix times in seconds."""

    request: Request
    outcome: Outcome
    id: str
    started_s: float
    ended_s: float = math.inf


def choose_obstacle(order: Order, seed: int) -> str:
    """Return the action that will be refused for an order, `SIGNATURE` if the customer will not sign, or ""."""
    sample = Random(f"{seed}:{order.number}").random()
    if order.kind != "sell":
        return ""
    if sample < 0.06:
        return "warehouse.reserve" if sample < 0.03 else "carrier.ship"
    return SIGNATURE if order.cents >= SIGNATURE_CENTS and sample > 0.8 else ""


class Partners:
    """The state of all services. Each country has a warehouse with enough stock for its orders."""

    def __init__(self, orders: Collection[Order], seed: int, *, check_keys: bool = True) -> None:
        self.orders = {order.number: order for order in orders}
        self.obstacles = {order.number: choose_obstacle(order, seed) for order in orders}
        self.stock = Counter[str]()
        for order in self.orders.values():
            self.stock[order.country] += order.quantity
        self.opening_stock = self.stock.copy()
        self.records: list[Record] = []
        self.settled: dict[tuple[str, str], Record] = {}
        """The record that decided each action of each order."""
        self.outage = (0.0, 0.0)
        self.awaiting_signature: asyncio.Queue[Request] = asyncio.Queue()
        self.held_peer = ""
        """The responses to this peer wait in `held`, so that a fault strikes between an effect and its commit."""
        self.held: list[Record] = []
        self._fences: dict[tuple[str, str], float] = {}
        self._random = Random(seed)
        self._check_keys = check_keys

    def handle(self, request: Request, now_s: float, *, fails: bool = False) -> tuple[Record, int]:
        """Perform and record a request. Return the record and the HTTP status."""
        key, is_bank = (request.action, request.order), request.action.startswith("bank.")
        record = Record(request, "error", "", now_s)
        self.records.append(record)
        if is_bank and now_s < self.outage[1]:
            record.outcome = "outage"
        if fails or record.outcome == "outage":
            return record, 503
        if request.fence < self._fences.get(key, 0):
            record.outcome = "stale"
            return record, 409
        self._fences[key] = request.fence
        if key in self.settled and (self._check_keys or not is_bank):
            record.outcome, record.id = "repeated", self.settled[key].id
        else:
            record.outcome = self._decide(request)
            record.id = self._apply(request) if record.outcome == "applied" else ""
            self.settled[key] = record
        return record, 422 if self.settled[key].outcome == "refused" else 200

    def _decide(self, request: Request) -> Outcome:
        if request.action not in UNDOES:
            return "refused" if self.obstacles.get(request.order) == request.action else "applied"
        undone = (UNDOES[request.action], request.order)
        self._fences[undone] = math.inf
        return "applied" if undone in self.settled and self.settled[undone].outcome == "applied" else "nothing to undo"

    def _apply(self, request: Request) -> str:
        if request.action == "office.statement":
            applied = (record.request for record in self.records if record.outcome == "applied")
            return json.dumps(total_payments([each for each in applied if each.country == request.country]))
        if request.action in STOCK_SIGNS:
            self.stock[request.country] += STOCK_SIGNS[request.action] * request.amount
        if request.action == "carrier.ship" and self.orders[request.order].cents >= SIGNATURE_CENTS:
            self.awaiting_signature.put_nowait(request)
        return f"{request.action}-{len(self.records)}"

    async def serve(self, http_request: web.BaseRequest) -> web.Response:
        """Answer an HTTP request after a realistic delay. The bank is unreliable on purpose."""
        try:
            request = msgspec.json.decode(await http_request.read(), type=Request)
        except ConnectionError:  # The peer was killed while it sent the request.
            return web.Response(status=400)
        service, fault = request.action.partition(".")[0], ""
        if service == "bank":
            (fault,) = self._random.choices(list(BANK_FAULTS), list(BANK_FAULTS.values()))
        record, status = self.handle(request, time.time(), fails=fault == "error")
        await asyncio.sleep(1.5 * BANK_TIMEOUT_S if fault == "late response" else DURATIONS_S[service])
        if request.peer == self.held_peer:
            self.held.append(record)
        while request.peer == self.held_peer:  # noqa: ASYNC110 -- This lasts for a moment before each fault.
            await asyncio.sleep(0.01)
        record.ended_s = time.time()
        return web.Response(status=504 if fault == "lost response" else status, text=record.id)


def total_payments(requests: Collection[Request]) -> Counter[str]:
    """Return the number of requests and their sum in cents, for each action of the bank."""
    totals = Counter[str]()
    for request in requests:
        if request.action.startswith("bank."):
            totals.update({request.action: 1, f"{request.action} cents": request.amount})
    return totals
