"""The authorization matrix, with every request entering through a peer of another shard.

The caller uses a bearer token without TLS, or a client certificate over TLS. The entry peer either has the same
permissions as the owner, or allows everything, which leaves every decision to the owner.
"""

from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, cast

import aiohttp
import pytest
from msgspec.structs import replace
from prometheus_client import CollectorRegistry

from quorate.api.endpoint import Endpoint
from quorate.api.shards import FORWARDED_HEADER, SHARD_HEADER, ShardPeerInfo
from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import OpenClientSession, OpenSession, ShardIdentity
from quorate.netsim.live.network.ports import free_ports
from quorate.node.config import ClusterConfig
from quorate.node.http import HttpServer, HttpSettings, create_server
from quorate.node.http.dispatch import PEER_OPERATIONS
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import Route
from quorate.node.http.settings import ShardSettings
from quorate.node.security.authorization import Permissions
from quorate.node.security.tls import ReloadableTls, identify_certificate
from quorate.node.security.tokens import hash_token
from quorate.scheduling.model.shards import ShardMap
from tests.live.test_tls import context
from tests.node.http.access_cases import CALLER, OTHER, OWN, Call
from tests.node.http.conftest import JOIN_BUNDLE, Site
from tests.node.http.fake_peer import SESSION_MS, FakePeer
from tests.node.http.test_access_matrix import ENDPOINTS, PUBLIC, SCOPED, Probe, check_endpoint, skip_object_check
from tests.node.security.certificates import with_certificates

OWNER, ENTRY = "office", "north"
PEER_IDS = {OWNER: "a", ENTRY: "n"}
FORWARDED = sorted(ENDPOINTS.keys() - PUBLIC - PEER_OPERATIONS)
"""The other operations concern the contacted peer, and are never forwarded."""


@dataclass(frozen=True)
class Setup:
    uses_certificate: bool
    entry_allows_all: bool


class ForwardingProbe(Probe):
    """Sends its requests to the entry peer, and checks who served them. The objects are created directly."""

    setup: Setup
    clients: Mapping[bool, aiohttp.ClientSession]
    """The clients of the entry peer, by whether they have the caller's credential."""
    served: list[str]
    """The principal of each forwarded request that the owner has dispatched."""

    @asynccontextmanager
    async def send(self, endpoint: Endpoint[Any], call: Call, token: str) -> AsyncIterator[aiohttp.ClientResponse]:
        path = endpoint.format_path(call.parameter)
        self.served.clear()
        async with self.clients[bool(token)].request(endpoint.method, path, params=call.query, json=call.body) as reply:
            if token and (self.setup.entry_allows_all or reply.status != 403):
                assert (reply.headers[SHARD_HEADER], reply.headers[FORWARDED_HEADER]) == (OWNER, PEER_IDS[ENTRY])
                assert self.served == [self.principal] or (reply.status, self.served) == (403, [])
            yield reply


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, ClusterConfig]:
    directory = tmp_path_factory.mktemp("certs")
    return directory, with_certificates(directory, "test", tuple(PEER_IDS.values()))


def create_peer(shard: str) -> FakePeer:
    peer = FakePeer()
    info = peer.machine.sessions[peer.id].info
    peer._apply(OpenSession(peer.id, 1, SESSION_MS, info, shard=ShardIdentity(shard, OWNER, "first")))
    peer.id = PEER_IDS[shard]
    return peer


@pytest.fixture(
    params=[
        pytest.param(Setup(uses_certificate=False, entry_allows_all=True), id="token-open_entry"),
        pytest.param(Setup(False, entry_allows_all=False), id="token", marks=pytest.mark.slow),
        pytest.param(Setup(True, entry_allows_all=True), id="certificate-open_entry", marks=pytest.mark.slow),
    ]
)
async def probe(
    request: pytest.FixtureRequest, certificates: tuple[Path, ClusterConfig], monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[ForwardingProbe]:
    setup, (directory, config) = request.param, certificates
    principal = "client/admin" if setup.uses_certificate else CALLER
    principals = {principal: Permissions(), OTHER: Permissions()}
    tokens = {hash_token(CALLER): principal, hash_token(OTHER): OTHER}
    base = HttpSettings(requires_auth=True, tokens=tokens, join_issuer=JOIN_BUNDLE)
    scheme = "https" if setup.uses_certificate else "http"
    peers: dict[str, tuple[ShardPeerInfo, ...]]
    servers: dict[str, HttpServer] = {}
    fakes = {shard: create_peer(shard) for shard in PEER_IDS}

    async with AsyncExitStack() as stack:
        ports = dict(zip(PEER_IDS, free_ports(2), strict=True))
        peers = {shard: (ShardPeerInfo(PEER_IDS[shard], f"{scheme}://127.0.0.1:{ports[shard]}"),) for shard in ports}
        peers[OWNER] += (ShardPeerInfo("b", peers[OWNER][0].http),)  # The cases of peer operations name this member.
        for shard, fake in fakes.items():
            tls = ReloadableTls(config, fake.id) if setup.uses_certificate else None
            shards = ShardSettings(
                local=shard, map=ShardMap(OWNER, tuple(peers)), peers=peers, tls=tls.http_client if tls else None
            )
            is_open = shard == ENTRY and setup.entry_allows_all
            servers[shard] = create_server(
                cast(Peer, fake),
                replace(base, principals={} if is_open else principals, shards=shards),
                fake.list_history,
                wake=fake.wake,
                registry=CollectorRegistry(),
                identify_certificate=partial(identify_certificate, cluster=config.cluster),
                extra_checks=dict,
            )
            if tls is not None:
                tls.allow_join_requests(True)  # Lets the requests with a token or without credentials connect.
            await servers[shard].listen("127.0.0.1", ports[shard], tls.http_server if tls else None)
            servers[shard].start()
            stack.push_async_callback(servers[shard].stop, 1.0)

        async def connect(shard: str, holder: str | None = None, **headers: str) -> aiohttp.ClientSession:
            connector = aiohttp.TCPConnector(ssl=context(directory, holder, directory / "ca.pem"))
            headers |= {SHARD_HEADER: OWNER, "Prefer": "wait=0"}
            session = aiohttp.ClientSession(peers[shard][0].http, connector=connector, headers=headers)
            return await stack.enter_async_context(session)

        site = Site(fakes[OWNER], servers[OWNER], ports[OWNER], await connect(OWNER), CollectorRegistry())
        probe = ForwardingProbe(site, principals, principal)
        caller = connect(ENTRY, "admin") if setup.uses_certificate else connect(ENTRY, Authorization=f"Bearer {CALLER}")
        probe.setup, probe.served, probe.clients = setup, [], {True: await caller, False: await connect(ENTRY)}
        route = servers[OWNER]._route

        def record_principal(found: Route, received: HttpRequest) -> Any:
            if received.is_forwarded and found.endpoint.name not in PEER_OPERATIONS:
                probe.served.append(received.principal)
            return route(found, received)

        monkeypatch.setattr(servers[OWNER], "_route", record_principal)
        yield probe


@pytest.mark.slow
@pytest.mark.parametrize("name", FORWARDED)
async def test_forwarded_request_needs_the_same_permission(probe: ForwardingProbe, name: str) -> None:
    await check_endpoint(probe, name)


async def test_owner_records_the_caller_and_not_the_entry_peer(probe: ForwardingProbe) -> None:
    for name, call in [
        ("submit", Call(body={"handler": "shop.charge", "namespace": OWN})),
        ("session_open", Call(query={"namespace": OWN}, body={"ttl": 60})),
    ]:
        await probe.expect_access(name, call, Permissions(SCOPED))
    peer = probe.site.peer
    assert [task.principal for task in peer.machine.tasks.values()] == [probe.principal]
    assert [command.principal for command in peer.called if isinstance(command, OpenClientSession)] == [probe.principal]


async def test_matrix_detects_an_owner_that_skips_its_check(
    probe: ForwardingProbe, monkeypatch: pytest.MonkeyPatch
) -> None:
    skip_object_check(monkeypatch)
    with pytest.raises(AssertionError, match="200"):
        await check_endpoint(probe, "conflict")


async def test_connection_that_is_already_closing_can_be_closed_at_shutdown(probe: ForwardingProbe) -> None:
    async with probe.site.http.get("/livez") as response:
        await response.read()
    server = probe.site.server._server
    assert server is not None
    assert server.connections
    for connection in server.connections:
        assert connection.transport is not None
        connection.transport.close()  # As aiohttp does after the last response of a connection.
        connection.force_close()
        assert connection.transport is None
