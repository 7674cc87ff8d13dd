"""Tests for the client's routing between shards, against scripted peers on a virtual clock."""

import asyncio
import io
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from typing import Any, NamedTuple

import msgspec
import pytest

from quorate.api import kv as kv_api
from quorate.api import namespaces as namespaces_api
from quorate.api import reconciliation as reconciliation_api
from quorate.api import sessions as sessions_api
from quorate.api import tasks as tasks_api
from quorate.client.core import ClientCore
from quorate.client.protocol.messages import ClientRequest, ResponseStream, build_request
from quorate.client.protocol.settings import resolve_settings
from quorate.client.transport.asyncio_backend import AsyncioBackend
from quorate.connections import CONNECT_S, UnreachableError
from quorate.errors import NoQuorumError
from quorate.scheduling.model.shards import derive_tag

PEERS = {"office": "abc", "north": "def", "south": "ghi"}
SHARD_OF = {peer: shard for shard, peers in PEERS.items() for peer in peers}
ALL = "".join(SHARD_OF)
DISCOVERY_PATHS = ("/v1/shards", "/v1/cluster/peers")


def url(peer: str) -> str:
    return f"http://10.0.0.1:{ord(peer)}"


def make_id(shard: str) -> str:
    return "0" * 26 if shard == "office" else f"4{'0' * 9}{derive_tag(shard)}{'0' * 12}"


def get_key(namespace: str) -> ClientRequest:
    return build_request(kv_api.GET, "key", query={"namespace": namespace})


class Response(NamedTuple):
    status: int
    headers: Mapping[str, str]
    body: io.BytesIO

    async def read(self) -> bytes:
        return self.body.read()

    def close(self) -> None:
        pass


class Network(AsyncioBackend):
    """Three shards of three peers. A pause or timeout in a request advances the clock instead of taking time."""

    has_channels = False

    def __init__(self) -> None:
        super().__init__(resolve_settings())
        self.time_s = 100.0
        self.is_sharded = True
        self.owners = {"north": "north", "south": "south"}
        self.stale_owners: dict[str, dict[str, str]] = {}
        """The maps of the peers that have another one."""
        self.silent: set[str] = set()
        self.aliases: dict[str, str] = {}
        """The peers that respond at the addresses of others, or behind a proxy."""
        self.script: defaultdict[str, list[tuple[int, Any]]] = defaultdict(list)
        self.requests: list[tuple[str, ClientRequest]] = []
        self.probes: list[str] = []

    def now(self) -> float:
        return self.time_s

    async def sleep(self, seconds: float) -> None:
        if asyncio.current_task() in self._tasks:
            await asyncio.Event().wait()  # Periodic background work does not run.
        self.time_s += seconds

    async def open(self, endpoint: str, request: ClientRequest) -> ResponseStream:
        address, is_probe = chr(int(endpoint.rpartition(":")[2])), request.path in DISCOVERY_PATHS
        if is_probe:
            self.probes.append(address)
        else:
            self.requests.append((address, request))
        await asyncio.sleep(0)
        if address in self.silent:
            self.time_s += 0.0 if is_probe else CONNECT_S
            raise UnreachableError("timed out")
        peer = self.aliases.get(address, address)
        owners = self.stale_owners.get(peer, self.owners)
        namespace = request.query.get("namespace")
        shard = request.headers.get("Quorate-Shard", SHARD_OF[peer])
        shard = self.owners.get(namespace, "office") if namespace else shard
        headers = {"Quorate-Shard": shard, "Quorate-Shard-Map": str(owners)} if self.is_sharded else {}
        status, body = self.script[peer].pop(0) if self.script[peer] and not is_probe else (200, None)
        body = self._respond(request, peer, shard, owners) if body is None else body
        return Response(status, headers, io.BytesIO(body if isinstance(body, bytes) else msgspec.json.encode(body)))

    def _respond(self, request: ClientRequest, peer: str, shard: str, owners: Mapping[str, str]) -> object:
        def describe(peers: str) -> list[dict[str, object]]:
            return [{"id": name, "http": url(name), "incarnation": 1} for name in peers]

        if request.path == "/v1/cluster/peers":
            return {"cluster": "c", "peer": peer, "incarnation": 1, "ready": True, "peers": describe(PEERS[shard])}
        if request.path == "/v1/shards":
            shards = [
                {"name": name, "peers": describe(peers), "namespaces": [n for n in owners if owners[n] == name]}
                for name, peers in PEERS.items()
            ]
            return {"cluster": "c", "shard": shard, "default": "office", "version": str(owners), "shards": shards}
        identifier = make_id(shard if self.is_sharded and "namespace" in request.query else "office")
        return sessions_api.SessionDetailInfo(identifier, 10.0, "", 10.0, 0, [], [])

    async def settle(self) -> None:
        """Let the background tasks finish, and forget the requests so far."""
        for _ in range(100):
            await asyncio.sleep(0)
        self.requests.clear()
        self.time_s += 2.0

    def contacted(self) -> str:
        return "".join(peer for peer, _ in self.requests)


Connect = Callable[..., Awaitable[ClientCore]]


@pytest.fixture
async def network() -> AsyncIterator[Network]:
    network = Network()
    yield network
    await network.close()


@pytest.fixture
def connect(network: Network) -> Connect:
    async def connect(peers: Iterable[str] = ALL, warm_up: str = "default north", **options: Any) -> ClientCore:
        core = ClientCore(network, resolve_settings(map(url, peers), environment={}, **options), 30.0, 10.0)
        for namespace in warm_up.split():
            await core.transport.send(get_key(namespace))
            await network.settle()
        return core

    return connect


def problem(kind: str, status: int = 503) -> tuple[int, Any]:
    return status, {"type": f"urn:quorate:problem:{kind}", "detail": kind}


@pytest.mark.parametrize(
    ("sent", "peer"),
    [
        (get_key("south"), "g"),
        (get_key("unlisted"), "a"),
        (build_request(tasks_api.SUBMIT, namespace="north"), "d"),
        (build_request(tasks_api.CANCEL, make_id("south")), "g"),
        (build_request(tasks_api.WAIT, identifier=make_id("north")), "d"),
        (build_request(tasks_api.LIST, query={"parent": make_id("north")}), "d"),
        (build_request(sessions_api.RENEW, make_id("south")), "g"),
        (build_request(namespaces_api.GET, "south"), "g"),
        (build_request(tasks_api.GET, make_id("unknown")), "a"),
    ],
    ids=repr,
)
async def test_request_goes_to_its_shard(network: Network, connect: Connect, sent: ClientRequest, peer: str) -> None:
    await (await connect()).transport.send(sent)
    assert network.contacted() == peer


async def test_selected_shard_gets_only_requests_without_a_subject(network: Network, connect: Connect) -> None:
    transport = (await connect(shard="south")).transport
    await transport.send(build_request(namespaces_api.LIST_CONFIGS))
    await transport.send(get_key("north"))
    assert network.contacted() == "gd"
    assert network.requests[0][1].headers["Quorate-Shard"] == "south"


async def test_unsharded_cluster_costs_no_request_and_one_session(network: Network, connect: Connect) -> None:
    network.is_sharded = False
    core = await connect("abc", warm_up="")
    assert await core.sessions.get(10.0, namespace="north") is await core.sessions.get(10.0, namespace="south")
    assert network.contacted() == "a"
    await network.settle()
    assert not network.probes


@pytest.mark.parametrize(
    ("peers", "options", "is_direct"),
    [
        pytest.param("ab", {}, True, id="no token"),
        pytest.param("ab", {"token": "t", "insecure_discovery": True}, True, id="opted in"),
        pytest.param("ab", {"token": "t"}, False, id="token without TLS"),
        pytest.param("a", {}, False, id="single endpoint"),
        pytest.param("xy", {}, False, id="proxies"),
    ],
)
async def test_addresses_in_the_map_follow_the_rules_of_discovery(
    network: Network, connect: Connect, peers: str, options: dict[str, Any], is_direct: bool
) -> None:
    network.aliases = {"x": "a", "y": "b"}
    await (await connect(peers, **options)).transport.send(get_key("north"))
    assert network.contacted() == ("d" if is_direct else peers[0])
    assert (set(network.probes) <= set(peers)) is not is_direct


async def test_address_with_the_wrong_peer_or_shard_is_not_used(network: Network, connect: Connect) -> None:
    network.aliases = {"d": "g", "e": "f"}
    core = await connect("ab")
    assert {url("d"), url("e"), url("f")} & set(core.transport.router.pool.endpoints) == {url("f")}
    await core.transport.send(get_key("north"))
    assert network.contacted() == "f"


async def test_endpoint_that_is_not_in_the_map_is_assigned_to_its_shard(network: Network, connect: Connect) -> None:
    network.aliases = {"x": "a", "y": "d"}
    await (await connect("xy")).transport.send(get_key("north"))
    assert network.contacted() == "y"


@pytest.mark.parametrize("peers", ["ab", ALL])
async def test_request_is_forwarded_if_the_client_cannot_reach_the_shard(
    network: Network, connect: Connect, peers: str
) -> None:
    network.silent = set("def")
    await (await connect(peers)).transport.send(get_key("north"))
    assert network.contacted() == "a"


async def test_silent_shards_cost_a_new_client_one_timeout(network: Network, connect: Connect) -> None:
    network.silent = set("abcdef")
    await (await connect(warm_up="")).transport.send(get_key("south"))
    assert network.contacted() == "ag"


async def test_failures_of_one_shard_do_not_reorder_the_peers_of_another(network: Network, connect: Connect) -> None:
    transport = (await connect()).transport
    network.silent = set("abc")
    for peer in "defghi":
        network.script[peer] = [problem("shard_unreachable")] * 1_000
    with pytest.raises(NoQuorumError, match="shard_unreachable"):
        await transport.send(get_key("default"))
    network.script.clear()
    await network.settle()
    await transport.send(get_key("north"))
    assert network.contacted() == "d"


async def test_request_stays_with_its_shard_during_an_election(network: Network, connect: Connect) -> None:
    transport = (await connect()).transport
    network.silent = set("abcdghi")
    network.script.update(e=[problem("no_quorum")] * 2, f=[problem("no_quorum")] * 2)
    await transport.send(get_key("north"))
    assert set(network.contacted()) == set("def")


async def test_request_is_forwarded_if_the_only_known_peer_stays_without_quorum(
    network: Network, connect: Connect
) -> None:
    transport = (await connect("ad", token="t")).transport
    network.script["d"] = [problem("no_quorum")] * 1_000
    await transport.send(get_key("north"))
    assert network.contacted().lstrip("d") == "a"


async def test_stale_map_is_replaced_after_one_response(network: Network, connect: Connect) -> None:
    transport = (await connect()).transport
    network.owners = {**network.owners, "east": "south"}
    await transport.send(get_key("east"))
    assert network.contacted() == "a"
    await network.settle()
    await transport.send(get_key("east"))
    assert network.contacted() == "g"


async def test_conflicting_maps_are_fetched_once_per_interval(network: Network, connect: Connect) -> None:
    transport = (await connect()).transport
    network.stale_owners = {peer: {"north": "north"} for peer in "def"}
    network.probes.clear()
    for _ in range(50):
        await transport.send(get_key("north"))
        await transport.send(get_key("default"))
    assert network.contacted() == "da" * 50
    assert network.probes == ["d", "d"]  # The map, and the check for a proxy.


@pytest.mark.parametrize("peers", ["a", ALL])
async def test_client_keeps_one_session_per_shard(network: Network, connect: Connect, peers: str) -> None:
    network.owners["north-2"] = "north"
    sessions = (await connect(peers)).sessions
    found = [await sessions.get(10.0, namespace=name) for name in ("north", "default", "north-2", "unlisted")]
    assert [session.id for session in found] == [make_id("north"), make_id("office")] * 2
    assert len(set(found)) == 2


async def test_sessions_are_not_shared_before_the_map_is_known(connect: Connect) -> None:
    sessions = (await connect(warm_up="")).sessions
    found = await asyncio.gather(sessions.get(10.0), sessions.get(10.0, namespace="north"))
    assert [session.id for session in found] == [make_id("office"), make_id("north")]


async def test_concurrent_first_locks_share_a_session_without_shards(network: Network, connect: Connect) -> None:
    network.is_sharded = False
    sessions = (await connect("abc", warm_up="")).sessions
    found = await asyncio.gather(*(sessions.get(10.0, namespace=name) for name in ("north", "south", "default")))
    assert (len(set(found)), network.contacted()) == (1, "a")


async def test_event_stream_resumes_in_the_same_shard(network: Network, connect: Connect) -> None:
    stream = (await connect()).transport.events("", {})
    network.script.update({peer: [(200, b"id: 7.0\nevent: task\ndata: {}\n\n")] for peer in ALL})
    await anext(stream)
    network.silent = set("abc")
    await anext(stream)
    await stream.aclose()
    peer, request = network.requests[-1]
    assert (SHARD_OF[peer], request.headers["Quorate-Shard"]) == ("north", "office")
    assert request.headers["Last-Event-ID"] == "7.0"


async def test_event_stream_drops_its_position_if_the_namespace_moves(network: Network, connect: Connect) -> None:
    stream = (await connect("a")).transport.events("", {"namespace": "east"})
    network.script["a"] = [(200, b"id: 7.0\nevent: task\ndata: {}\n\n")] * 3
    await anext(stream)
    network.owners = {"east": "south"}
    await anext(stream)
    await stream.aclose()
    assert [request.headers.get("Last-Event-ID") for _, request in network.requests] == [None, "7.0", "0.0"]


async def test_later_pages_come_from_the_same_shard(network: Network, connect: Connect) -> None:
    transport = (await connect()).transport
    network.script["a"] = [(200, {"tasks": [], "cursor": "next"}), (200, {"tasks": [], "cursor": None})]
    assert [task async for task in transport.paginate(tasks_api.LIST, lambda page: page.tasks, {})] == []
    assert [request.headers.get("Quorate-Shard") for _, request in network.requests] == [None, "office"]


async def test_outbox_submission_avoids_peers_that_have_failed(network: Network, connect: Connect) -> None:
    transport = (await connect()).transport
    network.silent = set("abc")
    await transport.send(get_key("default"))
    await network.settle()
    await transport.send(build_request(tasks_api.SUBMIT, query={"accept": "local"}))
    assert network.contacted() == "d"


async def test_outbox_is_read_at_the_peer_that_stored_the_entry(network: Network, connect: Connect) -> None:
    transport = (await connect("defabc")).transport
    network.script["d"] = [(202, {}), problem("overloaded")]
    await transport.send(build_request(tasks_api.SUBMIT, query={"accept": "local"}))
    await transport.send(build_request(namespaces_api.LIST_CONFIGS))
    await transport.send(build_request(reconciliation_api.DELETE_OUTBOX_ENTRY, 1))
    assert network.contacted() == "dded"
