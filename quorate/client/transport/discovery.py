"""Where the members of the cluster are now, so that a client outlives every peer that it was told of.

Laws:
- Only who was named, or was told by one of those, says where the others are; it must be in touch with the majority, and
  of the cluster that was heard first. From a peer behind TLS no address without TLS is taken.
- A new address is asked for work only once that very life of that member has answered there: what is out of reach from
  here, or somebody else's machine of the same address, is left alone.
- It costs a call nothing: it is done beside the calls, at most once in `SOON_S`.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable

import aiohttp
import msgspec

from quorate.client.protocol.endpoints import MAX_DISCOVERED, EndpointPool
from quorate.client.protocol.messages import ClientRequest, ClientResponse, Effect
from quorate.client.protocol.settings import parse_endpoint
from quorate.errors import QuorateError

DEBOUNCE_S = 1.0
"""After the first answer, a change of the members, or a failure; what comes together is one look."""
REFRESH_INTERVAL_S = 30.0
"""Who has nothing to ask looks so often."""
PEER_TIMEOUT_S = 3.0

MEMBERS = ClientRequest("GET", "/v1/cluster/peers", Effect.READ)

SendToPeer = Callable[[str, ClientRequest, float], Awaitable[ClientResponse]]
"""(endpoint, call, within_s): the answer of that peer alone. Raises what breaks a connection."""


class _Member(msgspec.Struct, frozen=True):
    id: str
    http: str
    incarnation: int


class _View(msgspec.Struct, frozen=True):
    cluster: str
    peer: str
    incarnation: int
    ready: bool
    peers: list[_Member]


_read = msgspec.json.Decoder(_View).decode


class EndpointDiscovery:
    """Used from one event loop."""

    def __init__(self, route: EndpointPool, ask: SendToPeer) -> None:
        self._pool = route
        self._send = ask
        self._cluster = ""
        self._members_version = ""
        self._refresh_requested = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def on_members_version(self, edition: str) -> None:
        """With every answer: the number that the peer has for the members."""
        if edition != self._members_version or self._task is None:
            self._members_version = edition
            self.request_refresh()

    def request_refresh(self) -> None:
        """Soon; returns at once."""
        if not self._pool.discovery_enabled:
            return
        self._refresh_requested.set()
        if self._task is None:
            self._task = asyncio.get_running_loop().create_task(self._run())

    async def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def _run(self) -> None:
        pause_s = DEBOUNCE_S
        while True:
            await asyncio.sleep(DEBOUNCE_S)
            self._refresh_requested.clear()
            pause_s = REFRESH_INTERVAL_S if await self._refresh() else min(2 * pause_s, REFRESH_INTERVAL_S)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause_s):
                    await self._refresh_requested.wait()

    async def _refresh(self) -> bool:
        """Whether all members are known now."""
        for endpoint in self._pool.order():
            view = await self._fetch_members(endpoint)
            if view is not None and view.ready and self._cluster in ("", view.cluster):
                self._cluster = view.cluster
                members = view.peers[:MAX_DISCOVERED]
                found = await asyncio.gather(*(self._verify_member(member, endpoint) for member in members))
                self._pool.update_members(filter(None, found))
                return all(found)
        return False

    async def _verify_member(self, member: _Member, told_by: str) -> str:
        """Where it answers; "" if that cannot be said."""
        scheme = told_by.partition(":")[0]
        try:
            endpoint = parse_endpoint(member.http, scheme)
        except ValueError:
            return ""
        if endpoint in self._pool.endpoints:
            return endpoint
        if scheme == "https" and not endpoint.startswith("https:"):
            return ""
        view = await self._fetch_members(endpoint)
        there = None if view is None else (view.cluster, view.peer, view.incarnation)
        return endpoint if there == (self._cluster, member.id, member.incarnation) else ""

    async def _fetch_members(self, endpoint: str) -> _View | None:
        try:
            answer = await self._send(endpoint, MEMBERS, PEER_TIMEOUT_S)
            return _read(answer.body) if answer.status == 200 else None
        except (QuorateError, aiohttp.ClientError, TimeoutError, OSError, msgspec.DecodeError, UnicodeDecodeError):
            return None
