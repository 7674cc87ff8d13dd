"""Mutual exclusion, judged where it counts: at the thing that a lock guards.

Laws:
- When somebody who was given the lock later has written, nobody who was given it before writes any more, however late
he wakes up.
- Whoever was given it last is not refused.
Both follow from fences that rise with every grant, and only from them: the guard knows nothing else.
"""

from collections import Counter

from quorate.consensus.protocol.events import LockEvent
from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord, FencedWrite, PrimitiveKey
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost


class FencedWrites:
    name = "guard_kept"
    trigger = CheckTrigger.EVENTS

    def __init__(self, story: MergedEventLog, parties: CoordinationRecord) -> None:
        self._event_log = story
        self._writes = parties.writes
        self._checked = 0
        self._grant_numbers: dict[tuple[PrimitiveKey, int], int] = {}
        """By what and to which request: the how manyth grant it was."""
        self._grants: Counter[PrimitiveKey] = Counter()
        self._last: dict[PrimitiveKey, int] = {}
        """The latest grant under which somebody has written."""

    def step(self, machine: SimHost) -> None:  # noqa: ARG002 - the story is of all
        for _, _, event in self._event_log.new:
            if isinstance(event, LockEvent) and event.kind == "granted":
                address = event.primitive, event.namespace, event.name
                self._grants[address] += 1
                self._grant_numbers[address, event.request] = self._grants[address]
        self._check_new_writes()

    def _check_new_writes(self) -> None:
        while self._checked < len(self._writes):
            self._check(self._writes[self._checked])
            self._checked += 1

    def _check(self, write: FencedWrite) -> None:
        grant, last = self._grant_numbers.get((write.address, write.request), 0), self._last.get(write.address, 0)
        what = f"what {write.address[0]} {write.address[2]!r} guards"
        if write.accepted and grant < last:
            raise Violation(self.name, f"a stale write under fence {write.fence} was accepted by {what}")
        if not write.accepted and grant > last:
            raise Violation(self.name, f"the holder was refused by {what}: its fence {write.fence} is an old one")
        if write.accepted:
            self._last[write.address] = grant

    def end(self) -> None:
        self._check_new_writes()
