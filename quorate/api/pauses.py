"""Schemas and endpoints for pauses, which stop new attempts from starting while running attempts continue."""

from datetime import datetime
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from quorate.api.endpoint import Endpoint, RetrySafety
from quorate.api.parameters import Query, ReadQuery
from quorate.api.types import Reason

PauseScope = Literal["cluster", "namespace", "queue", "handler", "peer"]


class PauseRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request to stop starting tasks in the cluster, a namespace or a queue, or for a handler or peer.

    Attributes:
        kind: Type of the target.
        name: Name of the namespace, handler or peer. `namespace/queue` for a queue, and empty for the cluster.
        reason: Free-text reason, recorded for operators.
    """

    kind: PauseScope
    name: Annotated[str, Meta(max_length=200, description="at most 200 characters")] = ""
    reason: Reason = ""


class PeerPauseRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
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


LIST: Final = Endpoint(
    "GET", "/v1/pauses", "pauses", "List active pauses", PauseListInfo, permission="read", query=ReadQuery
)
PAUSE: Final = Endpoint(
    "POST",
    "/v1/pauses",
    "pause",
    "Pause the cluster, a namespace, a queue, a handler or a peer",
    PauseInfo,
    permission="operate",
    retry=RetrySafety.IDEMPOTENT,
    requests=(PauseRequest,),
    namespaced=True,
)
RESUME: Final = Endpoint(
    "DELETE",
    "/v1/pauses",
    "resume",
    "End a pause",
    bytes,
    permission="operate",
    retry=RetrySafety.IDEMPOTENT,
    query=ResumeQuery,
    namespaced=True,
)
PAUSE_PEER: Final = Endpoint(
    "POST",
    "/v1/peers/{id}/pause",
    "peer_pause",
    "Stop a peer from claiming new tasks",
    PauseInfo,
    permission="operate",
    retry=RetrySafety.IDEMPOTENT,
    requests=(PeerPauseRequest,),
)
RESUME_PEER: Final = Endpoint(
    "POST",
    "/v1/peers/{id}/resume",
    "peer_resume",
    "Resume a paused or drained peer",
    bytes,
    permission="operate",
    retry=RetrySafety.IDEMPOTENT,
)
