"""Tests for the client's lease deadline and session recovery."""

import asyncio
from collections.abc import Callable

import msgspec
import pytest

from quorate.client.coordination import session
from quorate.client.coordination.acquisition import Acquisition
from quorate.client.coordination.batcher import STATUS_HELD, AcquireResult
from quorate.client.coordination.session import KeepaliveSession, SessionPool
from quorate.client.coordination.specs import lock_spec
from quorate.client.protocol.messages import ClientRequest, ClientResponse
from quorate.errors import ConnectError, NotFoundError

TTL_S = 10.0


class SlowPeer:
    """A fake transport that applies each request immediately but delays its response."""

    def __init__(self) -> None:
        self.now = 1_000.0
        self.latencies_s = [0.0]
        """The latency of each successive response. The last value repeats."""
        self.requests: list[ClientRequest] = []
        self.has_session = True
        self.first_has_ended = False

    async def send(self, call: ClientRequest) -> ClientResponse:
        self.requests.append(call)
        self.now += self.latencies_s.pop(0) if len(self.latencies_s) > 1 else self.latencies_s[0]
        is_over = self.first_has_ended and call.headers == self.requests[0].headers
        if is_over or (call.path.endswith("/renew") and not self.has_session):
            raise NotFoundError(404, {"type": "urn:quorate:problem:no_session"})
        return ClientResponse(200, {}, msgspec.json.encode({"id": "s", "places": 0}))

    async def long_poll(self, call: ClientRequest, on_lines: Callable[[list[bytes]], None]) -> None:
        """Grant the request, but respond only after the lease has expired."""
        self.requests.append(call)
        self.now += TTL_S
        (request,) = msgspec.json.decode(call.body)["requests"]
        on_lines([msgspec.json.encode({"key": request["key"], "status": 200, "fences": {"door": 7}})])


@pytest.fixture
def peer(monkeypatch: pytest.MonkeyPatch) -> SlowPeer:
    peer = SlowPeer()
    monkeypatch.setattr(session, "boottime_s", lambda: peer.now)
    return peer


@pytest.fixture
def sign(peer: SlowPeer) -> KeepaliveSession:
    return KeepaliveSession(peer, TTL_S, 2.0)  # type: ignore[arg-type]  # a partial fake of the transport


async def test_lease_is_counted_from_send_time(peer: SlowPeer, sign: KeepaliveSession) -> None:
    """Counting from the response would make the lease outlast the cluster's by 3 s."""
    peer.latencies_s = [3.0]
    await sign.ensure_trusted()
    assert sign.trusted_until == pytest.approx(1_000 + TTL_S * 0.95)
    await sign.close()


async def test_response_after_lease_deadline_triggers_renewal(peer: SlowPeer, sign: KeepaliveSession) -> None:
    peer.latencies_s = [9.6, 0.1]
    await sign.ensure_trusted()
    assert sign.is_trusted
    assert [call.path for call in peer.requests] == ["/v1/sessions", "/v1/sessions/s/renew"]
    await sign.close()


async def test_grant_is_withdrawn_if_session_cannot_be_confirmed(
    peer: SlowPeer, sign: KeepaliveSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the session would hold the lock for as long as the process lives."""
    await sign.ensure_trusted()
    request = Acquisition(sign, lock_spec(["door"], "default", TTL_S, False, 0, 0), "me")

    async def unreachable(call: ClientRequest) -> ClientResponse:
        peer.requests.append(call)
        raise ConnectError("nobody answers")

    monkeypatch.setattr(peer, "send", unreachable)
    with pytest.raises(ConnectError):
        await request.acquire(peer.now + 60)
    assert request.has_ended
    await asyncio.sleep(0)
    assert peer.requests[-1].path == "/v1/locks/door/release"
    await sign.close()


async def test_grant_during_reconciliation_is_not_marked_lost(
    peer: SlowPeer, sign: KeepaliveSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The session listing predates the grant, so the grant's absence from it proves nothing."""
    await sign.ensure_trusted()
    request = Acquisition(sign, lock_spec(["door"], "default", TTL_S, False, 0, 0), "me")
    sign.attach(request)

    async def grants_meanwhile(call: ClientRequest) -> ClientResponse:
        if call.method == "GET":
            request.on_result(AcquireResult(request.key, STATUS_HELD, {"door": 7}))
            request.fences = {"door": 7}
            sign.mark_held(request)
            return ClientResponse(200, {}, msgspec.json.encode({"id": "s", "places": 0}))
        return ClientResponse(200, {}, msgspec.json.encode({"id": "s", "places": 5}))  # forces reconciliation

    monkeypatch.setattr(peer, "send", grants_meanwhile)
    await sign.renew()
    assert request.is_trusted
    await sign.close()


async def test_ended_session_is_replaced(peer: SlowPeer) -> None:
    sessions = SessionPool(peer)  # type: ignore[arg-type]
    first = await sessions.get(TTL_S)
    assert await sessions.get(TTL_S) is first
    peer.now += TTL_S
    peer.has_session = False
    second = await sessions.get(TTL_S)
    assert second is not first
    assert (first.has_ended, first.is_trusted, second.is_trusted) == (True, False, True)
    keys = {call.headers["Idempotency-Key"] for call in peer.requests if call.path == "/v1/sessions"}
    assert len(keys) == 2
    await sessions.close()


async def test_session_that_ends_while_opening_is_replaced(peer: SlowPeer) -> None:
    peer.first_has_ended = True
    sessions = SessionPool(peer)  # type: ignore[arg-type]
    assert (await sessions.get(TTL_S)).is_trusted
    assert len({call.headers["Idempotency-Key"] for call in peer.requests}) == 2
    await sessions.close()
