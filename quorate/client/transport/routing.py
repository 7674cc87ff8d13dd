"""Send each request directly to the shard that serves it.

Any peer accepts any request, so the shard map only saves the forwarding step. A missing, outdated or conflicting map
never sends a request to the wrong data.

Invariants:
- Each shard has its own endpoint order, so failed requests for one shard do not affect the requests for another.
- The map is fetched in the background, and only after a response has shown that the cluster is sharded.
- The rules of endpoint discovery also apply to the addresses in the map.
- The outbox of a sharded cluster is read at the peer that stored the client's latest entry.
"""

import contextlib
from collections import defaultdict
from functools import partial
from http import HTTPStatus
from typing import NamedTuple

from quorate.api import reconciliation as reconciliation_api
from quorate.api import shards as shards_api
from quorate.api.shards import SHARD_MAP_HEADER, ShardMapInfo
from quorate.api.tasks import PREFERRED_PEER_HEADER
from quorate.client.protocol.failover import EndpointPool
from quorate.client.protocol.messages import ClientRequest, ClientResponse, build_request
from quorate.client.protocol.settings import ConnectionSettings
from quorate.client.transport.backend import Backend, Signal
from quorate.client.transport.discovery import (
    MAX_PROBES,
    PEER_TIMEOUT_S,
    EndpointDiscovery,
    SendToPeer,
    ShardDiscovery,
)
from quorate.client.transport.frozen import FrozenPeerDetector
from quorate.client.transport.leader import LeaderSearch
from quorate.connections import CONNECT_S
from quorate.errors import QuorateError
from quorate.scheduling.model.shards import ShardMap

MAP = build_request(shards_api.MAP)
MAP_INTERVAL_S = 1.0
"""The minimum time between two requests for the map, which matters while peers have different maps."""


class _Search(NamedTuple):
    """A search for a responsive endpoint. `awaited` has the endpoints that can still be the first to respond."""

    awaited: set[str]
    ends_at: float
    finished: Signal


class ShardRouter:
    """Chooses the endpoints for each request, and keeps them and the shard map up to date. Not thread-safe."""

    def __init__(self, backend: Backend, settings: ConnectionSettings, send: SendToPeer) -> None:
        self._backend = backend
        self._settings = settings
        self._send = send
        self.pool = EndpointPool(settings.endpoints)
        """The endpoints for requests whose shard is unknown or does not matter."""
        self._outbox_pool: EndpointPool | None = None
        """In a sharded cluster, the one peer that has stored this client's latest outbox entry."""
        self.is_sharded: bool | None = None
        """None until a peer has responded."""
        self._map: ShardMap | None = None
        self._info = ShardMapInfo("")
        """The response from which `_map` was built, with the map's version and the peers' addresses."""
        self._is_proxied = True
        """Whether the shard map may have come through a proxy, which the client must not bypass."""
        self.reset()

    def reset(self) -> None:
        """Create the helpers that own background tasks. Call it again after those were cancelled, or after a fork."""
        self._discovery = EndpointDiscovery(self._backend, self._settings, self.pool, self._send)
        self._shards: dict[str, ShardDiscovery] = {}
        self._searches: dict[EndpointPool, _Search] = {}
        self._leaders = defaultdict[str, LeaderSearch](partial(LeaderSearch, self._backend, self._send))
        self._next_fetch_at = 0.0
        self.detector = FrozenPeerDetector(self._backend, self._send)

    async def close(self) -> None:
        await self.detector.close()
        for discovery in [self._discovery, *self._shards.values()]:
            await discovery.close()

    @property
    def cluster(self) -> str:
        """The name of the cluster whose peers the client discovers, or "" if it is not known yet."""
        return self._info.cluster or self.pool.cluster

    def shard_of(self, namespace: str = "", identifier: str = "") -> str:
        """Return the shard of a task or session ID, or else of a namespace. Return "" if it is unknown."""
        if self._map is None:
            return ""
        if identifier:
            return self._map.shard_of_id(identifier) or ""
        return self._map.shard_of(namespace)

    def route(self, request: ClientRequest) -> tuple[str, EndpointPool]:
        """Return the shard of a request, or "" if it is unknown, and the endpoints to try.

        In a sharded cluster, a request about the outbox goes to the peer that stored this client's latest entry, if
        there is one. For other requests, the shard is that of the request's namespace or ID, or else `request.shard`,
        or else the configured shard. A request whose shard is unknown uses the default endpoints.
        """
        # Each peer has its own outbox, so another peer would not find an entry that this client has just submitted.
        if self._outbox_pool is not None and request.path.startswith(reconciliation_api.LIST_OUTBOX.path):
            return "", self._outbox_pool
        if self._map is None:
            return "", self.pool
        namespace, identifier = request.find_subject()
        if namespace or identifier:
            shard = self.shard_of(namespace, identifier)
        else:
            shard = request.shard or self._settings.shard
        if shard not in self._map.names:
            return "", self.pool
        if len(self._settings.endpoints) == 1:  # A client with one endpoint uses only that peer.
            return shard, self.pool
        return shard, self._discover(shard).pool

    def on_response(self, request: ClientRequest, shard: str, endpoint: str, response: ClientResponse) -> None:
        """Update the client's view of the cluster from the headers of a response.

        `shard` is the shard to which the request was routed, or "". Depending on the headers, this starts a background
        fetch of the shard map, a refresh of the member list, or a search for the leader's endpoint. It also records
        whether the cluster is sharded, and which peer has stored the client's latest outbox entry.
        """
        map_version = response.headers.get(SHARD_MAP_HEADER, "")
        # Only the peers of a sharded cluster send this header. An error without it proves nothing, because the error
        # may come from a proxy.
        if map_version or response.is_success:
            self.is_sharded = bool(map_version) or self._map is not None  # A client that has a map keeps using it.
            if map_version != self._info.version and self._backend.now() >= self._next_fetch_at:
                self._next_fetch_at = self._backend.now() + MAP_INTERVAL_S
                self._backend.spawn(partial(self._fetch_map, endpoint))

        # A submission with `accept=local` is answered with 202 if the peer has stored it in its outbox.
        is_in_outbox = response.status == HTTPStatus.ACCEPTED and "accept" in request.query
        if self.is_sharded and is_in_outbox:  # Only this peer can answer later reads of the entry.
            self._outbox_pool = EndpointPool((endpoint,))
            return

        discovery = self._shards.get(shard) if self.is_sharded else self._discovery
        if discovery is None or (self.is_sharded and endpoint not in discovery.pool.direct):
            return  # The endpoint is not known to be a peer of the request's shard.
        discovery.on_members_version(response.headers.get("Quorate-Members", ""))
        if leader := response.headers.get(PREFERRED_PEER_HEADER):
            self._leaders[shard].on_referral(discovery.pool, endpoint, leader)

    def on_failure(self, shard: str, endpoint: str) -> None:
        """Refresh the addresses of the peers of `shard`, or of an unsharded cluster, after a request has failed.

        Each shard has an endpoint pool, whose `direct` lists the shard's own peers. If the failed `endpoint` is one of
        them, it also moves to the end of `self.pool`, which serves the requests without a shard.
        """
        if not self.is_sharded:
            self._discovery.request_refresh()
        elif shard in self._shards:
            self._shards[shard].request_refresh()
            if endpoint in self._shards[shard].pool.direct:
                self.pool.mark_failed(endpoint)  # The requests without a shard should avoid this peer too.

    async def skip_silent_peers(self, pool: EndpointPool, silent: str, timeout_s: float) -> bool:
        """After the endpoint `silent` has timed out, find one that responds, and move it to the front of the pool.

        In a sharded cluster, any peer can forward a request, and the peers of one shard are usually at one site. If the
        site of `silent` is unreachable, trying its endpoints in turn would cost a timeout for each. This method instead
        probes up to `MAX_PROBES` other endpoints concurrently, and waits up to `timeout_s` for the first success.

        Return False if the search was skipped, and otherwise True, even if no endpoint has responded.
        """
        others = [endpoint for endpoint in pool.order if endpoint != silent][:MAX_PROBES]
        if self.is_sharded is False:
            return False
        # If `silent` belongs to the request's own shard, that shard's other peers are tried next without a search.
        if silent in pool.direct:
            return False
        # A search saves time only among two or more endpoints. Until a peer has responded, `is_sharded` is None, and
        # the minimum is higher, because `silent` and just two others are most likely an unsharded cluster.
        min_others = 2 if self.is_sharded else 3
        if len(others) < min_others:
            return False
        now = self._backend.now()
        search = self._searches.get(pool)
        if search is None or search.ends_at <= now:  # Concurrent requests share one search.
            search = self._searches[pool] = _Search(set(others), now + CONNECT_S, self._backend.signal())
            for endpoint in others:
                self._backend.spawn(partial(self._probe, pool, endpoint, search))
        await self._backend.wait(search.finished, max(0.0, min(timeout_s, search.ends_at - now)))
        return True

    async def _probe(self, pool: EndpointPool, endpoint: str, search: _Search) -> None:
        """Test an endpoint by requesting the shard map, and move it to the front of `pool` if it succeeds first.

        `skip_silent_peers` probes several endpoints at once, and its search ends when `search.awaited` is empty. The
        first success clears that set, so later ones change nothing. A failure removes only its own endpoint.
        """
        with contextlib.suppress(QuorateError, OSError):
            response = await self._send(endpoint, MAP, CONNECT_S)
            if response.is_success and search.awaited:
                search.awaited.clear()
                pool.mark_healthy(endpoint)
                self.on_response(MAP, shard="", endpoint=endpoint, response=response)
        search.awaited.discard(endpoint)
        if not search.awaited:
            search.finished.set()

    async def _fetch_map(self, endpoint: str) -> None:
        """Fetch the shard map from a peer, route by it from now on, and update the discovery of each shard.

        The discoveries of shards that are no longer in the map are closed, and that of the responding peer's shard
        (`info.shard`) is started. A failure is ignored, because the next response with a different map version causes
        another fetch.
        """
        try:
            response = await self._send(endpoint, MAP, PEER_TIMEOUT_S)
            if not response.is_success:
                return
            info = shards_api.MAP.decode(response.body)
        except (QuorateError, OSError):
            return
        if self._info.cluster not in ("", info.cluster):
            return  # The endpoint now belongs to another cluster.
        # Without discovery, the map is treated as if it came through a proxy, so only configured endpoints are used.
        is_direct = self.pool.discovery_enabled and await self._discovery.is_direct(endpoint)
        if is_direct is None:
            # It is not known yet whether the endpoint is a proxy, so the map must be fetched again. This placeholder
            # differs from the version in every later response, which makes `on_response` start that fetch.
            info.version = "unverified"
        self._map = info.to_map()
        self._info = info
        self._is_proxied = not is_direct
        names = {shard.name for shard in info.shards}
        unused = [self._shards.pop(name) for name in self._shards.keys() - names]
        for discovery in self._shards.values():
            discovery.update(info, is_proxied=self._is_proxied)
        if info.shard and self.pool.discovery_enabled:
            self._discover(info.shard)
        # Each shard discovers its own members from now on, so the discovery for an unsharded cluster ends too.
        for outdated in [self._discovery, *unused]:
            await outdated.close()

    def _discover(self, shard: str) -> ShardDiscovery:
        """Return the discovery of a shard's peers. On first use, create it and give it the current shard map."""
        if shard not in self._shards:
            self._shards[shard] = ShardDiscovery(self._discovery, shard, self._share_members)
            self._shards[shard].update(self._info, is_proxied=self._is_proxied)
        return self._shards[shard]

    def _share_members(self) -> None:
        """Let the requests without a shard use the discovered peers of all shards."""
        self.pool.update_members(url for discovery in self._shards.values() for url in discovery.pool.direct)
