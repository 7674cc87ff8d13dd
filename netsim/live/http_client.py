"""Send one HTTP request to one peer and classify its outcome.

Invariant: the outcome is success, definite rejection or unknown. A request counts as rejected only if the connection
was never established or the response says so.
"""

import asyncio
import ssl
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass, field
from typing import Any, Self

import msgspec
from yarl import URL

from quorate.connections import UnreachableError
from quorate.connections.aio import AsyncPool
from quorate.netsim.live.evidence import DONE, REFUSED, UNKNOWN

MAX_CONNECTIONS = 256
GRACE_S = 2.0
"""Seconds that the client keeps waiting after a request's deadline, so that the peer's timeout response can arrive."""


class PeerResponse(msgspec.Struct, frozen=True):
    """The outcome of a request. `status` is 0 if no response arrived, and `body` is decoded JSON or text."""

    status: int
    outcome: str
    body: Any

    @property
    def error_text(self) -> str:
        """A readable description of the failure."""
        if isinstance(self.body, dict):
            return f"{self.status} {self.body.get('detail', '')}".strip()
        return f"{self.status or 'no response'} {self.body}".strip()


@dataclass
class PeerHttpClient:
    """An HTTP client without retries or failover, used with `async with`. `urls` maps peer IDs to base URLs."""

    urls: Mapping[str, str]
    tls: ssl.SSLContext | None = None
    headers: Mapping[str, str] = field(default_factory=dict)

    @property
    def peers(self) -> tuple[str, ...]:
        return tuple(self.urls)

    async def __aenter__(self) -> Self:
        self._pool = AsyncPool(MAX_CONNECTIONS)
        return self

    async def __aexit__(self, *_error: object) -> None:
        await self._pool.aclose()

    async def request(
        self, peer: str, method: str, path: str, body: object = None, *, timeout_s: float = 5.0, key: str = ""
    ) -> PeerResponse:
        """Send a request. `key` is its idempotency key. Network errors and timeouts are returned as outcomes."""
        headers = {**self.headers, "Quorate-Timeout": f"{timeout_s:g}"}
        headers |= {"Idempotency-Key": key} if key else {}
        data = b""
        if body is not None:
            data = msgspec.json.encode(body)
            headers["Content-Type"] = "application/json"
        received = bytearray()
        try:
            async with asyncio.timeout(timeout_s + GRACE_S):
                response = await self._pool.open(method, str(URL(self.urls[peer] + path)), headers, data, self.tls)
                with closing(response):
                    while chunk := await response.read():
                        received += chunk
        except UnreachableError as error:
            return PeerResponse(0, REFUSED, f"no connection: {error}")
        except OSError as error:  # This includes a timeout.
            return PeerResponse(0, UNKNOWN, type(error).__name__)
        return classify_response(response.status, bytes(received))


def classify_response(status: int, body: bytes) -> PeerResponse:
    decoded = _decode_body(body)
    return PeerResponse(status, _outcome(status, decoded), decoded)


def _outcome(status: int, decoded: object) -> str:
    if status < 400:
        return DONE
    if isinstance(decoded, dict) and decoded.get("outcome") in (REFUSED, UNKNOWN):
        return str(decoded["outcome"])
    return REFUSED if status < 500 else UNKNOWN


def _decode_body(text: bytes) -> Any:
    try:
        return msgspec.json.decode(text)
    except msgspec.DecodeError:
        return text.decode("utf-8", "replace")
