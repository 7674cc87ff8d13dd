"""The token of a ring goes round.

Law: it goes from the highest priority to the lowest of those who wait for it, and begins anew; of equals the first
comer has it first. Who waited when it was given to somebody is known by numbers, which rise with arrival.
"""

from typing import NamedTuple

from quorate.consensus.protocol.events import LockEvent
from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord, PrimitiveKey
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost


class _TokenGrant(NamedTuple):
    """`after`: the priority of who had the token before."""

    at: int
    number: int
    priority: int
    after: int

    def comes_after(self, number: int, priority: int) -> bool:
        """Whether that one had to have it first."""
        mine, other = ((one >= self.after, -one) for one in (self.priority, priority))
        return (*other, number) < (*mine, self.number)


class TokenRotation:
    name = "token_goes_round"
    trigger = CheckTrigger.COORDINATION_EVENTS

    def __init__(self, story: MergedEventLog, parties: CoordinationRecord) -> None:
        self._event_log = story
        self._acquisitions = parties.acquisitions
        self._grants: dict[PrimitiveKey, list[_TokenGrant]] = {}
        self._known: set[int] = set()
        """Places that were served, or have gone."""

    def step(self, machine: SimHost) -> None:  # noqa: ARG002 - the story is of all
        for at, _, event in self._event_log.new:
            if isinstance(event, LockEvent) and event.primitive == "ring" and event.number not in self._known:
                self._known.add(event.number)
                self._on_first_event(at, event)

    def _on_first_event(self, at: int, event: LockEvent) -> None:
        """Until now that place has waited."""
        wish = self._acquisitions.get(event.lease)
        if wish is None or (event.fence and event.kind != "granted"):
            return  # it was served in an entry that nobody was left to tell of
        given = self._grants.setdefault((event.primitive, event.namespace, event.name), [])
        for one in given:
            if one.number > event.number and one.comes_after(event.number, wish.priority):
                text = f"entry {one.at} passed over {event.lease}, which waited for {wish} until entry {at}"
                raise Violation(self.name, text)
        if event.kind == "granted":
            after = given[-1].priority if given else 0
            given.append(_TokenGrant(at, event.number, wish.priority, after))

    def end(self) -> None:
        """Every place has been judged when it was served, or given up."""
