"""Tests for endpoint discovery."""

import asyncio
import gc
from typing import Any

import msgspec
import pytest

from quorate.client.aio import AsyncClient
from quorate.client.protocol.failover import MAX_DISCOVERED, EndpointPool
from quorate.client.protocol.messages import ClientRequest, ClientResponse
from quorate.client.protocol.settings import resolve_settings
from quorate.client.sync import Client
from quorate.client.transport import discovery
from quorate.client.transport.asyncio_backend import AsyncioBackend
from quorate.client.transport.discovery import EndpointDiscovery
from quorate.errors import ConnectError
from tests.polling import eventually, eventually_async, wait_until
from tests.quorate.fake_cluster import NO_QUORUM, FakeCluster, fake_cluster

A, B, D = "https://10.0.0.1:1", "https://10.0.0.2:1", "https://10.0.0.4:1"


@pytest.fixture(autouse=True)
def soon(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(discovery, "DEBOUNCE_S", 0.01)
    monkeypatch.setattr(discovery, "REFRESH_INTERVAL_S", 0.02)


def test_client_survives_replacement_of_all_configured_peers(cluster: FakeCluster, client: Client) -> None:
    configured = cluster.endpoints
    for old, new in zip(list(cluster.peers), "xyz", strict=True):
        client.run("builtin.echo", n=1)
        cluster.replace(old, new)
        client.run("builtin.echo", n=2)  # fails over to a remaining peer
        eventually(lambda: set(cluster.endpoints) <= set(client.endpoints), 10.0, "discovery of the new peer")
    assert client.run("builtin.echo", n=3) == {"n": 3}
    assert client.endpoints == (*configured, *cluster.endpoints)


async def knows_all_peers(client: AsyncClient, cluster: FakeCluster) -> bool:
    return set(cluster.endpoints) <= set(client.endpoints)


async def test_idle_async_client_discovers_replacement_peers() -> None:
    with fake_cluster(2) as cluster:
        async with AsyncClient(cluster.endpoints, timeout=5.0) as client:
            await client.run("builtin.noop")
            for old, new in zip(list(cluster.peers), "xy", strict=True):
                await asyncio.to_thread(cluster.replace, old, new)
                await eventually_async(lambda: knows_all_peers(client, cluster), 10.0, "discovery of the new peer")
            assert await client.run("builtin.echo", n=3) == {"n": 3}


async def test_discovery_ends_when_an_async_client_is_discarded(cluster: FakeCluster) -> None:
    client = AsyncClient(cluster.endpoints)
    transport = client._core.transport
    try:
        await client.submit("builtin.noop")
        task = transport.router._discovery._task
        assert isinstance(task, asyncio.Task)
        del client
        await wait_until(lambda: gc.collect() >= 0 and task.done())
    finally:
        await transport.close()


@pytest.mark.parametrize(("endpoints", "is_started"), [(1, False), (2, True)])
def test_single_endpoint_disables_discovery(cluster: FakeCluster, endpoints: int, is_started: bool) -> None:
    with Client(cluster.endpoints[:endpoints]) as client:
        client.cluster()
        assert (client._runner.core.transport.router._discovery._task is not None) is is_started


@pytest.mark.parametrize("is_verified", [False, True])
def test_server_error_closes_connections_only_if_new_ones_may_lead_elsewhere(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, is_verified: bool
) -> None:
    retired: list[str] = []
    with Client(cluster.endpoints if is_verified else cluster.endpoints[:1]) as client:
        transport = client._runner.core.transport
        client.run("builtin.noop")
        if is_verified:
            eventually(lambda: transport.router.pool.peer_addresses, 10.0, "discovery of the members")
        monkeypatch.setattr(transport.backend, "retire_connections", retired.append)
        for peer in cluster.peers:
            peer.script.append(NO_QUORUM)
        client.run("builtin.noop")
    assert retired == ([] if is_verified else cluster.endpoints[:1])


def view(peer: str, peers: dict[str, str], **more: Any) -> dict[str, Any]:
    """Build the response that `peer` gives when a client asks it for the addresses of the cluster's members."""
    members = [{"id": name, "http": http, "incarnation": 1} for name, http in peers.items()]
    return {"cluster": "shop", "peer": peer, "incarnation": 1, "ready": True, "peers": members, **more}


class FakeNetwork:
    """Returns a fixed member list at each known address, and times out elsewhere."""

    def __init__(self, **views: dict[str, Any]) -> None:
        self.views = {{"a": A, "b": B, "d": D}[name]: view for name, view in views.items()}
        self.contacted: list[str] = []

    async def send(self, endpoint: str, _call: ClientRequest, _timeout_s: float) -> ClientResponse:
        self.contacted.append(endpoint)
        if endpoint not in self.views:
            raise TimeoutError
        return ClientResponse(200, {}, msgspec.json.encode(self.views[endpoint]))

    async def has_refreshed(self) -> bool:
        return len(self.contacted) > 4

    async def discover(self) -> tuple[str, ...]:
        """Run discovery from peers a and b, and return the new endpoints."""
        pool = EndpointPool((A, B))
        discovery = EndpointDiscovery(
            AsyncioBackend(resolve_settings()), resolve_settings(pool.endpoints), pool, self.send
        )
        discovery.request_refresh()
        await eventually_async(self.has_refreshed, 10.0, "a discovery round")
        await discovery.close()
        assert not pool.endpoints[2:] or pool.cluster == "shop"
        return pool.endpoints[2:]


ALL = {"a": A, "b": B, "d": D}


async def test_discovered_peer_is_added_to_endpoints_after_its_identity_is_verified() -> None:
    assert await FakeNetwork(a=view("a", {"d": "10.0.0.4:1"}), d=view("d", {})).discover() == (D,)


@pytest.mark.parametrize(
    "response",
    [
        pytest.param(view("d", ALL, cluster="another"), id="of another cluster"),
        pytest.param(view("e", ALL), id="another member"),
        pytest.param(view("d", ALL, incarnation=7), id="another incarnation"),
        pytest.param({"hello": "I am a printer"}, id="no peer at all"),
    ],
)
async def test_address_with_wrong_identity_is_ignored(response: dict[str, Any]) -> None:
    assert await FakeNetwork(a=view("a", ALL), d=response).discover() == ()


async def test_discovery_continues_after_oversized_response() -> None:
    """If an oversized response caused an unhandled error, the client would never discover new peers again."""

    class Endless(FakeNetwork):
        async def send(self, endpoint: str, call: ClientRequest, timeout_s: float) -> ClientResponse:
            if endpoint == A:
                raise ConnectError("more than 512 MiB: is this a peer?")
            return await super().send(endpoint, call, timeout_s)

    assert await Endless(b=view("b", ALL), d=view("d", {})).discover() == (D,)


@pytest.mark.parametrize(
    "response",
    [
        pytest.param(view("a", ALL, ready=False), id="cut off from the majority"),
        pytest.param(view("a", {"d": "http://10.0.0.4:1"}), id="to an address without TLS"),
        pytest.param(view("a", {"d": "file:///etc/passwd"}), id="to no address"),
    ],
)
async def test_address_is_never_contacted_if_insecure_or_listed_by_peer_without_quorum(
    response: dict[str, Any],
) -> None:
    peers = FakeNetwork(a=response, d=view("d", ALL))
    assert await peers.discover() == ()
    assert set(peers.contacted) <= {A, B}


@pytest.mark.parametrize("announced", ["10.0.0.1:8101", "10.0.0.9:1"])
async def test_member_list_received_through_proxy_is_ignored(announced: str) -> None:
    peers = FakeNetwork(a=view("a", {"a": announced, "d": D}), d=view("d", {}))
    assert await peers.discover() == ()
    assert set(peers.contacted) <= {A, B}


def test_host_name_of_a_peer_is_not_mistaken_for_a_proxy(cluster: FakeCluster) -> None:
    names = [endpoint.replace("127.0.0.1", "localhost") for endpoint in cluster.endpoints[:2]]
    with Client(names) as client:
        client.cluster()
        eventually(lambda: cluster.endpoints[2] in client.endpoints, 10.0, "discovery of the third peer")


def test_path_prefix_disables_discovery() -> None:
    assert not EndpointPool(("https://a/quorate", "https://b/quorate")).discovery_enabled


def test_new_members_are_tried_before_former_members() -> None:
    pool = EndpointPool(("a", "b", "c"))
    pool.mark_failed("a")
    pool.update_members(["b", "c", "d"])
    assert tuple(pool.order) == ("b", "c", "d", "a")
    pool.mark_healthy("d")
    pool.update_members(["d", "e", "f"])
    assert tuple(pool.order) == ("d", "e", "f", "b", "c", "a")
    assert pool.endpoints == ("a", "b", "c", "d", "e", "f")


def test_client_forgets_outdated_endpoints_unless_the_user_configured_them() -> None:
    pool = EndpointPool(("a", "b"))
    pool.update_members(["c", "d"])
    pool.mark_healthy("c")
    pool.update_members(["d"])
    assert sorted(pool.order) == ["a", "b", "d"]
    pool.mark_healthy("c")  # a response that was already in flight
    pool.mark_failed("c")
    assert sorted(pool.order) == ["a", "b", "d"]


def test_number_of_discovered_endpoints_is_capped() -> None:
    pool = EndpointPool(("a", "b"))
    pool.update_members(f"m{n}" for n in range(1_000))
    assert len(pool.order) == MAX_DISCOVERED + 2
