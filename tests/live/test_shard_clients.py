"""The Python clients, the tooz driver and the CLI against real peers in two shards."""

import asyncio
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from tooz import coordination

from quorate import AsyncClient, Client, Executor
from quorate.cli import main
from quorate.client.aio import gather
from quorate.client.protocol.messages import ClientRequest, ClientResponse
from quorate.client.transport.backend import MAX_CONNECTIONS
from quorate.client.transport.routing import ShardRouter
from quorate.errors import RequestRejectedError, ThrottleDeadlockError
from tests.live.shards import ShardedCluster
from tests.polling import eventually, eventually_async

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("shard-clients")]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ShardedCluster]:
    with ShardedCluster(tmp_path_factory.mktemp("shards")).running() as running:
        yield running


@pytest.fixture
def own_cluster(tmp_path: Path) -> Iterator[ShardedCluster]:
    with ShardedCluster(tmp_path).running() as running:
        yield running


@pytest.fixture
def forwarded(monkeypatch: pytest.MonkeyPatch) -> list[ClientRequest]:
    """Record the requests that a peer had to forward."""
    requests: list[ClientRequest] = []
    on_response = ShardRouter.on_response

    def record(router: ShardRouter, request: ClientRequest, shard: str, url: str, response: ClientResponse) -> None:
        if "Quorate-Forwarded-By" in response.headers:
            requests.append(request)
        on_response(router, request, shard, url, response)

    monkeypatch.setattr(ShardRouter, "on_response", record)
    return requests


def connect(cluster: ShardedCluster, peers: str = "ab") -> Client:
    """Return a client that has learned the shard map."""
    client = Client([cluster.url(peer) for peer in peers])
    client.run("builtin.noop")
    eventually(lambda: client._runner.core.transport.router.shard_of("north"), 10.0, "the shard map")
    return client


def echo(namespace: str, n: int = 0) -> dict[str, object]:
    return {"handler": "builtin.echo", "args": {"n": n}, "namespace": namespace}


@pytest.mark.parametrize("peers", ["ab", "a"])
def test_client_goes_direct_unless_it_has_one_endpoint(
    cluster: ShardedCluster, forwarded: list[ClientRequest], peers: str
) -> None:
    with connect(cluster, peers) as client:
        north = client.options(namespace="north")
        assert north.run("builtin.echo", n=1) == {"n": 1}
        assert client.task(north.submit("builtin.echo", n=2).id).result(30) == {"n": 2}
        assert list(north.map("builtin.echo", range(3))) == [[0], [1], [2]]
        assert Executor(client, {"namespace": "north"}).submit("builtin.echo", n=3).result(30) == {"n": 3}
        client.kv.put("key", peers, namespace="north")
        client.bulk.preview("cancel", namespace="north")
        client.pause("queue", "north/unused")
        client.resume("queue", "north/unused")
        with client.lock("door", namespace="north"), client.lock("door"):
            client.barrier(f"gate-{peers}", 1, namespace="north").wait()
        assert len(list(client._runner.core.sessions)) == 2
        assert [shard.name for shard in client.operations.shards().shards] == ["office", "north"]
    assert bool(forwarded) is (peers == "a"), forwarded


def test_channel_forwards_requests_to_another_shard(cluster: ShardedCluster, forwarded: list[ClientRequest]) -> None:
    with connect(cluster, "a") as client:
        for n in range(4):
            assert client.submit(echo("north", n)).result(30) == client.submit(echo("default", n)).result(30)
        with pytest.raises(RequestRejectedError, match="priority"):
            client.submit(echo("north") | {"priority": 1_000})
        assert client._core.transport.channels._endpoints[cluster.url("a")].idle
    assert len([request for request in forwarded if request.fits_channel]) >= 9


def test_client_discovers_the_peers_of_another_shard(tmp_path: Path, forwarded: list[ClientRequest]) -> None:
    with ShardedCluster(tmp_path, {"office": "ab", "north": "c"}).running() as cluster, connect(cluster) as client:
        client.kv.put("key", 1, namespace="north")
        eventually(lambda: cluster.url("c") in client.endpoints, 10.0, "discovery of the other shard")
        forwarded.clear()
        cluster.kill("a", "b")
        assert client.run(echo("north")) == {"n": 0}
        assert not forwarded


@pytest.mark.parametrize("knows_map", [False, True])
def test_only_atomic_batches_are_rejected_for_mixed_shards(cluster: ShardedCluster, knows_map: bool) -> None:
    tasks = [echo(namespace, n) for n, namespace in enumerate(["north", "default"] * 6)]
    with connect(cluster) if knows_map else Client([cluster.url("a"), cluster.url("b")]) as client:
        for handles in client._submit(tasks, is_atomic=False), [client.submit(task) for task in tasks]:
            assert [handle.result(30)["n"] for handle in handles] == list(range(12))
        with pytest.raises(RequestRejectedError, match=r"'north'.*'office'") as rejected:
            client.submit_many(tasks)
        assert rejected.value.kind == "cross_shard"
        invalid = {"priority": 999}
        with pytest.raises(RequestRejectedError) as rejected:
            client.submit_many([*tasks[:3], tasks[3] | invalid, tasks[4] | invalid, *tasks * 1_000])
        assert rejected.value.field == "tasks[3].priority"


async def test_frozen_shard_does_not_block_the_other_in_one_client(own_cluster: ShardedCluster) -> None:
    async with AsyncClient([own_cluster.url("a"), own_cluster.url("b")], timeout=600) as client:

        async def knows_map() -> bool:
            await client.operations.shards()
            return bool(client._transport.router.shard_of("north"))

        await eventually_async(knows_map, 10.0, "the shard map")
        office = [await client.submit(echo("default") | {"held": True}) for _ in range(8)]
        north = [await client.submit(echo("north", n) | {"held": n == 0}) for n in range(8)]
        async with client.lock("door"), client.lock("door", namespace="north"):
            own_cluster.signal("a", signal.SIGSTOP)
            blocked = [asyncio.create_task(client.submit("builtin.noop")) for _ in range(MAX_CONNECTIONS + 1)]
            waits = [handle.future() for handle in (*office, north[0])]
            stalled: list[asyncio.Future[Any]] = [*blocked, *waits[:-1]]
            await client.ready(north[0].id)
            assert [result["n"] for result in await gather(north, 60)] == list(range(8))
            async with client.lock("window", namespace="north"):
                assert not any(future.done() for future in stalled)
            for future in stalled:
                future.cancel()
            await asyncio.gather(*blocked, return_exceptions=True)
            own_cluster.signal("a", signal.SIGCONT)


def test_outbox_delivers_to_a_shard_that_was_down(own_cluster: ShardedCluster) -> None:
    with connect(own_cluster) as client:
        own_cluster.kill("a")
        entry = client.outbox.put(echo("default", 5))
        assert (entry.peer, entry.state) == ("b", "waiting")
        own_cluster.start("a")
        eventually(lambda: client.outbox.get(entry.number).state == "delivered", 60.0, "the delivery")
        assert client.task(entry.ids[0]).result(30) == {"n": 5}


def test_lock_uses_a_new_session_if_the_map_is_outdated(cluster: ShardedCluster) -> None:
    with connect(cluster) as client, client.lock("door"):
        router = client._runner.core.transport.router
        assert router._map is not None
        router._map = type(router._map)("office", router._map.names)
        with client.lock("door", namespace="north") as grant:
            assert grant.fence > 0


def test_tooz_driver_holds_locks_in_the_shard_of_its_namespace(cluster: ShardedCluster) -> None:
    url = f"quorate://127.0.0.1:{cluster.http_port['a']}?namespace=north"
    first, second = (coordination.get_coordinator(url, name) for name in (b"one", b"two"))
    first.start()
    second.start()
    try:
        assert first.get_lock(b"door").acquire(blocking=False)
        first.heartbeat()
        assert not second.get_lock(b"door").acquire(blocking=False)
    finally:
        first.stop()
        second.stop()


def test_cli_follows_a_task_in_another_shard(cluster: ShardedCluster) -> None:
    task = cluster.send("a", "POST", "/v1/tasks", echo("north") | {"delay": 3}).json()["id"]
    command = [sys.executable, "-m", "quorate.cli", "events", task, "--follow", "--endpoints", cluster.url("a")]
    assert "succeeded" in subprocess.run(command, capture_output=True, text=True, timeout=30, check=True).stdout


def test_cli_needs_a_shard_for_a_write_without_a_namespace(
    cluster: ShardedCluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("QUORATE_ENDPOINTS", cluster.url("a"))
    assert main(["cluster", "pause", "handler", "unused"]) == 1
    assert "--shard NAME or QUORATE_SHARD" in capsys.readouterr().err
    assert main(["cluster", "pause", "handler", "unused", "--shard", "north"]) == 0
    paused = [[pause["name"] for pause in cluster.send(peer, "GET", "/v1/pauses").json()["pauses"]] for peer in "ab"]
    assert paused == [[], ["unused"]]
    monkeypatch.setenv("QUORATE_SHARD", "north")
    assert main(["cluster", "resume", "handler", "unused"]) == 0


async def test_throttled_workflows_take_turns_in_another_shard(cluster: ShardedCluster) -> None:
    throttle = {"key": "web", "running": 1}
    async with AsyncClient(cluster.url("a")) as client:
        north = client.options(namespace="north", throttle=throttle)
        holder = await north.submit("builtin.sequential", steps=[{"handler": "builtin.noop", "delay": 3_600}])
        waiter = await north.submit("builtin.sequential", steps=[{"handler": "builtin.noop", "throttle": throttle}])
        assert (await waiter.info()).reason == "throttled"
        await holder.cancel()
        with pytest.raises(ThrottleDeadlockError):
            await waiter.result(60)
