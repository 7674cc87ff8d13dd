"""`client.limiter`: no more than so much in a span, for all programs together."""

from typing import NamedTuple
from urllib.parse import quote

import msgspec

from quorate.client.coordination.locks import Talk
from quorate.client.core import ClientCore
from quorate.client.protocol.messages import ClientRequest, Effect
from quorate.client.protocol.tasks import KeyGenerator
from quorate.client.transport.http import HttpTransport

LONGEST_S = 300.0
_make_key = KeyGenerator()


class LimiterSpec(NamedTuple):
    """So many in `per` seconds, `burst` of them at once."""

    name: str
    rate: int
    per: float
    burst: int
    namespace: str


async def take(calls: HttpTransport, rate: LimiterSpec, count: int, wait: float) -> None:
    """Its turn is in the log: should the peer that holds the answer back die, another goes on waiting for it."""
    body = {"rate": rate.rate, "per": rate.per, "burst": rate.burst, "count": count, "wait": wait}
    await calls.send(
        ClientRequest(
            "POST",
            f"/v1/limiters/{quote(rate.name, safe='')}/take",
            Effect.SAFE,
            query={"namespace": rate.namespace},
            body=msgspec.json.encode(body),
            headers={"Idempotency-Key": _make_key()},
            wait_s=wait,
        )
    )


class RateLimiter:
    def __init__(self, talk: Talk, rate: LimiterSpec) -> None:
        self._talk = talk
        self._rate = rate

    def acquire(self, count: int = 1, *, wait: float = LONGEST_S) -> None:
        """Blocks until it may be done. Raises Conflict at once if that would take more than `wait` seconds."""
        self._talk(lambda talk: take(talk.transport, self._rate, count, wait))


class AsyncRateLimiter:
    """As `Limiter`; what blocks there is awaited here."""

    def __init__(self, talk: ClientCore, rate: LimiterSpec) -> None:
        self._talk = talk
        self._rate = rate

    async def acquire(self, count: int = 1, *, wait: float = LONGEST_S) -> None:
        """Until it may be done. Raises Conflict at once if that would take more than `wait` seconds."""
        await take(self._talk.transport, self._rate, count, wait)
