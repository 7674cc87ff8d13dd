"""A single blocking HTTP request to a peer, used for joining a cluster and by `quorate doctor`."""

import socket
import ssl
import time
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import msgspec

from quorate.connections import UnreachableError
from quorate.connections.blocking import Exchange, create_pool
from quorate.connections.tls_errors import UntrustedCertificateError
from quorate.connections.unix import format_endpoint
from quorate.node.config import Address
from quorate.node.security.tls import is_peer_certificate

MAX_RESPONSE_BYTES = 4 * 1024 * 1024


class HttpReply(NamedTuple):
    """A response whose body is truncated to MAX_RESPONSE_BYTES."""

    status: int
    headers: Mapping[str, str]
    body: bytes


class _PeerExchange(Exchange):
    def attach(self, connected: socket.socket) -> float:
        if (
            isinstance(connected, ssl.SSLSocket)
            and connected.context.verify_mode is not ssl.CERT_NONE
            and not is_peer_certificate(connected.getpeercert() or {})
        ):
            raise UntrustedCertificateError("the server did not present a peer certificate")
        return super().attach(connected)


def send_request(
    address: Address | Path,
    tls: ssl.SSLContext | None,
    method: str,
    path: str,
    *,
    timeout_s: float,
    body: object = None,
    headers: Mapping[str, str] | None = None,
) -> HttpReply:
    """Send a request with an optional JSON body on a new connection to a port or a Unix socket.

    If `tls` verifies certificates, the server must present a peer certificate before anything is sent.

    Raises:
        UntrustedCertificateError: The server's certificate does not have the peer role.
        OSError: The connection or the TLS handshake failed, the response is invalid, or `timeout_s` has passed.
    """
    data = b"" if body is None else msgspec.json.encode(body)
    scheme = "http" if tls is None else "https"
    received = b""
    endpoint = format_endpoint(address) if isinstance(address, Path) else f"{scheme}://{address}"
    with create_pool(endpoint, tls, 1) as pool, closing(_PeerExchange()) as exchange:
        exchange.deadline = time.monotonic() + timeout_s
        try:
            response = exchange.send(pool, method, path, headers or {}, data)
        except UnreachableError as error:
            raise error.__cause__ or error from None  # The callers explain each kind of failure themselves.
        while len(received) < MAX_RESPONSE_BYTES and (chunk := exchange.read()):
            received += chunk
        return HttpReply(response.status, response.headers, received[:MAX_RESPONSE_BYTES])
