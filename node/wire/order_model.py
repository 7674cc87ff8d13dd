"""What may be asked of namespaces, pauses and throttles, as types; and what is told of them.

Law: as in `model.py`.
"""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from quorate.consensus.protocol.commands.namespaces import MAX_QUEUE_WEIGHTS, MAX_WEIGHT
from quorate.node.wire.failing_model import RetryRequest
from quorate.node.wire.names import Identifier, Key
from quorate.scheduling.model.options import Throttle

MAX_LIMIT = 1_000_000_000
MAX_RATE = 1_000_000
MAX_STARTS = 1_000
MAX_PER_S = 7 * 24 * 3600

PauseScope = Literal["cluster", "namespace", "queue", "handler", "peer"]
Weight = Annotated[int, Meta(ge=1, le=MAX_WEIGHT, description=f"a whole number from 1 to {MAX_WEIGHT:,}")]
Quota = Annotated[int, Meta(ge=1, le=MAX_LIMIT, description=f"from 1 to {MAX_LIMIT:,}; null for no limit")]
Rate = Annotated[int, Meta(ge=1, le=MAX_RATE, description=f"from 1 to {MAX_RATE:,}; null for no limit")]


class ThrottleRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Of all tasks of the namespace with this key, so many at once, and so many starts in any span of `per` seconds."""

    key: Key
    running: Annotated[int, Meta(ge=1, le=MAX_LIMIT, description="at once, at least 1")] | None = None
    starts: (
        Annotated[int, Meta(ge=1, le=MAX_STARTS, description=f"in any span of `per` seconds, 1 to {MAX_STARTS:,}")]
        | None
    ) = None
    per: Annotated[float, Meta(ge=0.001, le=MAX_PER_S, description=f"seconds, 0.001 to {MAX_PER_S:,}")] | None = None


class NamespaceRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """All that a namespace is given; what is left out has no limit, or weight 1."""

    weight: Weight = 1
    live: Quota | None = None
    """Tasks that have not ended."""
    running: Quota | None = None
    """Attempts at once."""
    rate: Rate | None = None
    """Submissions per second."""
    burst: Rate | None = None
    """Submissions at once; null: as many as `rate`."""
    closed: Annotated[bool, Meta(description="takes no submissions; what is there goes on")] = False
    queues: Annotated[
        dict[Identifier, Weight],
        Meta(max_length=MAX_QUEUE_WEIGHTS, description=f"weights of queues, at most {MAX_QUEUE_WEIGHTS:,}"),
    ] = {}
    retry: RetryRequest | None = None
    """Of its tasks whose handler declares no rule."""


class NamespaceRetryInfo(msgspec.Struct):
    max: int
    schedule: tuple[float, ...]
    on: tuple[str, ...]


class NamespaceInfo(msgspec.Struct):
    """`live_now`, `running_now`: what counts towards `live` and `running`. Null: no limit."""

    name: str
    weight: int
    live: int | None
    running: int | None
    rate: int | None
    burst: int | None
    closed: bool
    queues: dict[str, int]
    retry: NamespaceRetryInfo | None
    live_now: int
    running_now: int


class NamespaceListInfo(msgspec.Struct):
    """Those with settings and those with live tasks, by name. `cursor`: ask with it for what comes next."""

    namespaces: list[NamespaceInfo]
    cursor: str | None


class PauseRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """`name`: of the namespace, handler or peer; `namespace/queue` for a queue; nothing for the cluster."""

    kind: PauseScope
    name: Annotated[str, Meta(max_length=200, description="at most 200 characters")] = ""
    why: Annotated[str, Meta(max_length=500, description="at most 500 characters, shown with the pause")] = ""


class PeerPauseRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    why: Annotated[str, Meta(max_length=500, description="at most 500 characters, shown with the pause")] = ""


class PauseInfo(msgspec.Struct):
    kind: str
    name: str
    why: str
    principal: str
    since: str


class PauseListInfo(msgspec.Struct):
    """By kind and name."""

    pauses: list[PauseInfo]


def render_throttle(throttle: Throttle) -> dict[str, str | int | float]:
    """As it was asked."""
    told: dict[str, str | int | float] = {"key": throttle.key}
    if throttle.running:
        told["running"] = throttle.running
    if throttle.starts:
        told |= {"starts": throttle.starts, "per": throttle.per_ms / 1000}
    return told
