"""After the faults: the cluster is given time to come to rest, and asked for everything.

Law: bounded; what is not at rest in time is evidence too.
"""

import asyncio
from collections.abc import Mapping
from typing import Any

import msgspec

from quorate.netsim.live.checks.evidence import ObservedTask, StatusSample
from quorate.netsim.live.cluster.http_client import PeerHttpClient
from quorate.netsim.live.cluster.monitor import ClusterMonitor

IDLE_TIMEOUT_S = 90.0
CONVERGENCE_TIMEOUT_S = 20.0
POLL_INTERVAL_S = 0.2
LIVE_STATES = ("held", "scheduled", "blocked", "ready", "running")
PAGE_SIZE = 1_000
REQUEST_TIMEOUT_S = 20.0


class EvidenceUnavailableError(Exception):
    """A peer does not tell what it has although all is healed."""


async def wait_until_idle(asking: PeerHttpClient, prefix: str, filter_: Mapping[str, str]) -> None:
    """Until no peer has a live task of the run, or the time is up."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + IDLE_TIMEOUT_S
    while loop.time() < deadline:
        try:
            if not await _has_live_tasks(asking, prefix, filter_):
                return
        except EvidenceUnavailableError:
            pass  # who does not tell at the end either is an incident
        await asyncio.sleep(POLL_INTERVAL_S)


async def _has_live_tasks(asking: PeerHttpClient, prefix: str, filter_: Mapping[str, str]) -> bool:
    for peer in asking.peers:
        for state in LIVE_STATES:
            if await fetch_tasks(asking, peer, prefix, {**filter_, "state": state}):
                return True
    return False


async def wait_for_same_index(watch: ClusterMonitor, peers: int) -> list[StatusSample]:
    """A look at all peers in which they stand at one index; the last look if there is none in time.

    The index goes on rising (sessions are renewed), so that several looks may be needed.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + CONVERGENCE_TIMEOUT_S
    while True:
        views = await watch.poll_all()
        stands_still = len(views) == peers and len({view.applied_index for view in views}) == 1
        if stands_still or loop.time() > deadline:
            return views
        await asyncio.sleep(POLL_INTERVAL_S / 4)


async def fetch_tasks(
    asking: PeerHttpClient, peer: str, prefix: str, filter_: Mapping[str, str]
) -> dict[str, ObservedTask]:
    """Every task whose key begins with `prefix`, live and ended, as this peer tells it. Raises CannotTell."""
    found: dict[str, ObservedTask] = {}
    cursor = ""
    while True:
        asked = {**filter_, "cursor": cursor} if cursor else filter_
        query = "&".join(f"{name}={value}" for name, value in asked.items())
        path = f"/v1/tasks?limit={PAGE_SIZE}&{query}"
        answer = await asking.request(peer, "GET", path, timeout_s=REQUEST_TIMEOUT_S)
        if answer.status != 200:
            raise EvidenceUnavailableError(f"{peer} was asked for its tasks and answered {answer.error_text}")
        page: dict[str, Any] = answer.body
        for task in msgspec.convert(page["tasks"], list[ObservedTask]):
            if (task.key or "").startswith(prefix):
                found[task.id] = task
        if page["cursor"] is None:
            return found
        cursor = page["cursor"]
