"""Check mutual exclusion at the resource that a lock protects.

Invariants:
- After a holder has written, the resource rejects writes from all earlier holders.
- The resource never rejects the latest holder.

The resource only compares fencing tokens, so both invariants depend on the token increasing every time the lock is
acquired.
"""

from collections import Counter

from quorate.consensus.protocol.events import LockEvent
from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord, FencedWrite, PrimitiveKey
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost


class FencedWrites(Checker):
    name = "fenced_writes"
    trigger = CheckTrigger.EVENTS

    def __init__(self, event_log: MergedEventLog, record: CoordinationRecord) -> None:
        self._event_log = event_log
        self._writes = record.writes
        self._checked = 0
        self._grant_numbers: dict[tuple[PrimitiveKey, int], int] = {}
        """The order in which each lock was acquired.

        The key is (lock, request number). The value is 1 for the first request that acquired the lock, 2 for the
        second, and so on.
        """
        self._grants: Counter[PrimitiveKey] = Counter()
        self._last: dict[PrimitiveKey, int] = {}
        """For each lock, the latest holder that wrote to the protected resource, numbered in acquisition order."""

    def step(self, host: SimHost) -> None:  # noqa: ARG002 - the check is cluster-wide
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
        resource = f"the resource protected by {write.address[0]} {write.address[2]!r}"
        if write.accepted and grant < last:
            raise Violation(self.name, f"a write with the stale fencing token {write.fence} was accepted by {resource}")
        if not write.accepted and grant > last:
            raise Violation(
                self.name,
                (
                    f"{resource} rejected a write by the current lock holder, because the holder's fencing "
                    f"token {write.fence} is too low"
                ),
            )
        if write.accepted:
            self._last[write.address] = grant

    def end(self) -> None:
        self._check_new_writes()
