"""A single blocking HTTP request to a peer, used for joining a cluster and by `quorate doctor`."""

import http.client
import json
import ssl
from collections.abc import Mapping
from contextlib import closing
from typing import NamedTuple

from quorate.node.config import Address
from quorate.node.config.certificate import UntrustedCertificateError
from quorate.node.security.tls import is_peer_certificate

MAX_RESPONSE_BYTES = 4 * 1024 * 1024


class HttpReply(NamedTuple):
    """A response whose body is truncated to MAX_RESPONSE_BYTES."""

    status: int
    headers: http.client.HTTPMessage
    body: bytes


def send_request(
    address: Address,
    tls: ssl.SSLContext | None,
    method: str,
    path: str,
    *,
    timeout_s: float,
    body: object = None,
    headers: Mapping[str, str] | None = None,
) -> HttpReply:
    """Send a request with an optional JSON body on a new connection.

    If `tls` verifies certificates, the server must present a peer certificate before anything is sent.

    Raises:
        UntrustedCertificateError: The server's certificate does not have the peer role.
        OSError: The connection or the TLS handshake failed.
        http.client.HTTPException: The response is not valid HTTP.
    """
    connection = (
        http.client.HTTPConnection(address.host, address.port, timeout=timeout_s)
        if tls is None
        else http.client.HTTPSConnection(address.host, address.port, timeout=timeout_s, context=tls)
    )
    with closing(connection):
        connection.connect()
        if (
            isinstance(connection.sock, ssl.SSLSocket)
            and connection.sock.context.verify_mode is not ssl.CERT_NONE
            and not is_peer_certificate(connection.sock.getpeercert() or {})
        ):
            raise UntrustedCertificateError("the server did not present a peer certificate")
        connection.request(method, path, None if body is None else json.dumps(body), headers or {})
        response = connection.getresponse()
        return HttpReply(response.status, response.headers, response.read(MAX_RESPONSE_BYTES))
