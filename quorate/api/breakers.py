"""Schemas and endpoints for the circuit breakers of handlers and peers."""

from datetime import datetime
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from quorate.api.endpoint import Endpoint, RetrySafety
from quorate.api.parameters import ReadQuery


class BreakerResetRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Identifies a circuit breaker to close. Its counters are cleared.

    Attributes:
        kind: `handler` or `peer`.
        name: Handler name or peer ID.
    """

    kind: Literal["handler", "peer"]
    name: Annotated[str, Meta(min_length=1, max_length=128, description="a handler name or peer ID")]


class BreakerRuleInfo(msgspec.Struct):
    """The thresholds of a circuit breaker. It opens when both `failures` and `percent` are reached.

    Attributes:
        failures: Minimum number of failed attempts in the window.
        percent: Minimum percentage of failed attempts in the window.
        window: Length of the sliding window, in seconds.
        open: Seconds until an open breaker becomes half-open.
        probes: Number of trial attempts that must succeed to close it.
    """

    failures: int
    percent: int
    window: float
    open: float
    probes: int


class BreakerInfo(msgspec.Struct):
    """The state of a circuit breaker.

    Attributes:
        kind: `handler` or `peer`.
        name: Handler name or peer ID.
        state: `closed`, `open` or `half_open`.
        since: Time of the latest state change.
        succeeded: Successful attempts in the window, while closed.
        failed: Failed attempts in the window, while closed.
        probes: Trial attempts in progress, while half-open.
        opened: Number of times that the breaker has opened. The count restarts when an idle breaker is discarded.
        half_open_in: Seconds until it becomes half-open. Null unless it is open.
        rule: Its thresholds.
    """

    kind: str
    name: str
    state: str
    since: datetime
    succeeded: int
    failed: int
    probes: int
    opened: int
    half_open_in: float | None
    rule: BreakerRuleInfo


class BreakerListInfo(msgspec.Struct):
    """The circuit breakers that are not closed or have recent failures.

    Attributes:
        breakers: The circuit breakers.
    """

    breakers: list[BreakerInfo]


class BreakerResetInfo(msgspec.Struct):
    """The state of a circuit breaker after a reset.

    Attributes:
        kind: `handler` or `peer`.
        name: Handler name or peer ID.
        state: Always `closed`.
    """

    kind: str
    name: str
    state: str


LIST: Final = Endpoint(
    "GET",
    "/v1/breakers",
    "breakers",
    "List circuit breakers that are not closed or have recent failures",
    BreakerListInfo,
    permission="read",
    query=ReadQuery,
)
RESET: Final = Endpoint(
    "POST",
    "/v1/breakers/reset",
    "breaker_reset",
    "Close a circuit breaker",
    BreakerResetInfo,
    permission="operate",
    retry=RetrySafety.IDEMPOTENT,
    requests=(BreakerResetRequest,),
)
