"""Count the scheduling rounds that a task waits between becoming ready and being assigned to a peer.

Peers pull work by claiming ready tasks. A round is complete once every peer with a free worker slot has made a claim.
The next round starts when one of those peers makes another claim. All tasks that one peer takes in one log entry count
as a single claim. This module infers both the claims and the free slots from task events.
"""

from collections import Counter
from itertools import groupby
from operator import attrgetter

import msgspec

SLOT_DELTAS = {"running": 1, "succeeded": -1}
"""The change in a peer's busy slots for each event kind."""


class LoggedTaskEvent(msgspec.Struct, frozen=True, order=True):
    """A task event with its log index and its position `n` within the entry."""

    index: int
    n: int
    kind: str
    task: str
    peer: str


class RoundsWaited(msgspec.Struct):
    """How long a task waited to start, in scheduling rounds and in the number of other tasks that started first."""

    rounds: int = 0
    grants: int = 0
    claimed: set[str] = msgspec.field(default_factory=set)
    """The peers that have claimed tasks in the current scheduling round."""

    def note_claim(self, peer: str, free: set[str]) -> None:
        """Record that `peer` claimed tasks. `free` holds the peers that had a free worker slot just before that."""
        if peer in self.claimed and free <= self.claimed:
            self.rounds += 1
            self.claimed.clear()
        self.claimed.add(peer)


def rounds_waited(large: list[LoggedTaskEvent], small: list[LoggedTaskEvent]) -> list[RoundsWaited]:
    """Measure how long each task of a small tenant waited to start while competing with a large tenant.

    A peer's number of worker slots is inferred from its peak load, so every peer must have been fully busy at some
    point.
    """
    events = sorted(large + small)
    measured = {event.task for event in small}
    busy, peak = Counter[str](), _peak_slots(events)
    waiting: dict[str, RoundsWaited] = {}
    granted = []
    for _, entry in groupby(events, attrgetter("index")):
        free = {peer for peer in peak if busy[peer] < peak[peer]}
        claimants = set[str]()
        for event in entry:
            if event.kind == "submitted" and event.task in measured:
                waiting[event.task] = RoundsWaited()
            busy[event.peer] += SLOT_DELTAS.get(event.kind, 0)
            if event.kind != "running":
                continue
            if event.peer not in claimants:
                claimants.add(event.peer)
                for wait in waiting.values():
                    wait.note_claim(event.peer, free)
            if event.task in waiting:
                granted.append(waiting.pop(event.task))
            for wait in waiting.values():
                wait.grants += 1
    return granted


def _peak_slots(events: list[LoggedTaskEvent]) -> dict[str, int]:
    """Return the highest number of attempts that each peer ran at once, assuming that all peers start idle."""
    busy: Counter[str] = Counter()
    peak: dict[str, int] = {}
    for event in events:
        if step := SLOT_DELTAS.get(event.kind):
            busy[event.peer] += step
            peak[event.peer] = max(peak.get(event.peer, 0), busy[event.peer])
    return peak
