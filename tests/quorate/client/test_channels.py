"""Tests for the client's use of channels, and for its return to HTTP."""

import asyncio
import logging
import signal
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from aiohttp import web

import quorate
from quorate import AsyncClient, Client
from quorate.client import base
from quorate.client.core import ClientCore
from quorate.client.default_handles import ThreadedHandle
from quorate.client.transport import channels, websocket
from quorate.client.transport.asyncio_backend import AsyncioBackend
from quorate.client.transport.blocking_backend import BlockingBackend
from quorate.connections import IDLE_CONNECTION_S, UnreachableError
from quorate.connections.blocking import SocketStream
from tests.polling import eventually
from tests.quorate.fake_cluster import FakeCluster, FakePeer

Wait = Callable[[quorate.Handle[Any]], object]


@pytest.fixture
def client_transport() -> str:
    """Run each test once, with a client that opens its channel at the usual time."""
    return "http"


@pytest.fixture(autouse=True)
def peer(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> FakePeer:
    """Enable channels, and return the peer that a client tries first."""
    monkeypatch.setattr(channels, "PUSH_WAIT_S", 60.0)
    cluster.has_channels = True
    return cluster.peers[0]


def warm_up(client: Client) -> None:
    """Make enough calls for the client to open a channel."""
    for n in range(channels.MIN_HTTP_RESPONSES + 1):
        assert client.run("builtin.echo", n) == [n]


def test_single_call_opens_no_channel(client: Client, peer: FakePeer) -> None:
    assert client.submit("builtin.echo", 1).result() == [1]
    assert peer.upgrades == 0


def test_results_are_pushed_on_one_channel(client: Client, peer: FakePeer) -> None:
    warm_up(client)
    peer.requests.clear()
    assert client.submit("builtin.echo", 1).result() == [1]
    handles = [client.submit("builtin.echo", n) for n in range(5)]
    assert [handle.result() for handle in reversed(handles)] == [[n] for n in reversed(range(5))]
    assert (peer.paths(), peer.transports(), peer.upgrades) == (["POST /v1/tasks"] * 6, ["channel"] * 6, 1)


@pytest.mark.parametrize(
    "wait",
    [
        pytest.param(lambda handle: handle.result(30.0), id="result"),
        pytest.param(lambda handle: handle.future().result().result, id="future"),
        pytest.param(lambda handle: quorate.gather([handle])[0], id="gather"),
        pytest.param(lambda handle: next(quorate.as_completed([handle])).result(), id="as_completed"),
        pytest.param(lambda handle: asyncio.run(ThreadedHandle(handle).result()), id="asubmit"),
    ],
)
@pytest.mark.parametrize("is_short", [False, True])
def test_every_wait_uses_the_pushed_result(
    client: Client, peer: FakePeer, monkeypatch: pytest.MonkeyPatch, wait: Wait, is_short: bool
) -> None:
    monkeypatch.setattr(base, "MIN_DIRECT_WAIT_S", 60.0 if is_short else 1.0)
    warm_up(client)
    peer.requests.clear()
    assert wait(client.submit("builtin.echo", 1)) == [1]
    assert peer.paths() == ["POST /v1/tasks"]


def test_shared_wait_takes_pushed_results_and_waits_for_no_single_task(
    client: Client, cluster: FakeCluster, peer: FakePeer
) -> None:
    warm_up(client)
    slow, pushed, other = (client.submit(handler, 1) for handler in ("builtin.sleep", "builtin.echo", "builtin.echo"))
    other.result()  # The peer has pushed the earlier result before this one.
    cluster.tasks[pushed.id]["result"] = "requested"
    completions = quorate.as_completed([slow, pushed], timeout=30.0)
    assert next(completions).result() == [1]
    cluster.finish(slow.id, result="late")
    assert (next(completions).result(), peer.paths()[-1]) == ("late", "POST /v1/tasks/wait")


def test_result_needs_no_request_if_the_push_omits_the_arguments(
    client: Client, cluster: FakeCluster, peer: FakePeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    warm_up(client)
    store = cluster._store  # A real peer omits the arguments only if they are large.
    monkeypatch.setattr(cluster, "_store", lambda body: store({k: v for k, v in body.items() if k != "args"}))
    peer.requests.clear()
    handle = client.submit("builtin.noop")
    assert (handle.result(), peer.paths()) == (None, ["POST /v1/tasks"])
    handle.info()
    assert peer.paths()[1:] == [f"GET /v1/tasks/{handle.id}"]


def test_future_of_a_task_that_another_handle_submitted_is_linearizable(client: Client, peer: FakePeer) -> None:
    warm_up(client)
    assert client.task(client.submit("builtin.echo", 1).id).future().result().result == [1]
    assert peer.paths()[-1] == "POST /v1/tasks/wait"


def test_result_that_was_discarded_or_not_pushed_is_requested(
    client: Client, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(channels, "MAX_RESULTS_BYTES", 1_000)
    warm_up(client)
    handles = [client.submit("builtin.echo", str(n) * 100) for n in range(10)]
    with pytest.raises(quorate.TaskFailedError):
        client.submit("builtin.fail").result()
    assert 0 < sum(map(len, client._core.transport.channels._results.values())) <= 1_000
    assert [handle.result() for handle in handles] == [[str(n) * 100] for n in range(10)]
    monkeypatch.setattr(channels, "PUSH_WAIT_S", 0.01)
    slow = client.submit("builtin.sleep")
    with ThreadPoolExecutor(1) as threads:
        waiting = threads.submit(slow.result)
        eventually(lambda: slow.id in cluster.peers[0].paths()[-1], within_s=10)
        cluster.finish(slow.id, result="late")
        assert (waiting.result(), cluster.peers[0].upgrades) == ("late", 1)


def test_lost_response_is_retried_over_http_with_the_same_key(cluster: FakeCluster, peer: FakePeer) -> None:
    with Client(peer.url) as client:
        warm_up(client)
        peer.script.append("drop-after")
        assert client.submit("builtin.echo", "once").result() == ["once"]
    assert peer.transports()[3:5] == ["channel", "http"]
    assert len(cluster.tasks) == 4


def test_channel_that_was_closed_while_idle_gets_no_request(cluster: FakeCluster, peer: FakePeer) -> None:
    with Client(peer.url, connect_timeout=0.1) as client:
        warm_up(client)
        cluster.kill(peer)
        with pytest.raises(quorate.ConnectError):  # The outcome would be unknown if the request had been sent.
            client.submit("builtin.noop")


def test_refused_upgrade_is_remembered(
    client: Client, cluster: FakeCluster, peer: FakePeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(channels, "MIN_PAUSE_S", 300.0)
    cluster.has_channels = False
    for _ in range(4):
        warm_up(client)
    assert (peer.upgrades, set(peer.transports())) == (1, {"http"})
    cluster.has_channels = True
    client._core.transport.channels._endpoints[peer.url].paused_until -= 300.0
    warm_up(client)
    assert peer.transports()[-1] == "channel"


def test_silent_channel_is_abandoned(client: Client, peer: FakePeer, monkeypatch: pytest.MonkeyPatch) -> None:
    warm_up(client)
    monkeypatch.setattr("quorate.client.protocol.failover.PEER_TIMEOUT_S", 0.2)
    peer.script.append("freeze")
    assert client.submit("builtin.echo", 1).result() == [1]
    assert not client._core.transport.channels._endpoints[peer.url].idle


@pytest.fixture(params=["connection", "handshake", "frames", "library"])
def broken_channels(request: pytest.FixtureRequest, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Make channels fail at one stage while HTTP works. Return a mock that counts the attempts."""

    async def stall(raw: web.BaseRequest, _peer: FakePeer) -> None:
        if request.param == "frames":
            await web.WebSocketResponse().prepare(raw)
        await asyncio.Event().wait()

    monkeypatch.setattr(channels, "MIN_PAUSE_S", 300.0)
    monkeypatch.setattr(channels, "CONNECT_S", 0.1)
    monkeypatch.setattr(cluster, "_serve_channel", stall)
    if request.param == "connection":
        for backend in (AsyncioBackend, BlockingBackend):
            monkeypatch.setattr(backend, "connect", AsyncMock(side_effect=UnreachableError("no route to host")))
    attempts = Mock(side_effect=ImportError if request.param == "library" else channels._import_channel_class)
    monkeypatch.setattr(channels, "_import_channel_class", attempts)
    return attempts


async def test_channel_that_cannot_be_opened_fails_no_attempt(
    cluster: FakeCluster, peer: FakePeer, broken_channels: Mock
) -> None:
    endpoints = [each.url for each in cluster.peers]
    with Client(endpoints) as blocking:
        async with AsyncClient(endpoints) as client:
            for _ in range(8):
                blocking.submit("builtin.noop")
                await client.submit("builtin.noop")
    assert (peer.transports(), broken_channels.call_count) == (["http"] * 16, 2)


@pytest.mark.slow
@pytest.mark.parametrize("broken_channels", ["handshake"], indirect=True)
@pytest.mark.usefixtures("broken_channels")
def test_stalled_upgrade_leaves_time_for_http(peer: FakePeer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(channels, "CONNECT_S", 60.0)
    with Client(peer.url, timeout=3.0) as client:
        for _ in range(3):
            client.submit("builtin.noop")
    assert peer.upgrades == 1


def test_retry_uses_http_even_if_a_channel_is_available(
    cluster: FakeCluster, peer: FakePeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(channels, "MIN_HTTP_RESPONSES", 0)  # Concurrent calls have the same effect.
    with Client(peer.url) as client:
        warm_up(client)
        peer.script.append("drop-after")
        client.submit("builtin.noop")
    assert (peer.transports(), len(cluster.tasks)) == (["channel", "channel", "http"], 2)


def test_silent_channel_delays_only_one_result(client: Client, peer: FakePeer, monkeypatch: pytest.MonkeyPatch) -> None:
    warm_up(client)
    monkeypatch.setattr(channels, "PUSH_WAIT_S", 0.01)
    first, second = client.submit("builtin.sleep"), client.submit("builtin.sleep")
    # The client may have moved to another peer, so that no request reveals the failure of this channel.
    assert client._runner.run(lambda core: core.transport.channels.take_result(first.id)) is None
    monkeypatch.setattr(websocket.Channel, "receive_pushed", wait := AsyncMock())
    assert client._runner.run(lambda core: core.transport.channels.take_result(second.id)) is None
    assert wait.call_count == 0
    third = client.submit("builtin.sleep")
    assert client._runner.run(lambda core: core.transport.channels.take_result(third.id)) is None
    assert (wait.call_count, peer.upgrades) == (1, 1)


def test_busy_channel_is_replaced_so_that_it_follows_dns_and_load_balancers(
    client: Client, peer: FakePeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    warm_up(client)
    for step in (1, 2):
        ahead_s = step * 0.6 * IDLE_CONNECTION_S
        clock = Mock(wraps=client._core.backend, now=lambda ahead_s=ahead_s: time.monotonic() + ahead_s)
        monkeypatch.setattr(client._core.transport.channels, "_backend", clock)
        assert client.run("builtin.echo", step) == [step]
        assert (peer.transports()[-1], peer.upgrades) == ("channel", step)


async def test_stream_to_a_discovered_https_endpoint_uses_tls(peer: FakePeer) -> None:
    async with AsyncClient(peer.url) as client:
        with pytest.raises(UnreachableError):  # The peer does not speak TLS.
            await client._core.backend.connect(peer.url.replace("http:", "https:"))


def test_slow_write_counts_against_the_deadline_of_the_read() -> None:
    def send(_data: object) -> int:
        stream.deadline -= 20.0
        return 1

    stream, connected = SocketStream(), Mock(send=send, sendall=send)
    stream._socket, stream.deadline = connected, time.monotonic() + 60.0
    stream.exchange(b"ab")
    assert connected.settimeout.call_args.args[0] <= 20.0


def test_expired_timeout_is_not_swallowed_by_an_inner_one(client: Client) -> None:
    async def wait(core: ClientCore) -> None:
        async with core.backend.timeout(60.0) as outer:
            with suppress(TimeoutError):
                async with core.backend.timeout(30.0):
                    core.backend.expire(outer)
                    await core.backend.sleep(10.0)

    with pytest.raises(TimeoutError):
        client._runner.run(wait)


@pytest.mark.parametrize("stage", ["write", "read"])
@pytest.mark.parametrize("is_interrupted", [False, True])
def test_signal_handler_in_the_middle_of_a_message_crosses_no_responses(
    client: Client, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, stage: str, is_interrupted: bool
) -> None:
    def exchange(stream: SocketStream, data: bytes) -> bytes:
        monkeypatch.setattr(SocketStream, "exchange", original)
        received = original(stream, data) if stage == "read" else b""
        if stage == "write":
            stream._require_socket().sendall(data[:20])
        assert client.run("builtin.echo", "handler") == ["handler"]
        if is_interrupted:
            raise KeyboardInterrupt
        return received or original(stream, data[20:])

    warm_up(client)
    original = SocketStream.exchange
    monkeypatch.setattr(SocketStream, "exchange", exchange)
    with pytest.raises(KeyboardInterrupt) if is_interrupted else nullcontext():
        assert client.run("builtin.echo", "outer") == ["outer"]
    warm_up(client)
    assert len(cluster.tasks) == (7 if is_interrupted and stage == "write" else 8)


def test_large_request_uses_http_and_a_waiting_call_delays_no_other(
    client: Client, cluster: FakeCluster, peer: FakePeer
) -> None:
    warm_up(client)
    client.submit_many([{"handler": "builtin.echo", "args": ["x" * 50_000]}] * 3)
    assert peer.transports()[-1] == "http"
    with ThreadPoolExecutor(1) as threads:
        waiting = threads.submit(client.run, "builtin.sleep")
        eventually(lambda: len(cluster.tasks) == 7, within_s=10)
        assert client.submit("builtin.echo", 1).result() == [1]
        assert peer.transports()[-2:] == ["channel", "channel"]
        client.close()
        assert isinstance(waiting.exception(10), quorate.OutcomeUnknownError)


def test_interrupted_call_does_not_leave_its_response_to_the_next(
    client: Client, cluster: FakeCluster, peer: FakePeer
) -> None:
    def interrupt() -> None:
        eventually(lambda: len(cluster.tasks) == 4, within_s=10)
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR1)

    warm_up(client)
    previous = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    try:
        threading.Thread(target=interrupt).start()
        with pytest.raises(KeyboardInterrupt):
            client.run("builtin.sleep")
    finally:
        signal.signal(signal.SIGUSR1, previous)
    cluster.finish(list(cluster.tasks)[-1], result="interrupted")
    warm_up(client)
    assert peer.upgrades == 2


async def test_cancelled_call_does_not_leave_its_response_to_the_next(cluster: FakeCluster, peer: FakePeer) -> None:
    async with AsyncClient(peer.url) as client:
        for _ in range(2):
            assert [await client.run("builtin.echo", n) for n in range(3)] == [[0], [1], [2]]
            assert peer.transports()[-1] == "channel"
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(client.run("builtin.sleep"), 0.01)


def test_debug_log_shows_neither_token_nor_arguments(peer: FakePeer, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.DEBUG), Client(peer.url, token="confidential") as client:
        warm_up(client)
        client.submit("builtin.echo", "confidential")
    assert peer.transports()[-1] == "channel"
    assert "confidential" not in caplog.text
