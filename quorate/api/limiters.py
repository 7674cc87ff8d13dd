"""Schemas and the endpoint for cluster-wide rate limiters."""

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from quorate.api.endpoint import TIMEOUT_HEADERS, Endpoint, RetrySafety
from quorate.api.types import MAX_WAIT_S
from quorate.scheduling.model.limits import MAX_RATE

PermitCount = Annotated[int, Meta(ge=1, le=MAX_RATE, description=f"an integer from 1 to {MAX_RATE:,}")]


class RateLimitRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request for permits. All users of a limiter must specify the same `rate`, `per` and `burst`.

    Attributes:
        rate: Number of permits per period.
        per: Length of the period, in seconds.
        burst: Maximum number of permits available at once. Defaults to `rate`.
        count: Number of permits to acquire.
        wait: Maximum time to wait, in seconds.
    """

    rate: PermitCount
    per: Annotated[float, Meta(ge=0.001, le=86400, description="seconds, 0.001 to 86,400")] = 1
    burst: PermitCount | None = None
    count: PermitCount = 1
    wait: Annotated[float, Meta(ge=0, le=MAX_WAIT_S, description=f"seconds, 0 to {MAX_WAIT_S:g}")] = 0


class RateLimitInfo(msgspec.Struct):
    """Confirms that the permits were acquired.

    Attributes:
        name: Name of the rate limiter.
        waited: Seconds for which the server delayed the response.
    """

    name: str
    waited: float


ACQUIRE: Final = Endpoint(
    "POST",
    "/v1/limiters/{name}/acquire",
    "limiter_acquire",
    "Wait for permits from a rate limiter",
    RateLimitInfo,
    permission="submit",
    retry=RetrySafety.IDEMPOTENT,
    requests=(RateLimitRequest,),
    body_required=True,
    query=("namespace",),
    headers=("Idempotency-Key", *TIMEOUT_HEADERS),
    namespaced=True,
)
