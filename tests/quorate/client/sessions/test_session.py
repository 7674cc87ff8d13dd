"""Tests for the client's lease deadline and session recovery."""

import asyncio
from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from quorate.api.sessions import BatchItemInfo, SessionDetailInfo
from quorate.client.protocol.messages import ClientRequest, ClientResponse
from quorate.client.protocol.settings import resolve_settings
from quorate.client.sessions.acquisition import Acquisition
from quorate.client.sessions.batcher import STATUS_HELD
from quorate.client.sessions.session import KeepaliveSession, SessionPool
from quorate.client.sessions.specs import lock_spec
from quorate.client.transport import backend
from quorate.client.transport.asyncio_backend import AsyncioBackend
from quorate.client.transport.http import HttpTransport
from quorate.client.transport.routing import ShardRouter
from quorate.errors import ConnectError, NotFoundError

TTL_S = 10.0


def session_response(acquisition_count: int) -> ClientResponse:
    return ClientResponse(
        200, {}, msgspec.json.encode(SessionDetailInfo("s", TTL_S, "", TTL_S, acquisition_count, [], []))
    )


class SlowPeer(HttpTransport):
    """A fake transport that applies each request immediately but delays its response."""

    def __init__(self) -> None:
        self.backend = AsyncioBackend(resolve_settings())
        self.router = ShardRouter(self.backend, resolve_settings(), self._send_to)
        self.now = 1_000.0
        self.latencies_s = [0.0]
        """The latency of each successive response. The last value repeats."""
        self.requests: list[ClientRequest] = []
        self.has_session = True
        self.first_has_ended = False
        self._has_reached_cluster = False

    async def send(self, request: ClientRequest, *, is_streamed: bool = False) -> ClientResponse:
        self.requests.append(request)
        self.now += self.latencies_s.pop(0) if len(self.latencies_s) > 1 else self.latencies_s[0]
        is_over = self.first_has_ended and request.headers == self.requests[0].headers
        if is_over or (request.path.endswith("/renew") and not self.has_session):
            raise NotFoundError(404, {"type": "urn:quorate:problem:no_session"})
        return session_response(0)

    async def long_poll(self, request: ClientRequest, on_lines: Callable[[list[bytes]], None]) -> Any:
        """Grant the requested lock, but respond only after the session's lease has expired."""
        self.requests.append(request)
        self.now += TTL_S
        (item,) = msgspec.json.decode(request.body)["requests"]
        on_lines([msgspec.json.encode({"key": item["key"], "status": 200, "fences": {"door": 7}})])


@pytest.fixture
def peer(monkeypatch: pytest.MonkeyPatch) -> SlowPeer:
    peer = SlowPeer()
    monkeypatch.setattr(backend, "boottime_s", lambda: peer.now)
    return peer


@pytest.fixture
def keepalive(peer: SlowPeer) -> KeepaliveSession:
    return KeepaliveSession(peer, TTL_S, 2.0)


async def test_client_counts_session_ttl_from_the_time_it_sent_the_request(
    peer: SlowPeer, keepalive: KeepaliveSession
) -> None:
    """The server's response is delayed by 3 s.

    A client that counted the TTL from the response's arrival would still rely on its session after it had expired.
    """
    peer.latencies_s = [3.0]
    await keepalive.ensure_valid_lease()
    assert keepalive.trusted_until == pytest.approx(1_000 + TTL_S * 0.95)
    await keepalive.close()


async def test_client_renews_new_session_before_use_if_creating_it_took_nearly_the_whole_ttl(
    peer: SlowPeer, keepalive: KeepaliveSession
) -> None:
    peer.latencies_s = [9.6, 0.1]
    await keepalive.ensure_valid_lease()
    assert keepalive.is_trusted
    assert [request.path for request in peer.requests] == ["/v1/sessions", "/v1/sessions/s/renew"]
    await keepalive.close()


async def test_acquired_lock_is_released_if_session_cannot_be_renewed(
    peer: SlowPeer, keepalive: KeepaliveSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The server grants the lock, but `acquire` raises because the client cannot renew its session.

    The application does not know that it holds the lock, so the client library must release it.
    """
    await keepalive.ensure_valid_lease()
    acquisition = Acquisition(keepalive, lock_spec("lock", ["door"], "default", TTL_S), "me")

    async def unreachable(request: ClientRequest) -> ClientResponse:
        peer.requests.append(request)
        raise ConnectError("no peer is reachable")

    monkeypatch.setattr(peer, "send", unreachable)
    with pytest.raises(ConnectError):
        await acquisition.acquire(peer.now + 60)
    assert acquisition.has_ended
    await asyncio.sleep(0)
    assert peer.requests[-1].path == "/v1/locks/door/release"
    await keepalive.close()


async def test_cancelled_release_continues_in_the_background(
    peer: SlowPeer, keepalive: KeepaliveSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    await keepalive.ensure_valid_lease()
    acquisition = Acquisition(keepalive, lock_spec("lock", ["door"], "default", TTL_S), "me")
    keepalive.attach(acquisition)
    acquisition.fences = {"door": 7}
    keepalive.mark_held(acquisition)
    releases = asyncio.Queue[ClientRequest]()

    async def stalled(request: ClientRequest) -> None:
        releases.put_nowait(request)
        await asyncio.Event().wait()

    with monkeypatch.context() as patch:
        patch.setattr(peer, "send", stalled)
        release = asyncio.create_task(acquisition.release())
        await releases.get()
        release.cancel()
        with pytest.raises(asyncio.CancelledError):
            await release
        assert not keepalive.agrees_with(1)  # If the second request fails too, the next keepalive repeats it.
        second = await releases.get()
    assert (second.path, msgspec.json.decode(second.body)["key"]) == ("/v1/locks/door/release", acquisition.key)
    await keepalive.close()


async def test_lock_acquired_while_client_fetches_its_held_locks_is_not_marked_lost(
    peer: SlowPeer, keepalive: KeepaliveSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The client acquires a lock just after the server has compiled the list of locks that the session holds.

    The new lock is missing from that list, but the client must not conclude that it has lost the lock.
    """
    await keepalive.ensure_valid_lease()
    acquisition = Acquisition(keepalive, lock_spec("lock", ["door"], "default", TTL_S), "me")
    keepalive.attach(acquisition)

    async def grants_meanwhile(request: ClientRequest) -> ClientResponse:
        if request.method == "GET":
            acquisition.on_result(BatchItemInfo(acquisition.key, STATUS_HELD, {"door": 7}))
            acquisition.fences = {"door": 7}
            keepalive.mark_held(acquisition)
            return session_response(0)
        return session_response(5)  # Makes the client fetch the list of locks that its session holds.

    monkeypatch.setattr(peer, "send", grants_meanwhile)
    await keepalive.renew()
    assert acquisition.is_trusted
    await keepalive.close()


async def test_client_opens_new_session_after_previous_one_has_ended(peer: SlowPeer) -> None:
    sessions = SessionPool(peer)
    first = await sessions.get(TTL_S)
    assert await sessions.get(TTL_S) is first
    peer.now += TTL_S
    peer.has_session = False
    second = await sessions.get(TTL_S)
    assert second is not first
    assert (first.has_ended, first.is_trusted, second.is_trusted) == (True, False, True)
    keys = {request.headers["Idempotency-Key"] for request in peer.requests if request.path == "/v1/sessions"}
    assert len(keys) == 2
    await sessions.close()


async def test_client_opens_another_session_if_the_first_ends_while_being_opened(peer: SlowPeer) -> None:
    peer.first_has_ended = True
    sessions = SessionPool(peer)
    assert (await sessions.get(TTL_S)).is_trusted
    assert len({request.headers["Idempotency-Key"] for request in peer.requests}) == 2
    await sessions.close()
