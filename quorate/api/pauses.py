"""Schemas and endpoints for pauses and circuit breakers, which keep tasks from starting."""

from datetime import datetime
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from quorate.api.cluster import PEER
from quorate.api.endpoint import IDEMPOTENT, delete, post, read
from quorate.api.parameters import Query
from quorate.api.types import Reason

PauseScope = Literal["cluster", "namespace", "queue", "handler", "peer"]


class PauseRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A request to stop starting tasks in the cluster, a namespace or a queue, or for a handler or peer.

    Attributes:
        kind: Type of the target.
        name: Name of the namespace, handler or peer. `namespace/queue` for a queue, and empty for the cluster.
        reason: Free-text reason, recorded for operators.
    """

    kind: PauseScope
    name: Annotated[str, Meta(max_length=200, description="at most 200 characters")] = ""
    reason: Reason = ""


class PeerPauseRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Options for pausing a peer.

    Attributes:
        reason: Free-text reason, recorded for operators.
    """

    reason: Reason = ""


class PauseInfo(msgspec.Struct):
    """A pause that is in effect. No new task attempts start for its target until the target is resumed.

    Attributes:
        kind: Type of the target.
        name: Name of the namespace, handler or peer. `namespace/queue` for a queue, and empty for the cluster.
        reason: Reason given by the operator.
        principal: Principal that requested the pause.
        since: When the pause began.
    """

    kind: str
    name: str
    reason: str
    principal: str
    since: datetime


class PauseListInfo(msgspec.Struct):
    """All active pauses, sorted by kind and name.

    Attributes:
        pauses: The active pauses.
    """

    pauses: list[PauseInfo]


class ResumeQuery(Query, kw_only=True):
    """Selects the pause to end.

    Attributes:
        kind: Kind of paused object.
        name: Name of the paused object. A queue is written as namespace/queue.
    """

    kind: PauseScope
    name: str = ""


class BreakerResetRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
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


LIST: Final = read("/v1/pauses", "pauses", "List active pauses", PauseListInfo)
PAUSE: Final = post(
    "/v1/pauses",
    "pause",
    "Pause the cluster, a namespace, a queue, a handler or a peer",
    "operate",
    PauseRequest,
    PauseInfo,
    retry=IDEMPOTENT,
    namespaced=True,
)
RESUME: Final = delete(
    "/v1/pauses", "resume", "End a pause", "operate", retry=IDEMPOTENT, query=ResumeQuery, namespaced=True
)
PAUSE_PEER: Final = PEER.action(
    "pause", "Stop a peer from claiming new tasks", "operate", PeerPauseRequest, PauseInfo, retry=IDEMPOTENT
)
RESUME_PEER: Final = PEER.action("resume", "Resume a paused or drained peer", "operate", None, bytes, retry=IDEMPOTENT)
LIST_BREAKERS: Final = read(
    "/v1/breakers", "breakers", "List circuit breakers that are not closed or have recent failures", BreakerListInfo
)
RESET_BREAKER: Final = post(
    "/v1/breakers/reset",
    "breaker_reset",
    "Close a circuit breaker",
    "operate",
    BreakerResetRequest,
    BreakerResetInfo,
    retry=IDEMPOTENT,
)
