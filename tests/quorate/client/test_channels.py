"""Tests for the client's use of channels, and for its return to HTTP."""

import asyncio
import logging
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import quorate
from quorate import AsyncClient, Client
from quorate.client.transport import channels
from tests.polling import eventually
from tests.quorate.fake_cluster import FakeCluster, FakePeer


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
