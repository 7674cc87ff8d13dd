"""Count the scheduling rounds that a task waits between becoming ready and being granted.

In one round, every peer with a free slot claims once. A new round starts when a peer claims again after all peers with
a free slot have claimed. Slots and claims are derived from log events, and one peer's claims in one entry count as one
claim.
"""

from collections import Counter
from itertools import groupby
from operator import attrgetter

import msgspec

MAX_ROUNDS = 2
"""The maximum wait of the next task in order: the round in progress, plus one reserved for its preferred peer."""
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
    """The number of completed rounds, and of grants to other tasks, before a task was granted."""

    rounds: int = 0
    grants: int = 0
    claimed: set[str] = msgspec.field(default_factory=set)
    """The peers that have claimed in the current round."""

    def note_claim(self, peer: str, free: set[str]) -> None:
        """Record a claim. `free` holds the peers that had a free slot before it."""
        if peer in self.claimed and free <= self.claimed:
            self.rounds += 1
            self.claimed.clear()
        self.claimed.add(peer)


def rounds_waited(large: list[LoggedTaskEvent], small: list[LoggedTaskEvent]) -> list[RoundsWaited]:
    """Measure the wait of each granted task of a small tenant that competes with a large one.

    Capacity is inferred from the events, so every peer must have been fully busy at some point.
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
    """Return each peer's peak number of busy slots, relative to the start of the events."""
    busy: Counter[str] = Counter()
    peak: dict[str, int] = {}
    for event in events:
        if step := SLOT_DELTAS.get(event.kind):
            busy[event.peer] += step
            peak[event.peer] = max(peak.get(event.peer, 0), busy[event.peer])
    return peak
