"""Clients that submit orders: shop tills, which use only their local peer, and web clients, which use any peer.

Invariants:
- An order is retried with the same key. A till retries until the order is accepted or permanently rejected.
- Every response is recorded. 201 means that the cluster has the order, and 202 that one peer's outbox has it.
"""

import asyncio
import contextlib
import itertools
import random
import time
from collections import deque

import msgspec

from quorate.netsim.live.evidence import DONE, REFUSED, SUBMIT, UNKNOWN, RecordedRequest
from quorate.netsim.live.http_client import PeerHttpClient, PeerResponse
from quorate.netsim.live.workload import DEADLINE_S, GIVE_UP_PROBABILITY, MAX_TRIES, RETRY_DELAY_S
from tests.netsim.orders.order import ShopOrder, conflicting_order, generate_order

SUBMIT_LOCAL = "put"
"""The action name for a submission with `accept=local`, which a peer without a quorum may store for later delivery."""
TILLS_PER_PEER = 2
WEB_CLIENTS = 4
DUPLICATE_PROBABILITY = 0.6
"""Fraction of web orders that reuse the idempotency key of a recent order from a shop till."""
KEY_REUSE_PROBABILITY = 0.1
"""Among the web orders that reuse an idempotency key, the fraction whose contents differ from the original."""
ACCEPTED, ACCEPTED_LOCALLY, KEY_REUSED = 201, 202, 422


class OrderReceipt(msgspec.Struct, frozen=True):
    """Proof that an order was accepted: a task ID, or the number of an entry in the outbox of `peer`."""

    order: ShopOrder
    peer: str
    task: str
    outbox_entry: int


class OrderWorkload:
    """Runs all tills and web clients at a combined `rate` in orders per second."""

    def __init__(self, http: PeerHttpClient, seed: int, rate: float) -> None:
        self.requests: list[RecordedRequest] = []
        self.receipts: list[OrderReceipt] = []
        self.attempted: set[ShopOrder] = set()
        """Every order that was submitted at least once."""
        self._http = http
        self._seed = seed
        self._pause_s = (TILLS_PER_PEER * len(http.peers) + WEB_CLIENTS) / rate
        self._recent: deque[ShopOrder] = deque(maxlen=50)
        """Recent till orders, which web clients may duplicate."""
        self._processes = itertools.count()
        self._stopped = asyncio.Event()

    def stop(self) -> None:
        """Let in-flight requests finish and start no new ones."""
        self._stopped.set()

    async def run(self) -> None:
        """Run until stopped. On cancellation, in-flight requests are recorded with an unknown outcome."""
        async with asyncio.TaskGroup() as group:
            for peer, number in itertools.product(self._http.peers, range(TILLS_PER_PEER)):
                group.create_task(self._till(peer, f"{peer}{number}"))
            for number in range(WEB_CLIENTS):
                group.create_task(self._web(f"web{number}"))

    async def _till(self, peer: str, name: str) -> None:
        rng = random.Random(f"till {self._seed} {name}")
        for count in itertools.count():
            await self._pause(rng.expovariate(1 / self._pause_s))
            if self._stopped.is_set():
                return
            order = generate_order(rng, f"{name}-{count}")
            self._recent.append(order)
            while not await self._submit(SUBMIT_LOCAL, peer, order) and not self._stopped.is_set():
                await self._pause(rng.uniform(*RETRY_DELAY_S))

    async def _web(self, name: str) -> None:
        rng = random.Random(f"web {self._seed} {name}")
        for count in itertools.count():
            await self._pause(rng.expovariate(1 / self._pause_s))
            if self._stopped.is_set():
                return
            order = self._pick_duplicate(rng) or generate_order(rng, f"{name}-{count}")
            for _ in range(MAX_TRIES):
                if await self._submit(SUBMIT, rng.choice(self._http.peers), order):
                    break
                if self.requests[-1].outcome == REFUSED and rng.random() < GIVE_UP_PROBABILITY:
                    break
                await self._pause(rng.uniform(*RETRY_DELAY_S))

    def _pick_duplicate(self, rng: random.Random) -> ShopOrder | None:
        if not self._recent or rng.random() >= DUPLICATE_PROBABILITY:
            return None
        order = self._recent.pop()
        return (
            conflicting_order(order) if order.mode == "compensated" and rng.random() < KEY_REUSE_PROBABILITY else order
        )

    async def _pause(self, seconds: float) -> None:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._stopped.wait(), seconds)

    async def _submit(self, action: str, via: str, order: ShopOrder) -> bool:
        """Submit the order and return whether the outcome is final: accepted, or rejected for key reuse."""
        self.attempted.add(order)
        invoked_ns = time.monotonic_ns()
        response = PeerResponse(0, UNKNOWN, "the run ended before a response arrived")
        path = "/v1/tasks?accept=local" if action == SUBMIT_LOCAL else "/v1/tasks"
        try:
            response = await self._http.request(via, "POST", path, order.task, timeout_s=DEADLINE_S)
        finally:
            self._record(action, via, order, invoked_ns, response)
        return response.outcome == DONE or response.status == KEY_REUSED

    def _record(self, action: str, via: str, order: ShopOrder, invoked_ns: int, response: PeerResponse) -> None:
        data = response.body if response.outcome == DONE and isinstance(response.body, dict) else {}
        task = str(data["id"]) if response.status == ACCEPTED else ""
        if response.outcome == DONE:
            self.receipts.append(OrderReceipt(order, via, task, 0 if task else int(data["number"])))
        request = RecordedRequest(
            process=next(self._processes),
            via=via,
            action=SUBMIT if task else action,  # A 201 means the same with or without `accept=local`.
            key=order.key,
            invoked_ns=invoked_ns,
            ended_ns=time.monotonic_ns(),
            outcome=response.outcome,
            status=response.status,
            task=task,
            error="" if response.outcome == DONE else response.error_text,
        )
        self.requests.append(request)
