"""Fixtures that start an HTTP server on loopback, backed by an in-memory peer."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

import aiohttp
import pytest
from prometheus_client import CollectorRegistry

from quorate import AsyncClient
from quorate.consensus.peer import Peer
from quorate.node.admin.join_bundle import JoinBundleIssuer
from quorate.node.config import Address, ClusterConfig, PeerConfig
from quorate.node.http import HttpServer, HttpSettings, create_server
from tests.node.http.fake_peer import FakePeer
from tests.openapi_contract import openapi_contract  # noqa: F401 - automatic fixture


@dataclass
class Site:
    """A running server, its fake peer and a client session connected to it."""

    peer: FakePeer
    server: HttpServer
    port: int
    http: aiohttp.ClientSession
    registry: CollectorRegistry

    async def request(self, method: str, path: str, body: object = None, **headers: str) -> tuple[int, Any]:
        """Return the status and the JSON body of the response. Underscores in header names stand for hyphens."""
        header_map = {name.replace("_", "-"): value for name, value in headers.items()}
        async with self.http.request(method, path, json=body, headers=header_map) as response:
            return response.status, await response.json(content_type=None)

    async def get(self, path: str, **headers: str) -> tuple[int, Any]:
        return await self.request("GET", path, **headers)

    async def post(self, path: str, body: object, **headers: str) -> tuple[int, Any]:
        return await self.request("POST", path, body, **headers)

    async def put(self, path: str, body: object, **headers: str) -> tuple[int, Any]:
        return await self.request("PUT", path, body, **headers)


LOCAL_PEER = PeerConfig("a", Path("data"), Address("127.0.0.1", 7101), Address("127.0.0.1", 8101))
JOIN_BUNDLE = JoinBundleIssuer(ClusterConfig(cluster="shop", peers=(LOCAL_PEER,)), "a")

OpenSite = Callable[..., Awaitable[Site]]


@pytest.fixture
async def open_site() -> AsyncIterator[OpenSite]:
    """Yield a factory for servers with custom settings, and stop them all after the test."""
    sites: list[Site] = []

    async def start_site(settings: HttpSettings | None = None, peer: FakePeer | None = None) -> Site:
        peer = peer or FakePeer()
        registry = CollectorRegistry()
        server = create_server(
            cast(Peer, peer),
            settings or HttpSettings(request_timeout_s=2.0, join_issuer=JOIN_BUNDLE),
            peer.list_history,
            wake=peer.wake,
            registry=registry,
            identify_certificate=lambda _certificate: None,
            extra_checks=dict,
        )
        port = await server.listen("127.0.0.1", 0, None)
        server.start()
        connector = aiohttp.TCPConnector(limit=200)
        http = aiohttp.ClientSession(f"http://127.0.0.1:{port}", connector=connector)
        sites.append(Site(peer, server, port, http, registry))
        return sites[-1]

    yield start_site
    for site in sites:
        await site.http.close()
        await site.server.stop(1.0)


@pytest.fixture
async def site(open_site: OpenSite) -> Site:
    return await open_site()


@pytest.fixture
async def client(site: Site) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(f"127.0.0.1:{site.port}", timeout=5) as connected:
        yield connected


@pytest.fixture
async def early_timers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Fire timers before `loop.time()` has reached their deadline, as uvloop can, but by a larger margin."""
    loop = asyncio.get_running_loop()
    call_later = loop.call_later
    monkeypatch.setattr(loop, "call_later", lambda delay, *args, **kwargs: call_later(delay - 0.1, *args, **kwargs))
