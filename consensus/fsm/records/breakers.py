"""Circuit breaker records and their index.

Invariant: a breaker has no record until an attempt fails. The record is deleted once the breaker is closed and a full
sliding window has passed without failures. Field order is the storage format, so only append fields.
"""

from typing import Literal

import msgspec

from quorate.consensus.fsm.records.sorted_index import SortedIndex
from quorate.scheduling.model.breaker import BreakerRule, WindowBucket
from quorate.scheduling.model.task import Count, HlcTimestamp, Instant
from quorate.scheduling.model.types import FencingToken

BreakerKind = Literal["handler", "peer", "peers"]
"""What a circuit breaker covers: one handler or one peer.

The third kind, `peers`, is not a real breaker. Its record marks that an attempt has recently failed somewhere. While it
exists, every peer's successes and failures are counted, so that a failing peer can be compared with the others.
"""
BreakerState = Literal["closed", "open", "half_open"]
Key = tuple[str, str]


class Breaker(msgspec.Struct, array_like=True, gc=False):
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
        self.timers: SortedIndex[tuple[int, str, str]] = SortedIndex()
        """Pending timers as (cluster monotonic time in ms, kind, name)."""
        self.tripped: dict[Key, Breaker] = {}
        """The open and half-open circuit breakers, which are the only ones that can keep a task from starting."""

    def add(self, breaker: Breaker) -> None:
        """Index a new or changed breaker."""
        if breaker.due:
            self.timers.add((breaker.due, breaker.kind, breaker.name))
        if breaker.state != "closed":
            self.tripped[breaker.key] = breaker

    def remove(self, breaker: Breaker) -> None:
        """Remove a breaker from the index. Call this before changing `due`."""
        if breaker.due:
            self.timers.remove((breaker.due, breaker.kind, breaker.name))
        self.tripped.pop(breaker.key, None)
