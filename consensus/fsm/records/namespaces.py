"""Records that control dispatch: namespace settings, fair-share times, pauses, throttles and mean run times.

Field order is the storage format, so only append fields.
"""

import msgspec

from quorate.scheduling.model.task import Count, HlcTimestamp, Instant, Ms

ShareKey = tuple[str, str, str]
ThrottleKey = tuple[str, str]


class VirtualTime(msgspec.Struct, array_like=True, gc=False):
    """A fair-share virtual time. `kind` is `namespace`, `queue`, `clock` (global) or `queue_clock` (per namespace)."""

    kind: str
    namespace: str
    queue: str
    virtual_time: int


class NamespaceRecord(msgspec.Struct, array_like=True):
    """Settings of a namespace. A namespace without a record has weight 1 and no limits."""

    name: str
    weight: Count
    live: Count
    running: Count
    rate: Count
    burst: Count
    closed: bool
    queues: dict[str, Count]
    retry: bytes
    tokens: Count = 0
    """Level of the submission token bucket at `filled_elapsed`, in thousandths of a task."""
    filled_elapsed: Instant = 0


class PauseRecord(msgspec.Struct, array_like=True):
    kind: str
    name: str
    reason: str
    principal: str
    since_stamp: HlcTimestamp
    drain_deadline: Instant | None = None
    """For a draining peer, the cluster time (ms) at which it requeues the attempts that are still running."""


class ThrottleState(msgspec.Struct, array_like=True):
    """A throttle, with the limits of the latest task that used it.

    It exists while it has live tasks or recent starts.
    """

    namespace: str
    key: str
    running: Count
    starts: Count
    per_ms: Ms
    recent: list[Instant]
    """Cluster times (ms) of the starts in the current window, oldest first. Bounded by the highest recent `starts`."""


class RunTime(msgspec.Struct, array_like=True, gc=False):
    """Moving average of a handler's successful run times, in units of 1/256 ms."""

    handler: str
    mean: Count
