"""The fence of a request, for servers of any kind.

Law: as with `If-Match`, the client says what it relies on and the server refuses when that is over: 412, or 428 (RFC
6585) if it said nothing. Only the header is read here; the comparison is the guard's of what the request changes.
"""

from typing import NamedTuple

from quorate.guards.fence import FenceRejectedError, parse_fence

HEADER = "Quorate-Fence"
MISSING = 428
OUTDATED = 412


class FenceErrorResponse(NamedTuple):
    """What to answer. `problem`: as JSON, with the type `application/problem+json` (RFC 9457)."""

    status: int
    problem: dict[str, object]


def parse_header(value: str | bytes | None) -> int | None:
    """value: of the header, as WSGI (`environ.get("HTTP_QUORATE_FENCE")`) or ASGI has it. None if that is no number,
    and every guard refuses None."""
    return parse_fence(value.decode("latin-1") if isinstance(value, bytes) else value or "")


def error_response(stale: FenceRejectedError) -> FenceErrorResponse:
    """The answer to a request whose fence a guard refused."""
    if stale.fence is None:
        status, title = MISSING, f"Send the fence of what you hold: {HEADER}: NUMBER"
    else:
        status, title = OUTDATED, "Another holder was here already"
    return FenceErrorResponse(status, {"status": status, "title": title, "detail": str(stale)})
