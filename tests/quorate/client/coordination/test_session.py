"""Until when a client trusts its session: reckoned by its own clock, from before anything was sent."""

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
    """Carries out what it is asked at once, and takes `answers_in_s` to say so."""

    def __init__(self) -> None:
        self.now = 1_000.0
        self.latencies_s = [0.0]
        """One after the other, and the last from then on."""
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

    async def long_poll(self, call: ClientRequest, take: Callable[[list[bytes]], None]) -> None:
        """It grants whatever is asked for, and says so when the session may have ended."""
        self.requests.append(call)
        self.now += TTL_S
        (request,) = msgspec.json.decode(call.body)["requests"]
        take([msgspec.json.encode({"key": request["key"], "status": 200, "fences": {"door": 7}})])


@pytest.fixture
def peer(monkeypatch: pytest.MonkeyPatch) -> SlowPeer:
    peer = SlowPeer()
    monkeypatch.setattr(session, "boottime_s", lambda: peer.now)
    return peer


@pytest.fixture
def sign(peer: SlowPeer) -> KeepaliveSession:
    return KeepaliveSession(peer, TTL_S, 2.0)  # type: ignore[arg-type]  # of all calls it needs one


async def test_trust_counts_from_before_it_was_sent_however_long_the_answer_took(
    peer: SlowPeer, sign: KeepaliveSession
) -> None:
    """Counted from the answer, it would last 3 s longer than the cluster may wait."""
    peer.latencies_s = [3.0]
    await sign.ensure_trusted()
    assert sign.trusted_until == pytest.approx(1_000 + TTL_S * 0.95)
    await sign.close()


async def test_an_answer_that_comes_too_late_gives_no_trust_and_another_is_asked_for(
    peer: SlowPeer, sign: KeepaliveSession
) -> None:
    peer.latencies_s = [9.6, 0.1]
    await sign.ensure_trusted()
    assert sign.is_trusted
    assert [call.path for call in peer.requests] == ["/v1/sessions", "/v1/sessions/s/renew"]
    await sign.close()


async def test_who_gives_up_between_the_grant_and_its_first_use_holds_nothing(
    peer: SlowPeer, sign: KeepaliveSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Frozen when it was granted, then cut off: the session would keep the lock as long as the program lives."""
    await sign.ensure_trusted()
    request = Acquisition(sign, lock_spec(["door"], "default", TTL_S, False, 0, 0), "me")

    async def cut_off(call: ClientRequest) -> ClientResponse:
        peer.requests.append(call)
        raise ConnectError("nobody answers")

    monkeypatch.setattr(peer, "send", cut_off)
    with pytest.raises(ConnectError):
        await request.acquire(peer.now + 60)
    assert request.has_ended
    await asyncio.sleep(0)
    assert peer.requests[-1].path == "/v1/locks/door/release"
    await sign.close()


async def test_what_is_granted_while_a_client_compares_is_not_taken_for_lost(
    peer: SlowPeer, sign: KeepaliveSession, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What was told was true when it was asked. The holder would stop working, and nobody has taken the lock."""
    await sign.ensure_trusted()
    request = Acquisition(sign, lock_spec(["door"], "default", TTL_S, False, 0, 0), "me")
    sign.attach(request)

    async def grants_meanwhile(call: ClientRequest) -> ClientResponse:
        if call.method == "GET":
            request.on_result(AcquireResult(request.key, STATUS_HELD, {"door": 7}))
            request.fences = {"door": 7}
            sign.mark_held(request)
            return ClientResponse(200, {}, msgspec.json.encode({"id": "s", "places": 0}))
        return ClientResponse(
            200, {}, msgspec.json.encode({"id": "s", "places": 5})
        )  # as after a request that was given up

    monkeypatch.setattr(peer, "send", grants_meanwhile)
    await sign.renew()
    assert request.is_trusted
    await sign.close()


async def test_a_session_that_the_cluster_has_ended_is_followed_by_another(peer: SlowPeer) -> None:
    signs = SessionPool(peer)  # type: ignore[arg-type]
    first = await signs.get(TTL_S)
    assert await signs.get(TTL_S) is first
    peer.now += TTL_S
    peer.has_session = False
    second = await signs.get(TTL_S)
    assert second is not first
    assert (first.has_ended, first.is_trusted, second.is_trusted) == (True, False, True)
    keys = {call.headers["Idempotency-Key"] for call in peer.requests if call.path == "/v1/sessions"}
    assert len(keys) == 2
    await signs.close()


async def test_so_is_one_that_ended_before_its_opening_was_answered(peer: SlowPeer) -> None:
    peer.first_has_ended = True
    signs = SessionPool(peer)  # type: ignore[arg-type]
    assert (await signs.get(TTL_S)).is_trusted
    assert len({call.headers["Idempotency-Key"] for call in peer.requests}) == 2
    await signs.close()
