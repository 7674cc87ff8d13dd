"""Move a client's requests to the leader, which saves the step in which a follower forwards them.

A follower names the leader in its response to a submission, unless the leader is in another region.

Invariants:
- The client only chooses among the endpoints that it already uses for failover. It therefore never bypasses a proxy,
  and a client with one endpoint stays there.
- The search runs in the background, and an endpoint is preferred only after the leader has responded there. An
  unreachable leader therefore delays no request.
- Searches for the same leader become less frequent, because a load balancer may choose another peer every time.
"""

import contextlib
from functools import partial

from quorate.api import cluster as cluster_api
from quorate.client.protocol.failover import MAX_DISCOVERED, EndpointPool
from quorate.client.protocol.messages import build_request
from quorate.client.transport.backend import Backend
from quorate.client.transport.discovery import PEER_TIMEOUT_S, SendToPeer
from quorate.errors import QuorateError

MIN_PAUSE_S = 1.0
MAX_PAUSE_S = 60.0
MIN_SUBMISSIONS = 3
"""A client that submits fewer tasks, such as the CLI, would spend more on the search than it saves."""

PROBE = build_request(cluster_api.READYZ)


class LeaderSearch:
    """Finds the endpoint of one Raft group's leader. Not thread-safe."""

    def __init__(self, backend: Backend, send: SendToPeer) -> None:
        self._backend = backend
        self._send = send
        self._submissions = 0
        """The number of submissions that a follower has answered by naming the leader."""
        self._leader = ""
        """The peer ID that the latest search has looked for."""
        self._started_at = float("-inf")
        self._pause_s = MIN_PAUSE_S
        """The time after `_started_at` at which another search for the same leader may start."""

    def on_referral(self, pool: EndpointPool, follower: str, leader: str) -> None:
        """Look for the peer `leader`, which the peer at the endpoint `follower` has named.

        The search probes the other endpoints in the background. It is skipped for a client's first few submissions, and
        backs off while the same leader keeps being named.
        """
        self._submissions += 1
        now = self._backend.now()
        is_same_leader = leader == self._leader
        next_search_at = self._started_at + (self._pause_s if is_same_leader else MIN_PAUSE_S)
        if self._submissions < MIN_SUBMISSIONS or now < next_search_at:
            return
        self._leader = leader
        self._started_at = now
        self._pause_s = min(2 * self._pause_s, MAX_PAUSE_S) if is_same_leader else MIN_PAUSE_S
        candidates = pool.direct or pool.order  # `direct` lists the shard's own peers, if the client knows any.
        for endpoint in candidates[:MAX_DISCOVERED]:
            if endpoint != follower:
                self._backend.spawn(partial(self._probe, pool, endpoint, leader))

    async def _probe(self, pool: EndpointPool, endpoint: str, leader: str) -> None:
        """Prefer an endpoint if the leader responds there, unless another leader has been named in the meantime."""
        with contextlib.suppress(QuorateError, OSError):
            response = await self._send(endpoint, PROBE, PEER_TIMEOUT_S)
            is_from_leader = response.is_success and response.headers.get("Quorate-Peer") == leader
            if is_from_leader and leader == self._leader:
                pool.prefer(endpoint)
