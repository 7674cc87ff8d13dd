"""A loopback network that delays all traffic between peers. Clients still reach the peers directly."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from quorate.netsim.live.network.links import LoopbackNetwork
from quorate.netsim.live.network.proxy import LinkRule


@contextmanager
def slow_network(peers: tuple[str, ...], one_way_s: float) -> Iterator[LoopbackNetwork]:
    """Run a TCP proxy for each pair of peers in a background thread."""
    network = LoopbackNetwork(peers)
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, name="proxies", daemon=True)
    thread.start()
    try:
        asyncio.run_coroutine_threadsafe(network.open(), loop).result()
        delay = network.apply(peers, peers, LinkRule(delay_s=one_way_s))
        asyncio.run_coroutine_threadsafe(delay, loop).result()
        yield network
    finally:
        asyncio.run_coroutine_threadsafe(network.close(), loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
