"""Records that control dispatch: namespaces, fair shares, pauses, throttles, run times, circuit breakers and rollouts.

Invariants:
- A breaker has no record until an attempt fails. The record is deleted once the breaker is closed and a full sliding
  window has passed without failures.
- The size of a rollout's record is bounded, however long the rollout lasts.
- Field order is the storage format, so only append fields.
"""

from typing import Annotated, Literal

import msgspec

from quorate.consensus.fsm.records.sorted_index import Lookup, SortedIndex
from quorate.scheduling.messages import Detail
from quorate.scheduling.model.breaker import BreakerRule, WindowBucket
from quorate.scheduling.model.rollout import RolloutKind, RolloutState, Share
from quorate.scheduling.model.task import Count, HlcTimestamp, Instant, Ms
from quorate.scheduling.model.types import FencingToken

ShareKey = tuple[str, str, str]
ThrottleKey = tuple[str, str]


class VirtualTime(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """A counter of weighted fair queueing, which measures how much service a namespace or queue has received.

    For these counters, `kind` is `namespace` or `queue`. Two other kinds store the value at which a newly active
    namespace (`clock`) or queue (`queue_clock`) starts counting.
    """

    kind: str
    namespace: str
    queue: str
    virtual_time: Annotated[int, msgspec.Meta(ge=0)]


class NamespaceRecord(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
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


class PauseRecord(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    kind: str
    name: str
    reason: str
    principal: str
    since_stamp: HlcTimestamp
    drain_deadline: Instant | None = None
    """For a draining peer, the cluster monotonic time (ms) at which it requeues the attempts that are still running.
    """


class ThrottleState(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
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


class RunTime(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """Moving average of a handler's successful run times, in units of 1/256 ms."""

    handler: str
    mean: Count


BreakerKind = Literal["handler", "peer", "peers"]
"""What a circuit breaker covers: one handler or one peer.

The third kind, `peers`, is not a real breaker. Its record marks that an attempt has recently failed somewhere. While it
exists, every peer's successes and failures are counted, so that a failing peer can be compared with the others.
"""
BreakerState = Literal["closed", "open", "half_open"]
Key = tuple[str, str]


class Breaker(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    kind: BreakerKind
    name: str
    rule: BreakerRule
    state: BreakerState = "closed"
    due: Instant = 0
    """Cluster monotonic time (ms) at which a closed breaker is deleted or an open one becomes half-open. 0 while
    half-open.
    """
    slots: list[WindowBucket] = []
    """Buckets of the sliding window."""
    probe_fences: list[FencingToken] = []
    """Fencing tokens of the probe attempts that are running."""
    probes_passed: Count = 0
    """Number of successful probes since the breaker became half-open."""
    opened: Count = 0
    """Number of times the breaker has opened since this record was created."""
    since: HlcTimestamp = 0
    """Time of the last state change."""

    @property
    def key(self) -> Key:
        return self.kind, self.name


class BreakerIndex:
    """In-memory index of circuit breakers, rebuilt on restore."""

    def __init__(self) -> None:
        self.timers: SortedIndex[tuple[int, Key]] = SortedIndex()
        """Pending timers, in cluster monotonic time."""
        self.tripped: Lookup[Key, Breaker] = Lookup()
        """The open and half-open circuit breakers, which are the only ones that can keep a task from starting."""

    def adjust(self, breaker: Breaker, change: int) -> None:
        if breaker.due:
            self.timers.adjust((breaker.due, breaker.key), change)
        if breaker.state != "closed":
            self.tripped.adjust(breaker.key, breaker, change)


MAX_HISTORY = 32


class VariantStats(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """Attempt outcomes of the old or new variant while the rollout was in progress."""

    succeeded: Count = 0
    failed: Count = 0
    """Number of attempts that raised an error or timed out."""
    lost: Count = 0
    """Number of attempts lost because their peer failed, excluding failures of several peers at once."""
    run_ms: Count = 0
    """Total run time of the successful attempts."""
    slots: list[WindowBucket] = []
    """Recent success and failure counts in time buckets, used to decide on an automatic rollback."""


class RolloutStep(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """One change to a rollout.

    `action` is `started`, `changed`, `promoted` or `rolled_back`. `principal` is empty for automatic or unauthenticated
    changes.
    """

    stamp: HlcTimestamp
    action: str
    principal: str
    detail: Detail


class RolloutRecord(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    name: str
    kind: RolloutKind
    old: str
    new: str
    share: Share
    namespaces: tuple[str, ...] = ()
    peers: tuple[str, ...] = ()
    rule: BreakerRule | None = None
    state: RolloutState = "in_progress"
    old_stats: VariantStats = msgspec.field(default_factory=VariantStats)
    new_stats: VariantStats = msgspec.field(default_factory=VariantStats)
    history: list[RolloutStep] = []
    """The last `MAX_HISTORY` changes, oldest first."""
    steps: Count = 0
    """Total number of changes."""
