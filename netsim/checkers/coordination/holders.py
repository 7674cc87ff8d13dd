"""Nobody believes to hold what another was given (promise 4), an election has one leader, a ring one token, and whoever
asks for several things is given all or none.

Laws:
- At the moment of true time at which somebody is granted something, all who still believe that they hold a part of it
  leave room for him, each by his own clock. A peer that catches up applies many entries in one step: whoever was
  granted it by a later one may believe so already.
- The story never shows two leaders of one election or two tokens of a ring, and each new holder has a higher fence.
"""

from typing import TypeGuard

from quorate.consensus.protocol.events import ClientSessionEvent, Event, LockEvent
from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord, PrimitiveKey
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost

EXCLUSIVE_KINDS = frozenset({"election", "ring"})


def _is_grant(event: Event) -> TypeGuard[LockEvent]:
    return isinstance(event, LockEvent) and event.kind == "granted"


class MutualExclusion:
    name = "one_trusting_holder"
    trigger = CheckTrigger.COORDINATION_EVENTS

    def __init__(self, story: MergedEventLog, parties: CoordinationRecord) -> None:
        self._event_log = story
        self._record = parties

    def step(self, machine: SimHost) -> None:  # noqa: ARG002 - the story is of all
        grants = [(at, event) for at, _, event in self._event_log.new if _is_grant(event)]
        for n, (at, grant) in enumerate(grants, 1):
            self._check(at, grant, {(later.lease, later.fence) for _, later in grants[n:]})
        for at, _, event in self._event_log.new:
            if isinstance(event, ClientSessionEvent) and event.kind == "expired":
                trusted = self._record.sessions.get(event.session)
                if trusted is not None and trusted():
                    raise Violation(self.name, f"entry {at} ended session {event.session} while it was trusted")

    def _check(self, at: int, event: LockEvent, granted_since: set[tuple[str, int]]) -> None:
        wishes = self._record.acquisitions
        mine = wishes.get(event.lease)
        if mine is None:
            return
        others = [
            wish
            for wish in wishes.values()
            if wish is not mine
            and wish.kind == mine.kind
            and event.name in wish.names
            and granted_since.isdisjoint((wish.session, fence) for fence in wish.fences)
            and wish.assumes_held()
        ]
        if sum(wish.weight for wish in others) + mine.weight > mine.limit:
            still = ", ".join(wish.session for wish in others)
            raise Violation(self.name, f"entry {at} gives {mine} to {event.lease}, and {still} still trust to hold it")

    def end(self) -> None:
        """Every grant has been judged."""


class AtomicAcquire:
    name = "all_or_none"
    trigger = CheckTrigger.EVENTS

    def __init__(self, parties: CoordinationRecord) -> None:
        self._grants = parties.grants
        self._checked = 0

    def step(self, machine: SimHost) -> None:  # noqa: ARG002 - it shows in what each was told
        while self._checked < len(self._grants):
            wish, fences = self._grants[self._checked]
            self._checked += 1
            if len(fences) != len(wish.names) or not all(fences):
                raise Violation(self.name, f"{wish.session} was told that it holds {wish}, with fences {fences}")

    def end(self) -> None:
        """Every grant has been judged."""


class OneElected:
    name = "one_at_a_time"
    trigger = CheckTrigger.COORDINATION_EVENTS

    def __init__(self, story: MergedEventLog) -> None:
        self._event_log = story
        self._leaders: dict[PrimitiveKey, LockEvent] = {}
        self._fences: dict[PrimitiveKey, int] = {}

    def step(self, machine: SimHost) -> None:  # noqa: ARG002 - the story is of all
        for at, _, event in self._event_log.new:
            if not isinstance(event, LockEvent) or event.primitive not in EXCLUSIVE_KINDS or event.kind == "proclaimed":
                continue
            address = event.primitive, event.namespace, event.name
            leader = self._leaders.get(address)
            if event.kind != "granted":
                if leader is not None and leader.number == event.number:
                    del self._leaders[address]
                continue
            what = f"{event.primitive} {event.name!r}"
            if leader is not None:
                raise Violation(self.name, f"entry {at} gives {what} to {event.lease} while {leader.lease} has it")
            if event.fence <= self._fences.get(address, 0):
                raise Violation(
                    self.name, f"entry {at} gives {what} to {event.lease} under fence {event.fence}, an old one"
                )
            self._leaders[address], self._fences[address] = event, event.fence

    def end(self) -> None:
        """Every election has been judged."""
