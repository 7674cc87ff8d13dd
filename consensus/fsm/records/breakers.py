"""What the state remembers of a circuit breaker.

Law: a record is there only while it may matter: from the first failure until the window has passed over the last end
it counts, or as long as it is open. Field order is the storage format: append only.
"""

from typing import Literal

import msgspec

from quorate.consensus.fsm.records.sorted_index import SortedIndex
from quorate.scheduling.model.breaker import BreakerRule, WindowBucket
from quorate.scheduling.model.task import Count, HlcTimestamp, Instant

BreakerKind = Literal["handler", "peer", "peers"]
"""`peers`: there was a failure on one of them lately, so ends on all are counted; it never opens, and is shown to
nobody."""
BreakerState = Literal["closed", "open", "half_open"]
Key = tuple[str, str]


class Breaker(msgspec.Struct, array_like=True, gc=False):
    kind: BreakerKind
    name: str
    rule: BreakerRule
    state: BreakerState = "closed"
    due: Instant = 0
    """Elapsed ms; closed: when nothing counts any more; open: when probes are let through; half-open: 0."""
    slots: list[WindowBucket] = []
    probe_fences: list[Count] = []
    """Fences of the probes under way."""
    probes_passed: Count = 0
    """Probes that have succeeded since it is half-open."""
    opened: Count = 0
    """How often it has opened since it was last at rest."""
    since: HlcTimestamp = 0
    """Of its state."""

    @property
    def key(self) -> Key:
        return self.kind, self.name


class BreakerIndex:
    """Breakers by what they are looked for by: derived, never stored."""

    def __init__(self) -> None:
        self.timers: SortedIndex[tuple[int, str, str]] = SortedIndex()
        """Those that wait for a time: (elapsed, kind, name)."""
        self.tripped: dict[Key, Breaker] = {}
        """Those that are open or half-open: no others keep anything from being granted."""

    def add(self, breaker: Breaker) -> None:
        """A record has come, or has changed."""
        if breaker.due:
            self.timers.add((breaker.due, breaker.kind, breaker.name))
        if breaker.state != "closed":
            self.tripped[breaker.key] = breaker

    def remove(self, breaker: Breaker) -> None:
        """The reverse, before its time changes."""
        if breaker.due:
            self.timers.remove((breaker.due, breaker.kind, breaker.name))
        self.tripped.pop(breaker.key, None)
