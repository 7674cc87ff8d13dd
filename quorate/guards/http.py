"""Helpers for passing fencing tokens to any HTTP server in the `Quorate-Fence` header.

As with `If-Match`, the server responds with 412 to a stale token and with 428 (RFC 6585) to a missing one. This module
only parses the header and builds the response. Check the token with the SQL or file guard.
"""

from typing import NamedTuple

from quorate.guards.fence import FenceRejectedError, parse_fence

__all__ = ["HEADER", "MISSING", "STALE", "FenceErrorResponse", "error_response", "parse_header"]

HEADER = "Quorate-Fence"
MISSING = 428
STALE = 412


class FenceErrorResponse(NamedTuple):
    """The HTTP response for a rejected fencing token.

    Attributes:
        status: 412 or 428.
        problem: The body, to be sent as `application/problem+json` (RFC 9457).
    """

    status: int
    problem: dict[str, object]


def parse_header(value: str | bytes | None) -> int | None:
    """Parse the `Quorate-Fence` header.

    Args:
        value: The header value from WSGI (text) or ASGI (bytes), or None if it is absent.

    Returns:
        The token, or None if it is missing or invalid. Every guard rejects None.
    """
    return parse_fence(value.decode("latin-1") if isinstance(value, bytes) else value or "")


def error_response(error: FenceRejectedError) -> FenceErrorResponse:
    """Build the response to a request whose fencing token was rejected.

    Args:
        error: The error that the guard raised.

    Returns:
        Status 428 for a missing token or 412 for a stale one, with a problem body.
    """
    if error.fence is None:
        status = MISSING
        title = f"Fencing token required; send {HEADER}: NUMBER"
    else:
        status = STALE
        title = "Stale fencing token"
    return FenceErrorResponse(status, {"status": status, "title": title, "detail": str(error)})
