"""Looks at every peer while the run goes on: who leads, in which term, where each stands.

Law: looking changes nothing; a peer that does not answer has simply not been seen.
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
    """now: seconds since the run began."""

    def __init__(self, asking: PeerHttpClient, trace: Trace, now: Callable[[], float]) -> None:
        self.samples: list[StatusSample] = []
        self._http = asking
        self._trace = trace
        self._now = now
        self._last: dict[str, StatusSample] = {}

    async def run(self) -> None:
        """Until cancelled."""
        while True:
            await asyncio.gather(self.poll_all(), asyncio.sleep(POLL_INTERVAL_S))

    async def poll_all(self) -> list[StatusSample]:
        """One look at each peer; those that answered."""
        seen = await asyncio.gather(*(self._poll(peer) for peer in self._http.peers))
        return [view for view in seen if view is not None]

    def leader(self) -> str | None:
        """As the peer that was last seen in the highest term says."""
        views = [view for view in self._last.values() if view.leader]
        return max(views, key=lambda view: (view.term, view.at)).leader if views else None

    async def _poll(self, peer: str) -> StatusSample | None:
        answer = await self._http.request(peer, "GET", "/v1/cluster", timeout_s=1.0)
        if answer.status != 200 or not isinstance(answer.body, dict):
            return None
        try:
            view = msgspec.convert({**answer.body, "peer": peer, "at": self._now()}, StatusSample)
        except msgspec.ValidationError:
            return None
        before = self._last.get(peer)
        self._last[peer] = view
        if before is None or (before.role, before.term) != (view.role, view.term):
            self._trace.record(view.at, "role", peer, role=view.role, term=view.term)
        if before is not None and before.applied_index != view.applied_index:
            self._trace.record(view.at, "commit", peer, index=view.applied_index)
        if len(self.samples) < MAX_SAMPLES:
            self.samples.append(view)
        return view
