"""A client stays with its cluster when every machine it was told of has been replaced, and follows nobody else."""

import asyncio
from typing import Any

import msgspec
import pytest

from quorate.client.aio import AsyncClient
from quorate.client.protocol.endpoints import MAX_DISCOVERED, EndpointPool
from quorate.client.protocol.messages import ClientRequest, ClientResponse
from quorate.client.sync import Client
from quorate.client.transport import discovery
from quorate.client.transport.discovery import EndpointDiscovery
from quorate.errors import ConnectError
from tests.polling import eventually, eventually_async
from tests.quorate.fake_cluster import FakeCluster, fake_cluster

A, B, D = "https://10.0.0.1:1", "https://10.0.0.2:1", "https://10.0.0.4:1"


@pytest.fixture(autouse=True)
def soon(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(discovery, "DEBOUNCE_S", 0.01)
    monkeypatch.setattr(discovery, "REFRESH_INTERVAL_S", 0.02)


def test_a_client_outlives_every_peer_it_was_told_of(cluster: FakeCluster, client: Client) -> None:
    named = cluster.endpoints
    for old, new in zip(list(cluster.peers), "xyz", strict=True):
        client.run("builtin.echo", n=1)
        cluster.replace(old, new)
        client.run("builtin.echo", n=2)  # whichever of the others it finds
        eventually(lambda: set(cluster.endpoints) <= set(client.endpoints), 10.0, "it knows the new one")
    assert client.run("builtin.echo", n=3) == {"n": 3}
    assert client.endpoints == (*named, *cluster.endpoints)


async def knows_all_peers(client: AsyncClient, cluster: FakeCluster) -> bool:
    return set(cluster.endpoints) <= set(client.endpoints)


async def test_so_does_one_with_an_event_loop_though_it_asks_nothing_meanwhile() -> None:
    with fake_cluster(2) as cluster:
        async with AsyncClient(cluster.endpoints, timeout=5.0) as client:
            await client.run("builtin.noop")
            for old, new in zip(list(cluster.peers), "xy", strict=True):
                await asyncio.to_thread(cluster.replace, old, new)
                await eventually_async(lambda: knows_all_peers(client, cluster), 10.0, "it knows the new one")
            assert await client.run("builtin.echo", n=3) == {"n": 3}


def test_who_names_one_peer_means_that_one(cluster: FakeCluster) -> None:
    with Client(cluster.endpoints[0]) as client:
        for _ in range(5):
            client.cluster()
    assert {path for peer in cluster.peers for path in peer.paths()} == {"GET /v1/cluster"}


# --- whom it believes, and whom it goes to ----------------------------------------------------------------------------


def view(peer: str, peers: dict[str, str], **more: Any) -> dict[str, Any]:
    """As that peer tells it; everybody is in his first life."""
    members = [{"id": name, "http": http, "incarnation": 1} for name, http in peers.items()]
    return {"cluster": "shop", "peer": peer, "incarnation": 1, "ready": True, "peers": members, **more}


class FakeNetwork:
    """What is answered at each address; anywhere else nobody is."""

    def __init__(self, **views: dict[str, Any]) -> None:
        self.views = {{"a": A, "b": B, "d": D}[name]: view for name, view in views.items()}
        self.contacted: list[str] = []

    async def send(self, endpoint: str, _call: ClientRequest, _within_s: float) -> ClientResponse:
        self.contacted.append(endpoint)
        if endpoint not in self.views:
            raise TimeoutError
        return ClientResponse(200, {}, msgspec.json.encode(self.views[endpoint]))

    async def has_refreshed(self) -> bool:
        return len(self.contacted) > 4

    async def discover(self) -> tuple[str, ...]:
        """By a client that was told of a and b, once it has looked."""
        route = EndpointPool((A, B))
        looking = EndpointDiscovery(route, self.send)
        looking.request_refresh()
        await eventually_async(self.has_refreshed, 10.0, "it has looked")
        await looking.close()
        return route.endpoints[2:]


ALL = {"a": A, "b": B, "d": D}


async def test_a_member_that_answers_where_it_was_told_to_be_is_learned() -> None:
    assert await FakeNetwork(a=view("a", {"d": "10.0.0.4:1"}), d=view("d", {})).discover() == (D,)


@pytest.mark.parametrize(
    "there",
    [
        pytest.param(view("d", ALL, cluster="another"), id="of another cluster"),
        pytest.param(view("e", ALL), id="another member"),
        pytest.param(view("d", ALL, incarnation=7), id="another life: perhaps a cluster of the same name"),
        pytest.param({"hello": "I am a printer"}, id="no peer at all"),
    ],
)
async def test_who_is_not_the_one_that_was_told_gets_no_work(there: dict[str, Any]) -> None:
    assert await FakeNetwork(a=view("a", ALL), d=there).discover() == ()


async def test_an_address_that_answers_without_end_is_passed_over() -> None:
    """The looking would end with it, for as long as the client lives."""

    class Endless(FakeNetwork):
        async def send(self, endpoint: str, call: ClientRequest, within_s: float) -> ClientResponse:
            if endpoint == A:
                raise ConnectError("more than 512 MiB: is this a peer?")
            return await super().send(endpoint, call, within_s)

    assert await Endless(b=view("b", ALL), d=view("d", {})).discover() == (D,)


@pytest.mark.parametrize(
    "told",
    [
        pytest.param(view("a", ALL, ready=False), id="cut off from the majority"),
        pytest.param(view("a", {"d": "http://10.0.0.4:1"}), id="to an address without TLS"),
        pytest.param(view("a", {"d": "file:///etc/passwd"}), id="to no address"),
    ],
)
async def test_who_is_not_to_be_followed_leads_nobody_anywhere(told: dict[str, Any]) -> None:
    """Nothing is sent there at all."""
    peers = FakeNetwork(a=told, d=view("d", ALL))
    assert await peers.discover() == ()
    assert set(peers.contacted) <= {A, B}


# --- in which order peers are asked -----------------------------------------------------------------------------------


def test_new_members_are_asked_before_those_that_are_gone() -> None:
    route = EndpointPool(("a", "b", "c"))
    route.mark_failed("a")
    route.update_members(["b", "c", "d"])
    assert route.order() == ("b", "c", "d", "a")
    route.mark_healthy("d")
    route.update_members(["d", "e", "f"])
    assert route.order() == ("d", "e", "f", "b", "c", "a")
    assert route.endpoints == ("a", "b", "c", "d", "e", "f")


def test_a_learned_member_is_forgotten_when_it_is_none_any_more_and_a_named_one_never() -> None:
    route = EndpointPool(("a", "b"))
    route.update_members(["c", "d"])
    route.mark_healthy("c")
    route.update_members(["d"])
    assert sorted(route.order()) == ["a", "b", "d"]
    route.mark_healthy("c")  # an answer that was on its way
    route.mark_failed("c")
    assert sorted(route.order()) == ["a", "b", "d"]


def test_no_more_members_are_remembered_than_can_be_of_use() -> None:
    route = EndpointPool(("a", "b"))
    route.update_members(f"m{n}" for n in range(1_000))
    assert len(route.order()) == MAX_DISCOVERED + 2
