"""Read consistency: linearizable by default, or stale on request."""

from typing import Final

from quorate.node.admission.errors import invalid_field
from quorate.node.http.request import HttpRequest
from quorate.node.http.response import Headers
from quorate.node.http.service import HttpService

STALE: Final = "stale"
CONSISTENCIES: Final = ("linearizable", STALE)


def check_consistency(consistency: str | None, allowed: tuple[str, ...] = CONSISTENCIES) -> None:
    """Raise `ProblemError` if the `consistency` parameter has an unknown value."""
    if consistency is not None and consistency not in allowed:
        raise invalid_field(
            "consistency", f"unknown read consistency: got {consistency[:40]!r}, expected one of {', '.join(allowed)}"
        )


async def prepare_read(service: HttpService, request: HttpRequest, consistency: str | None) -> tuple[int, Headers]:
    """Wait until the local replica can serve the request, and return its log index and response headers.

    Reads are linearizable by default and fail with 503 without quorum. With `consistency=stale` this returns
    immediately, and the headers report the age of the state. Call it once per request.
    """
    check_consistency(consistency)
    if consistency == STALE:
        request.timeout_s()
        await request.permit.wait_for_read()
        status = service.peer.status()
        request.age_headers = {"Quorate-Stale-Seconds": f"{status.stale_s:.3f}"}
        return status.applied_index, dict(request.age_headers)
    index = await service.gateway.read_index(request.timeout_s())
    await request.permit.wait_for_read()  # One confirmation from the leader releases all waiting reads at once.
    return index, {}
