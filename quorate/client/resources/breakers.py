"""Circuit breakers, from outside: the calls of both clients."""

from datetime import datetime

import msgspec

from quorate.client.protocol.messages import ClientRequest, Effect
from quorate.client.transport.http import HttpTransport


class BreakerInfo(msgspec.Struct, frozen=True):
    """kind: `handler` or `peer`. state: `closed`, `open`, `half_open`. Those not listed are closed and at rest.

    succeeded, failed: ends in its window; half_open_in: seconds, None unless it is open; rule: times in seconds.
    """

    kind: str
    name: str
    state: str
    since: datetime | None = None
    succeeded: int = 0
    failed: int = 0
    probes: int = 0
    opened: int = 0
    half_open_in: float | None = None
    rule: dict[str, float] = {}


class _Breakers(msgspec.Struct, frozen=True):
    breakers: list[BreakerInfo]


_read = msgspec.json.Decoder(_Breakers).decode


async def breakers(calls: HttpTransport) -> list[BreakerInfo]:
    return _read((await calls.send(ClientRequest("GET", "/v1/breakers", Effect.READ))).body).breakers


async def reset_breaker(calls: HttpTransport, kind: str, name: str) -> None:
    body = msgspec.json.encode({"kind": kind, "name": name})
    await calls.send(ClientRequest("POST", "/v1/breakers/reset", Effect.SAFE, body=body))
