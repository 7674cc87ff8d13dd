"""Everybody who takes orders: tills, which ask the peer beside them and no other, and the web, which asks any.

Laws
- An order is repeated under its number until somebody has it, or has refused it for good; a till never gives up.
- What was said of each is kept as it was said: 201 is a receipt of the cluster, 202 one of the peer that was asked.
"""

import asyncio
import contextlib
import itertools
import random
import time
from collections import deque

import msgspec

from quorate.netsim.live.checks.evidence import PUT, SUBMIT, RecordedRequest
from quorate.netsim.live.cluster.http_client import DONE, REFUSED, UNKNOWN, PeerHttpClient, PeerResponse
from quorate.netsim.live.orders.order import ShopOrder, conflicting_order, generate_order
from quorate.netsim.live.workload import DEADLINE_S, GIVE_UP_PROBABILITY, MAX_TRIES, RETRY_DELAY_S

TILLS_PER_PEER = 2
"""At each peer."""
WEB_CLIENTS = 4
DUPLICATE_PROBABILITY = 0.6
"""Of the web's orders, those that a till has taken a moment ago under the same number."""
KEY_REUSE_PROBABILITY = 0.1
"""Of these, the ones that are another order by mistake."""
ACCEPTED, ACCEPTED_LOCALLY, KEY_REUSED = 201, 202, 422


class OrderReceipt(msgspec.Struct, frozen=True):
    """Somebody has the order. task: its id in the cluster; "": it is letter `letter` of the outbox of `peer`."""

    order: ShopOrder
    peer: str
    task: str
    letter: int


class OrderWorkload:
    """rate: orders a second, of all together."""

    def __init__(self, asking: PeerHttpClient, seed: int, rate: float) -> None:
        self.requests: list[RecordedRequest] = []
        self.receipts: list[OrderReceipt] = []
        self.attempted: set[ShopOrder] = set()
        """Whatever was asked for at least once."""
        self._http = asking
        self._seed = seed
        self._pause_s = (TILLS_PER_PEER * len(asking.peers) + WEB_CLIENTS) / rate
        self._recent: deque[ShopOrder] = deque(maxlen=50)
        """Taken by tills."""
        self._processes = itertools.count()
        self._stopped = asyncio.Event()

    def stop(self) -> None:
        """What is under way is brought to its end, nothing new is begun."""
        self._stopped.set()

    async def run(self) -> None:
        """Until stopped. Cancelled, what is under way is kept as unknown."""
        async with asyncio.TaskGroup() as group:
            for peer, number in itertools.product(self._http.peers, range(TILLS_PER_PEER)):
                group.create_task(self._till(peer, f"{peer}{number}"))
            for number in range(WEB_CLIENTS):
                group.create_task(self._web(f"web{number}"))

    async def _till(self, peer: str, name: str) -> None:
        chance = random.Random(f"till {self._seed} {name}")
        for count in itertools.count():
            await self._pause(chance.expovariate(1 / self._pause_s))
            if self._stopped.is_set():
                return
            order = generate_order(chance, f"{name}-{count}")
            self._recent.append(order)
            while not await self._submit(PUT, peer, order) and not self._stopped.is_set():
                await self._pause(chance.uniform(*RETRY_DELAY_S))

    async def _web(self, name: str) -> None:
        chance = random.Random(f"web {self._seed} {name}")
        for count in itertools.count():
            await self._pause(chance.expovariate(1 / self._pause_s))
            if self._stopped.is_set():
                return
            order = self._pick_duplicate(chance) or generate_order(chance, f"{name}-{count}")
            for _ in range(MAX_TRIES):
                if await self._submit(SUBMIT, chance.choice(self._http.peers), order):
                    break
                if self.requests[-1].outcome == REFUSED and chance.random() < GIVE_UP_PROBABILITY:
                    break
                await self._pause(chance.uniform(*RETRY_DELAY_S))

    def _pick_duplicate(self, chance: random.Random) -> ShopOrder | None:
        if not self._recent or chance.random() >= DUPLICATE_PROBABILITY:
            return None
        order = self._recent.pop()
        return conflicting_order(order) if order.way == "undone" and chance.random() < KEY_REUSE_PROBABILITY else order

    async def _pause(self, seconds: float) -> None:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._stopped.wait(), seconds)

    async def _submit(self, do: str, via: str, order: ShopOrder) -> bool:
        """Whether this is the end of it: somebody has it, or it contradicts another."""
        self.attempted.add(order)
        invoked_ns = time.monotonic_ns()
        answer = PeerResponse(0, UNKNOWN, "the run ended before an answer came", 0.0)
        path = "/v1/tasks?accept=local" if do == PUT else "/v1/tasks"
        try:
            answer = await self._http.request(via, "POST", path, order.task, timeout_s=DEADLINE_S)
        finally:
            self._record(do, via, order, invoked_ns, answer)
        return answer.outcome == DONE or answer.status == KEY_REUSED

    def _record(self, do: str, via: str, order: ShopOrder, invoked_ns: int, answer: PeerResponse) -> None:
        told = answer.body if answer.outcome == DONE and isinstance(answer.body, dict) else {}
        task = str(told["id"]) if answer.status == ACCEPTED else ""
        if answer.outcome == DONE:
            self.receipts.append(OrderReceipt(order, via, task, 0 if task else int(told["number"])))
        request = RecordedRequest(
            process=next(self._processes),
            via=via,
            do=SUBMIT if task else do,  # a 201 says the same, whoever asked for it
            key=order.key,
            invoked_ns=invoked_ns,
            ended_ns=time.monotonic_ns(),
            outcome=answer.outcome,
            status=answer.status,
            task=task,
            words="" if answer.outcome == DONE else answer.error_text,
        )
        self.requests.append(request)
