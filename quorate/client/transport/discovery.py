"""Endpoint discovery, which keeps a client working after all its configured peers have been replaced.

Invariants:
- The client accepts a member list only from a known peer that has quorum and belongs to the cluster it first saw. A TLS
  peer cannot refer the client to a plaintext address.
- A client with a token contacts no new address without TLS, unless the caller opts in.
- A new address is used only after the peer at that address has confirmed that it is the process named in the member
  list.
- A request to a discovered address names the cluster, because another cluster may have taken over the address since.
- The client ignores a member list that it received through a proxy, so it never bypasses the proxy.
- In a sharded cluster, the peers of each shard are discovered separately, and each must confirm its shard.
- Discovery runs in the background, at most once per `DEBOUNCE_S`, and never delays a request.
"""

import contextlib
from collections.abc import Awaitable, Callable
from functools import partial
from urllib.parse import urlsplit

from quorate.api import cluster as cluster_api
from quorate.api.cluster import PeerAddressInfo, PeerListInfo
from quorate.api.shards import SHARD_HEADER, ShardMapInfo
from quorate.client.protocol.failover import MAX_DISCOVERED, EndpointPool
from quorate.client.protocol.messages import ClientRequest, ClientResponse, build_request
from quorate.client.protocol.settings import ConnectionSettings, parse_endpoint
from quorate.client.transport.backend import Backend, BackgroundTask
from quorate.errors import QuorateError

DEBOUNCE_S = 1.0
"""Seconds to wait before refreshing the member list, so that a burst of refresh requests causes only one refresh."""
REFRESH_INTERVAL_S = 30.0
"""Seconds between periodic refreshes of the member list."""
PEER_TIMEOUT_S = 3.0
MAX_PROBES = 32
"""The maximum number of endpoints that one search for a responsive peer contacts."""

MEMBERS = build_request(cluster_api.PEERS)

SendToPeer = Callable[[str, ClientRequest, float], Awaitable[ClientResponse]]
"""Sends a request to one endpoint with a timeout in seconds, without failover."""


class EndpointDiscovery:
    """Keeps the client's list of peer addresses up to date with the cluster's membership. Not thread-safe."""

    is_first_refresh_urgent = False
    """Whether the first refresh starts without the delay of `DEBOUNCE_S`."""

    def __init__(self, backend: Backend, settings: ConnectionSettings, pool: EndpointPool, send: SendToPeer) -> None:
        self._settings = settings
        self._backend = backend
        self.pool = pool
        self._send = send
        self._members_version = ""
        """The latest `Quorate-Members` response header, which changes when the cluster's membership does."""
        self._refresh_requested = backend.signal()
        self._task: BackgroundTask | None = None

    def on_members_version(self, version: str) -> None:
        """Schedule a refresh of the peer addresses if a response shows that the cluster's membership has changed."""
        if version != self._members_version or self._task is None:
            self._members_version = version
            self.request_refresh()

    def request_refresh(self) -> None:
        """Schedule a background refresh of the peer addresses."""
        if not self.pool.discovery_enabled or self._backend.is_closed:
            return
        self._refresh_requested.set()
        if self._task is None:
            self._task = self._backend.spawn(self._run)

    async def close(self) -> None:
        task = self._task
        self._task = None
        if task is not None:
            await self._backend.cancel([task])

    async def is_direct(self, endpoint: str) -> bool | None:
        """Return whether an endpoint is a peer's own address rather than a proxy, or None if that is not known yet."""
        view = await self._fetch_members(endpoint)
        # `view.peer` is the responding peer. If it is not in its own list, it announces no address to compare with.
        if view is None or all(member.id != view.peer for member in view.peers):
            return None
        return not await self._is_proxy(endpoint, view)

    async def _run(self) -> None:
        """Refresh periodically and on request. An incomplete refresh is repeated with exponential backoff."""
        pause_s = DEBOUNCE_S
        if not self.is_first_refresh_urgent:
            await self._backend.sleep(DEBOUNCE_S)
        # `is_abandoned` means that the application has discarded the client without closing it.
        while not self._backend.is_abandoned:
            self._refresh_requested.clear()
            is_complete = await self._refresh()
            pause_s = REFRESH_INTERVAL_S if is_complete else min(2 * pause_s, REFRESH_INTERVAL_S)
            await self._backend.wait(self._refresh_requested, pause_s)
            await self._backend.sleep(DEBOUNCE_S)

    async def _refresh(self) -> bool:
        """Update the pool's addresses from the member list of the first endpoint that gives a usable one.

        Each new address is contacted first, to verify that the expected peer is there. Return True if there was such a
        list and all its addresses were verified. The first usable list also determines the cluster to which the client
        belongs, so later lists of other clusters are ignored.
        """
        for endpoint in self.pool.order:
            view = await self._fetch_members(endpoint)
            # A peer without quorum may have an outdated list, and another cluster may have taken over the address.
            if view is None or not view.ready or self.pool.cluster not in ("", view.cluster):
                continue
            # The addresses in this list would bypass the proxy.
            if await self._is_proxy(endpoint, view):
                continue
            self.pool.cluster = view.cluster
            found = await self._verify_members(view, endpoint)
            self.pool.update_members(filter(None, found))
            return all(found)
        return False

    async def _is_proxy(self, endpoint: str, view: PeerListInfo) -> bool:
        """Return whether the endpoint differs from the address that the responding peer announces for itself."""
        announced = next((member.http for member in view.peers if member.id == view.peer), None)
        if announced is None:  # The peer is not in its own list, so there is nothing to compare.
            return False
        used = urlsplit(endpoint)
        try:
            own = urlsplit(parse_endpoint(announced, used.scheme))
            if own.port != used.port:
                return True
            if own.hostname == used.hostname:
                return False
            # Two names, such as "localhost" and "127.0.0.1", may stand for the same host.
            own_addresses = await self._backend.resolve(own.hostname or "")
            used_addresses = await self._backend.resolve(used.hostname or "")
        except (ValueError, OSError):
            return True  # In case of doubt, the client must not bypass a proxy.
        return own_addresses.isdisjoint(used_addresses)

    async def _verify_members(self, view: PeerListInfo, source: str) -> list[str]:
        """Return the URL of each member, or "" for one that could not be verified. `source` has sent the list.

        The verified URLs also replace `pool.peer_addresses`, by which the transport tells a peer from a load balancer.
        """
        members = view.peers[:MAX_DISCOVERED]
        found = await self._backend.gather([partial(self._verify_member, member, source) for member in members])
        self.pool.peer_addresses = frozenset(filter(None, found))
        return found

    async def _verify_member(self, member: PeerAddressInfo, source: str) -> str:
        """Contact a member at its announced address. Return the URL if the expected peer responds, or else "".

        `source` is the URL of the peer that has sent the member list. An address without a scheme gets that URL's.
        """
        scheme = source.partition(":")[0]
        try:
            endpoint = parse_endpoint(member.http, scheme)
        except ValueError:
            return ""
        if endpoint in self.pool.endpoints:  # It is configured, or an earlier refresh has verified it.
            return endpoint
        if self._settings.learned_address_risk(endpoint):  # For example, the token would be sent without TLS.
            return ""
        view = await self._fetch_members(endpoint)
        if view is None:
            return ""
        expected_identity = (self.pool.cluster, member.id, member.incarnation)
        return endpoint if (view.cluster, view.peer, view.incarnation) == expected_identity else ""

    async def _fetch_members(self, endpoint: str) -> PeerListInfo | None:
        """Return the member list as one peer sees it, or None if that peer gives no usable response."""
        try:
            response = await self._send(endpoint, MEMBERS, PEER_TIMEOUT_S)
            return cluster_api.PEERS.decode(response.body) if self._accepts(endpoint, response) else None
        except (QuorateError, OSError):
            return None

    def _accepts(self, endpoint: str, response: ClientResponse) -> bool:  # noqa: ARG002  # used by the subclass
        return response.status == 200


class ShardDiscovery(EndpointDiscovery):
    """Finds the peers of one shard that the client can reach, among its endpoints and those in the shard map.

    Attributes:
        pool: The endpoints for the shard's requests. The configured endpoints in other shards can forward them.
    """

    is_first_refresh_urgent = True

    def __init__(self, shared: EndpointDiscovery, shard: str, on_change: Callable[[], None]) -> None:
        # Start with only the configured endpoints, in the order of preference that the shared pool has learned.
        pool = EndpointPool(tuple(url for url in shared.pool.order if url in shared._settings.endpoints))
        super().__init__(shared._backend, shared._settings, pool, shared._send)
        self._on_change = on_change
        """Called after each refresh, which may have changed `pool.direct`."""
        self._shard = shard
        self._ids_in_map: dict[str, str] = {}
        """The peer ID at each of the shard's addresses in the map that the client may contact."""
        self._other_shard_urls: set[str] = set()
        """The addresses that belong to other shards according to the map or a response. `_refresh` skips them."""

    def update(self, info: ShardMapInfo, *, is_proxied: bool) -> None:
        """Record which addresses a new shard map lists for this shard and for others, and schedule a refresh.

        A configured endpoint may always be contacted. Any other address is ignored if the map came through a proxy,
        which the client must not bypass, or if contacting it is a risk, such as sending the token without TLS.
        """
        configured = self._settings.endpoints
        scheme = configured[0].partition(":")[0]
        may_learn_addresses = not is_proxied
        self.pool.cluster = info.cluster
        self._ids_in_map = {}
        self._other_shard_urls = set()
        for entry in info.shards:
            for peer in entry.peers:
                with contextlib.suppress(ValueError):  # An invalid address is skipped.
                    url = parse_endpoint(peer.http, scheme)
                    if entry.name != self._shard:
                        self._other_shard_urls.add(url)
                    elif url in configured or (may_learn_addresses and not self._settings.learned_address_risk(url)):
                        self._ids_in_map[url] = peer.id
        # A configured endpoint is trusted, so it is used at once. The map's other addresses must pass `_probe` first.
        self.pool.set_direct([*self.pool.direct, *(url for url in self._ids_in_map if url in configured)])
        self.request_refresh()

    async def _refresh(self) -> bool:
        """Find the peers of the shard that the client can reach, and store their addresses in `pool.direct`.

        This probes up to `MAX_PROBES` addresses from the shard map and the pool, except those of other shards. A peer
        responds with its view of the shard's members. The first peer that is ready and is not behind a proxy supplies
        the member list, whose addresses are verified too. If no peer responds, `pool.direct` becomes empty, so that
        requests go through the peers of other shards.

        Return whether there was such a member list and all its addresses were verified.
        """
        known_urls = dict.fromkeys([*self._ids_in_map, *self.pool.endpoints])  # `_ids_in_map` is keyed by URL.
        urls = [url for url in known_urls if url not in self._other_shard_urls]
        views = await self._backend.gather([partial(self._probe, url) for url in urls[:MAX_PROBES]])
        responding = {url: view for url, view in zip(urls, views, strict=False) if view is not None}
        members: list[str] = []  # A member whose address could not be verified is "".
        for url, view in responding.items():
            if view.ready and not await self._is_proxy(url, view):
                members = await self._verify_members(view, url)
                break
        if responding:
            # Add the verified members. Without a member list, keep the previous addresses instead, because a peer that
            # has not responded may only be restarting.
            others = filter(None, members or self.pool.direct)
            self.pool.set_direct([*responding, *others])
        else:
            self.pool.set_direct([])
        self._on_change()
        return bool(members) and all(members)

    async def _probe(self, url: str) -> PeerListInfo | None:
        """Return the member list of the peer at `url`, or None if it does not respond or is not the expected peer.

        An address that is known only from the shard map must lead to the peer ID that the map gives for it. A confirmed
        address is added to `pool.direct` at once, so that requests can use it while other probes are still waiting.
        """
        view = await self._fetch_members(url)
        if view is None or view.cluster != self.pool.cluster:
            return None
        if url not in self.pool.endpoints and view.peer != self._ids_in_map.get(url):
            return None
        self.pool.set_direct([*self.pool.direct, url])
        return view

    def _accepts(self, endpoint: str, response: ClientResponse) -> bool:
        """Return whether `response` is a member list from a peer of this shard.

        A configured endpoint that answers for another shard is added to `_other_shard_urls`, which the probes skip.
        """
        if response.status != 200:
            return False
        is_same_shard = response.headers.get(SHARD_HEADER) == self._shard
        if not is_same_shard and endpoint in self._settings.endpoints:
            self._other_shard_urls.add(endpoint)
        return is_same_shard
