"""Wait for the peers to converge after a chaos test's faults have ended, and fetch their tasks.

Every wait has a timeout. Reaching it raises no error here, because the checks that run afterwards report peers that
have not converged.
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
    """A peer did not return its data although all faults were healed."""


async def wait_until_idle(http: PeerHttpClient, prefix: str, filter_: Mapping[str, str]) -> None:
    """Wait until no peer has an unfinished task of this run, or until the timeout."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + IDLE_TIMEOUT_S
    while loop.time() < deadline:
        try:
            if not await _has_live_tasks(http, prefix, filter_):
                return
        except EvidenceUnavailableError:
            pass  # Ignore the error for now. It is reported later if the peer still does not respond.
        await asyncio.sleep(POLL_INTERVAL_S)


async def _has_live_tasks(http: PeerHttpClient, prefix: str, filter_: Mapping[str, str]) -> bool:
    for peer in http.peers:
        for state in LIVE_STATES:
            if await fetch_tasks(http, peer, prefix, {**filter_, "state": state}):
                return True
    return False


async def wait_for_same_index(monitor: ClusterMonitor, peers: int) -> list[StatusSample]:
    """Poll until all peers report the same applied index or the timeout passes, and return the last samples.

    Timers and schedules can still advance the index, so this can take several polls.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + CONVERGENCE_TIMEOUT_S
    while True:
        samples = await monitor.poll_all()
        converged = len(samples) == peers and len({sample.applied_index for sample in samples}) == 1
        if converged or loop.time() > deadline:
            return samples
        await asyncio.sleep(POLL_INTERVAL_S / 4)


async def fetch_tasks(
    http: PeerHttpClient, peer: str, prefix: str, filter_: Mapping[str, str]
) -> dict[str, ObservedTask]:
    """Fetch all tasks whose key starts with `prefix` from one peer. May raise `EvidenceUnavailableError`."""
    found: dict[str, ObservedTask] = {}
    cursor = ""
    while True:
        params = {**filter_, "cursor": cursor} if cursor else filter_
        query = "&".join(f"{name}={value}" for name, value in params.items())
        path = f"/v1/tasks?limit={PAGE_SIZE}&{query}"
        response = await http.request(peer, "GET", path, timeout_s=REQUEST_TIMEOUT_S)
        if response.status != 200:
            raise EvidenceUnavailableError(f"cannot list the tasks of peer {peer}: {response.error_text}")
        page: dict[str, Any] = response.body
        for task in msgspec.convert(page["tasks"], list[ObservedTask]):
            if (task.key or "").startswith(prefix):
                found[task.id] = task
        if page["cursor"] is None:
            return found
        cursor = page["cursor"]
