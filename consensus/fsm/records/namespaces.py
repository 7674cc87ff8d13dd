"""Records that control dispatch: namespace settings, fair-share times, pauses, throttles and mean run times.

Field order is the storage format, so only append fields.
"""

import msgspec

from quorate.scheduling.model.task import Count, HlcTimestamp, Instant, Ms

ShareKey = tuple[str, str, str]
ThrottleKey = tuple[str, str]


class VirtualTime(msgspec.Struct, array_like=True, gc=False):
    """A counter of weighted fair queueing, which measures how much service a namespace or queue has received.

    For these counters, `kind` is `namespace` or `queue`. Two other kinds store the value at which a newly active
    namespace (`clock`) or queue (`queue_clock`) starts counting.
    """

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
    blob_bytes: Count = 0
    tokens: Count = 0
    """Tokens in the bucket that limits the submission rate, as of the time `filled_elapsed`. A task costs 1,000."""
    filled_elapsed: Instant = 0


class PauseRecord(msgspec.Struct, array_like=True):
    kind: str
    name: str
    reason: str
    principal: str
    since_stamp: HlcTimestamp
    drain_deadline: Instant | None = None
    """For a draining peer, the cluster monotonic time (ms) at which it requeues the attempts that are still running.
    """


class ThrottleState(msgspec.Struct, array_like=True):
    """The concurrency and rate limits of the tasks that share a throttle key.

    The most recently submitted task sets the limits. The record is deleted once all these tasks have finished and their
    starts no longer count towards the rate limit.
    """

    namespace: str
    key: str
    running: Count
    starts: Count
    per_ms: Ms
    recent: list[Instant]
    """The start times of the attempts that still count towards the rate limit, oldest first.

    The times are in ms of cluster monotonic time. The rate limit bounds the length of the list.
    """


class RunTime(msgspec.Struct, array_like=True, gc=False):
    """Moving average of a handler's successful run times, in units of 1/256 ms."""

    handler: str
    mean: Count
