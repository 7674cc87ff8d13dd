"""Poll every peer's role, term and applied index during a live run.

Polling is read-only. A peer that does not respond is left out of the sample.
"""

import asyncio
from collections.abc import Callable

import msgspec

from quorate.netsim.live.checks.evidence import StatusSample
from quorate.netsim.live.cluster.http_client import PeerHttpClient
from quorate.netsim.scenario.trace import Trace

POLL_INTERVAL_S = 0.5
MAX_SAMPLES = 200_000


class ClusterMonitor:
    """Samples the status of all peers. `now` returns the seconds since the run started."""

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
