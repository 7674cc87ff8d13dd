"""How many scheduling rounds passed between a task's being ready and its grant, from the events of the log.

Law: a round is one claim by each peer that has a free thread. So the next one begins when a peer claims that has
claimed in this one, and no peer with a free thread is left that has not. A thread is free, and a claim made, when the
log says so; the claims of one peer in one entry count as one.
"""

from collections import Counter
from itertools import groupby
from operator import attrgetter

import msgspec

MAX_ROUNDS = 2
"""A task whose turn it is waits for so many at most: one that was under way when it became ready, and one in which the
peer that suits it best was left to take it."""
SLOT_DELTAS = {"running": 1, "succeeded": -1}
"""Threads taken."""


class LoggedTaskEvent(msgspec.Struct, frozen=True, order=True):
    """Something that happened to a task: where in the log (index, n-th of the entry), and what."""

    index: int
    n: int
    kind: str
    task: str
    peer: str


class RoundsWaited(msgspec.Struct):
    """Of one task: rounds that were over, and tasks that others were granted, before it was."""

    rounds: int = 0
    grants: int = 0
    claimed: set[str] = msgspec.field(default_factory=set)
    """Peers that have claimed in its present round."""

    def note_claim(self, peer: str, free: set[str]) -> None:
        """`free`: the peers that had a free thread before."""
        if peer in self.claimed and free <= self.claimed:
            self.rounds += 1
            self.claimed.clear()
        self.claimed.add(peer)


def rounds_waited(crowd: list[LoggedTaskEvent], small: list[LoggedTaskEvent]) -> list[RoundsWaited]:
    """For each task of the small tenant that was granted. The events of both tenants; every peer has had all its
    threads busy at some time meanwhile.
    """
    events = sorted(crowd + small)
    looked_at = {event.task for event in small}
    busy, most = Counter[str](), _peak_slots(events)
    waiting: dict[str, RoundsWaited] = {}
    granted = []
    for _, entry in groupby(events, attrgetter("index")):
        free = {peer for peer in most if busy[peer] < most[peer]}
        claimants = set[str]()
        for event in entry:
            if event.kind == "submitted" and event.task in looked_at:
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
    """Of each peer, reckoned from what it had at first."""
    busy: Counter[str] = Counter()
    most: dict[str, int] = {}
    for event in events:
        if step := SLOT_DELTAS.get(event.kind):
            busy[event.peer] += step
            most[event.peer] = max(most.get(event.peer, 0), busy[event.peer])
    return most
