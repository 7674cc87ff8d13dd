"""Check that the token of a token ring rotates in order.

A token ring is a lock that its clients hold in turn. The current holder is said to have the token.

Invariant: the token passes from the waiter with the highest priority to the one with the lowest, then starts over.
Waiters of equal priority are served in arrival order.
"""

from typing import NamedTuple

from quorate.consensus.protocol.events import LockEvent
from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord, PrimitiveKey
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost


class _TokenGrant(NamedTuple):
    """One handover of the ring's token to a waiter. `previous_priority` is the priority of the previous holder."""

    at: int
    number: int
    priority: int
    previous_priority: int

    def comes_after(self, number: int, priority: int) -> bool:
        """Return whether the given waiter should have received the token before the waiter that did receive it."""
        own_rank, other_rank = ((value >= self.previous_priority, -value) for value in (self.priority, priority))
        return (*other_rank, number) < (*own_rank, self.number)


class TokenRotation(Checker):
    name = "token_rotation"
    trigger = CheckTrigger.COORDINATION_EVENTS

    def __init__(self, event_log: MergedEventLog, record: CoordinationRecord) -> None:
        self._event_log = event_log
        self._acquisitions = record.acquisitions
        self._grants: dict[PrimitiveKey, list[_TokenGrant]] = {}
        self._dequeued: set[int] = set()
        """The numbers of the acquire requests that are no longer waiting for the ring's token."""

    def step(self, host: SimHost) -> None:  # noqa: ARG002 - the check is cluster-wide
        for index, _, event in self._event_log.new:
            if isinstance(event, LockEvent) and event.primitive == "ring" and event.number not in self._dequeued:
                self._dequeued.add(event.number)
                self._on_first_event(index, event)

    def _on_first_event(self, index: int, event: LockEvent) -> None:
        """When a waiter leaves the queue, check that the token never skipped it while it was waiting."""
        acquisition = self._acquisitions.get(event.lease)
        if acquisition is None or (event.fence and event.kind != "granted"):
            return  # This waiter got the token, but the peer crashed before emitting that event.
        grants = self._grants.setdefault((event.primitive, event.namespace, event.name), [])
        for grant in grants:
            if grant.number > event.number and grant.comes_after(event.number, acquisition.priority):
                text = (
                    f"log entry {grant.at} passed the token of a token ring ({acquisition}) out of order: "
                    f"it skipped client {event.lease}, which kept waiting until log entry {index}"
                )
                raise Violation(self.name, text)
        if event.kind == "granted":
            previous_priority = grants[-1].priority if grants else 0
            grants.append(_TokenGrant(index, event.number, acquisition.priority, previous_priority))
