"""Simulate a gateway outage and observe the cluster's circuit breaker without intervening."""

import asyncio
import time
from collections.abc import Callable

import aiohttp

from examples.orders.checks.books import Outage
from examples.orders.demo.api import ClusterApi

DURATION_S = 6
CLOSED_WITHIN_S = 15.0
POLL_INTERVAL_S = 0.02
WATCHED = "orders.pay"
STATE_MESSAGES = {
    "open": "The circuit breaker opened. Payment tasks now wait in the queue.",
    "half_open": "The breaker sends one probe request per second.",
    "closed": "A probe succeeded. The breaker closed and payments resume.",
}


async def gateway_outage(gateway: str, peers: ClusterApi, log: Callable[[str], None]) -> Outage:
    """Take the payment gateway down temporarily, and record each state that the circuit breaker goes through.

    Recording ends when the breaker has closed again, or after a timeout.
    """
    async with (
        aiohttp.ClientSession() as session,
        session.post(f"{gateway}/outage", params={"seconds": DURATION_S}) as response,
    ):
        period = await response.json()
    started_ns, ends_ns = int(period["started_ns"]), int(period["ends_ns"])
    log(f"[bold]Fault 1:[/] the payment gateway returns 503 for {DURATION_S} s.")
    seen: list[str] = []
    peer = next(iter(peers.base))
    while time.monotonic_ns() < ends_ns + CLOSED_WITHIN_S * 1e9:
        state = await peers.breaker(peer, WATCHED)
        if state and state != (seen[-1] if seen else "closed"):
            seen.append(state)
            if seen.count(state) == 1:
                log(STATE_MESSAGES[state])
        if time.monotonic_ns() > ends_ns and seen and seen[-1] == "closed":
            break
        await asyncio.sleep(POLL_INTERVAL_S)
    return Outage(started_ns, ends_ns, tuple(seen))
