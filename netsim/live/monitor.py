"""Poll the status of the peers during a live run, wait for them to converge afterwards, and fetch their tasks."""

import asyncio
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from quorate.netsim.live.evidence import ObservedTask, StatusSample
from quorate.netsim.live.http_client import PeerHttpClient
from quorate.netsim.scenario.trace import Trace

POLL_INTERVAL_S = 0.5
MAX_SAMPLES = 200_000


class ClusterMonitor:
    """Samples the status of all peers. `now` returns the seconds since the run started.

    Polling is read-only. A peer that does not respond is left out of the sample.
    """

    def __init__(self, http: PeerHttpClient, trace: Trace, now: Callable[[], float]) -> None:
        self.samples: list[StatusSample] = []
        self._http = http
        self._trace = trace
        self._now = now
        self._last: dict[str, StatusSample] = {}

    async def run(self) -> None:
        """Poll until cancelled."""
        while True:
            await asyncio.gather(self.poll_all(), asyncio.sleep(POLL_INTERVAL_S))

    async def poll_all(self) -> list[StatusSample]:
        """Poll each peer once and return the samples of those that responded."""
        seen = await asyncio.gather(*(self._poll(peer) for peer in self._http.peers))
        return [sample for sample in seen if sample is not None]

    def leader(self) -> str | None:
        """Return the current leader, as reported by the peer whose most recent status has the highest term."""
        samples = [sample for sample in self._last.values() if sample.leader]
        return max(samples, key=lambda sample: (sample.term, sample.at)).leader if samples else None

    async def _poll(self, peer: str) -> StatusSample | None:
        response = await self._http.request(peer, "GET", "/v1/cluster?local", timeout_s=1.0)
        if response.status != 200 or not isinstance(response.body, dict):
            return None
        try:
            sample = msgspec.convert({**response.body, "peer": peer, "at": self._now()}, StatusSample)
        except msgspec.ValidationError:
            return None
        before = self._last.get(peer)
        self._last[peer] = sample
        if before is None or (before.role, before.term) != (sample.role, sample.term):
            self._trace.record(sample.at, "role", peer, role=sample.role, term=sample.term)
        if before is not None and before.applied_index != sample.applied_index:
            self._trace.record(sample.at, "commit", peer, index=sample.applied_index)
        if len(self.samples) < MAX_SAMPLES:
            self.samples.append(sample)
        return sample


IDLE_TIMEOUT_S = 90.0
CONVERGENCE_TIMEOUT_S = 20.0
CONVERGENCE_POLL_S = 0.2
LIVE_STATES = ("held", "scheduled", "blocked", "ready", "running")
PAGE_SIZE = 1_000
REQUEST_TIMEOUT_S = 20.0


class EvidenceUnavailableError(Exception):
    """A peer did not return its data although all faults were healed.

    Every wait has a timeout. Reaching it raises no error here, because the checks that run afterwards report peers that
    have not converged.
    """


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
        await asyncio.sleep(CONVERGENCE_POLL_S)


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
        await asyncio.sleep(CONVERGENCE_POLL_S / 4)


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
