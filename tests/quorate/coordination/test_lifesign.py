"""Until when a client trusts its session: reckoned by its own clock, from before anything was sent."""

import asyncio
from collections.abc import Callable

import msgspec
import pytest

from quorate.coordination import lifesign
from quorate.coordination.lifesign import LifeSign, LifeSigns
from quorate.coordination.request import Request
from quorate.coordination.turns import HOLDS, Told
from quorate.coordination.wanted import a_lock
from quorate.errors import CannotConnect, NotFound
from quorate.protocol.call import Answer, Call

TTL_S = 10.0


class SlowPeer:
    """Carries out what it is asked at once, and takes `answers_in_s` to say so."""

    def __init__(self) -> None:
        self.now = 1_000.0
        self.answers_in_s = [0.0]
        """One after the other, and the last from then on."""
        self.asked: list[Call] = []
        self.has_session = True
        self.first_has_ended = False

    async def ask(self, call: Call) -> Answer:
        self.asked.append(call)
        self.now += self.answers_in_s.pop(0) if len(self.answers_in_s) > 1 else self.answers_in_s[0]
        is_over = self.first_has_ended and call.headers == self.asked[0].headers
        if is_over or (call.path.endswith("/renew") and not self.has_session):
            raise NotFound(404, {"type": "urn:quorate:problem:no_session"})
        return Answer(200, {}, msgspec.json.encode({"id": "s", "places": 0}))

    async def follow(self, call: Call, take: Callable[[list[bytes]], None]) -> None:
        """It grants whatever is asked for, and says so when the session may have ended."""
        self.asked.append(call)
        self.now += TTL_S
        (request,) = msgspec.json.decode(call.body)["requests"]
        take([msgspec.json.encode({"key": request["key"], "status": 200, "fences": {"door": 7}})])


@pytest.fixture
def peer(monkeypatch: pytest.MonkeyPatch) -> SlowPeer:
    peer = SlowPeer()
    monkeypatch.setattr(lifesign, "boot_s", lambda: peer.now)
    return peer


@pytest.fixture
def sign(peer: SlowPeer) -> LifeSign:
    return LifeSign(peer, TTL_S, 2.0)  # type: ignore[arg-type]  # of all calls it needs one


async def test_trust_counts_from_before_it_was_sent_however_long_the_answer_took(
    peer: SlowPeer, sign: LifeSign
) -> None:
    """Counted from the answer, it would last 3 s longer than the cluster may wait."""
    peer.answers_in_s = [3.0]
    await sign.begin()
    assert sign.trusted_until == pytest.approx(1_000 + TTL_S * 0.95)
    await sign.close()


async def test_an_answer_that_comes_too_late_gives_no_trust_and_another_is_asked_for(
    peer: SlowPeer, sign: LifeSign
) -> None:
    peer.answers_in_s = [9.6, 0.1]
    await sign.begin()
    assert sign.is_trusted
    assert [call.path for call in peer.asked] == ["/v1/sessions", "/v1/sessions/s/renew"]
    await sign.close()


async def test_who_gives_up_between_the_grant_and_its_first_use_holds_nothing(
    peer: SlowPeer, sign: LifeSign, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Frozen when it was granted, then cut off: the session would keep the lock as long as the program lives."""
    await sign.begin()
    request = Request(sign, a_lock(["door"], "default", TTL_S, False, 0, 0), "me")

    async def cut_off(call: Call) -> Answer:
        peer.asked.append(call)
        raise CannotConnect("nobody answers")

    monkeypatch.setattr(peer, "ask", cut_off)
    with pytest.raises(CannotConnect):
        await request.take(peer.now + 60)
    assert request.has_ended
    await asyncio.sleep(0)
    assert peer.asked[-1].path == "/v1/locks/door/release"
    await sign.close()


async def test_what_is_granted_while_a_client_compares_is_not_taken_for_lost(
    peer: SlowPeer, sign: LifeSign, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What was told was true when it was asked. The holder would stop working, and nobody has taken the lock."""
    await sign.begin()
    request = Request(sign, a_lock(["door"], "default", TTL_S, False, 0, 0), "me")
    sign.hang(request)

    async def grants_meanwhile(call: Call) -> Answer:
        if call.method == "GET":
            request.told(Told(request.key, HOLDS, {"door": 7}))
            request.fences = {"door": 7}
            sign.granted(request)
            return Answer(200, {}, msgspec.json.encode({"id": "s", "places": 0}))
        return Answer(200, {}, msgspec.json.encode({"id": "s", "places": 5}))  # as after a request that was given up

    monkeypatch.setattr(peer, "ask", grants_meanwhile)
    await sign.renew()
    assert request.is_trusted
    await sign.close()


async def test_a_session_that_the_cluster_has_ended_is_followed_by_another(peer: SlowPeer) -> None:
    signs = LifeSigns(peer)  # type: ignore[arg-type]
    first = await signs.begin(TTL_S)
    assert await signs.begin(TTL_S) is first
    peer.now += TTL_S
    peer.has_session = False
    second = await signs.begin(TTL_S)
    assert second is not first
    assert (first.has_ended, first.is_trusted, second.is_trusted) == (True, False, True)
    keys = {call.headers["Idempotency-Key"] for call in peer.asked if call.path == "/v1/sessions"}
    assert len(keys) == 2
    await signs.close()


async def test_so_is_one_that_ended_before_its_opening_was_answered(peer: SlowPeer) -> None:
    peer.first_has_ended = True
    signs = LifeSigns(peer)  # type: ignore[arg-type]
    assert (await signs.begin(TTL_S)).is_trusted
    assert len({call.headers["Idempotency-Key"] for call in peer.asked}) == 2
    await signs.close()
