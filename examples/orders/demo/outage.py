"""The gateway's bad moment: for some seconds it answers everybody with 503.

Law: nobody tells the cluster. That its circuit breaker opens, tries half-open and closes again is only watched.
"""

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


async def gateway_outage(gateway: str, peers: ClusterApi, say: Callable[[str], None]) -> Outage:
    """Bring it about and wait until the breaker of the payments has closed again, if it does in time."""
    async with (
        aiohttp.ClientSession() as session,
        session.post(f"{gateway}/outage", params={"seconds": DURATION_S}) as answer,
    ):
        told = await answer.json()
    began_ns, ends_ns = int(told["began_ns"]), int(told["ends_ns"])
    say(f"the gateway answers 503 to everybody, for {DURATION_S} s")
    seen: list[str] = []
    peer = next(iter(peers.base))
    while time.monotonic_ns() < ends_ns + CLOSED_WITHIN_S * 1e9:
        state = await peers.breaker(peer, WATCHED)
        if state and state != (seen[-1] if seen else "closed"):
            seen.append(state)
            say(f"the circuit breaker of {WATCHED} is {state.replace('_', '-')}")
        if time.monotonic_ns() > ends_ns and seen and seen[-1] == "closed":
            break
        await asyncio.sleep(POLL_INTERVAL_S)
    return Outage(began_ns, ends_ns, tuple(seen))
