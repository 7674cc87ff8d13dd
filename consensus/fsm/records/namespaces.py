"""The records about order: shares, namespaces, pauses, throttles.

Law: as in `records.py`.
"""

import msgspec

from quorate.scheduling.model.task import Count, HlcTimestamp, Instant, Ms

ShareKey = tuple[str, str, str]
ThrottleKey = tuple[str, str]


class VirtualTime(msgspec.Struct, array_like=True, gc=False):
    """A virtual time (`fair.py`). `kind`: `clock` (of all namespaces), `namespace`, `clock of queues` (of one
    namespace), `queue`."""

    kind: str
    namespace: str
    queue: str
    virtual_time: int


class NamespaceRecord(msgspec.Struct, array_like=True):
    """What a namespace was given. One without a record has weight 1 and no limits."""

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
    """Of its bucket of submissions, in thousandths, when it was last looked at."""
    filled_elapsed: Instant = 0


class PauseRecord(msgspec.Struct, array_like=True):
    kind: str
    name: str
    reason: str
    principal: str
    since_stamp: HlcTimestamp
    drain_deadline: Instant | None = None
    """Of a peer that is drained: the elapsed ms at which it gives back what still runs."""


class ThrottleState(msgspec.Struct, array_like=True):
    """As the task accepted last said. Stands as long as a live task names it, or a start still counts."""

    namespace: str
    key: str
    running: Count
    starts: Count
    per_ms: Ms
    recent: list[Instant]
    """Elapsed ms of the starts that count, oldest first; at most the highest `starts` in that time."""


class RunTime(msgspec.Struct, array_like=True, gc=False):
    """How long attempts of a handler take that succeed: a running mean in 256ths of a millisecond."""

    handler: str
    mean: Count
