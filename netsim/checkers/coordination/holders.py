"""Nobody believes to hold what another was given (promise 4), an election has one leader, a ring one token, and whoever
asks for several things is given all or none.

Laws:
- At the moment of true time at which somebody is granted something, all who still believe that they hold a part of it
  leave room for him, each by his own clock. A peer that catches up applies many entries in one step: whoever was
  granted it by a later one may believe so already.
- The story never shows two leaders of one election or two tokens of a ring, and each new holder has a higher fence.
"""

from typing import TypeGuard

from quorate.consensus.events import ClientSessionEvent, Event, PlaceEvent
from quorate.netsim.checkers.checker import Looks
from quorate.netsim.checkers.parties import Address, Parties
from quorate.netsim.checkers.story import Story
from quorate.netsim.machine import Machine
from quorate.netsim.violation import Violation

ALONE = frozenset({"election", "ring"})


def _is_grant(event: Event) -> TypeGuard[PlaceEvent]:
    return isinstance(event, PlaceEvent) and event.kind == "granted"


class OneTrustingHolder:
    name = "one_trusting_holder"
    looks = Looks.PROGRAMS

    def __init__(self, story: Story, parties: Parties) -> None:
        self._story = story
        self._parties = parties

    def step(self, machine: Machine) -> None:  # noqa: ARG002 - the story is of all
        grants = [(at, event) for at, _, event in self._story.new if _is_grant(event)]
        for n, (at, grant) in enumerate(grants, 1):
            self._judge(at, grant, {(later.life, later.fence) for _, later in grants[n:]})
        for at, _, event in self._story.new:
            if isinstance(event, ClientSessionEvent) and event.kind == "expired":
                trusted = self._parties.sessions.get(event.session)
                if trusted is not None and trusted():
                    raise Violation(self.name, f"entry {at} ended session {event.session} while it was trusted")

    def _judge(self, at: int, event: PlaceEvent, granted_since: set[tuple[str, int]]) -> None:
        wishes = self._parties.wishes
        mine = wishes.get(event.life)
        if mine is None:
            return
        others = [
            wish
            for wish in wishes.values()
            if wish is not mine
            and wish.kind == mine.kind
            and event.name in wish.names
            and granted_since.isdisjoint((wish.session, fence) for fence in wish.fences)
            and wish.is_believed()
        ]
        if sum(wish.weight for wish in others) + mine.weight > mine.limit:
            still = ", ".join(wish.session for wish in others)
            raise Violation(self.name, f"entry {at} gives {mine} to {event.life}, and {still} still trust to hold it")

    def end(self) -> None:
        """Every grant has been judged."""


class AllOrNone:
    name = "all_or_none"
    looks = Looks.STORY

    def __init__(self, parties: Parties) -> None:
        self._given = parties.given
        self._judged = 0

    def step(self, machine: Machine) -> None:  # noqa: ARG002 - it shows in what each was told
        while self._judged < len(self._given):
            wish, fences = self._given[self._judged]
            self._judged += 1
            if len(fences) != len(wish.names) or not all(fences):
                raise Violation(self.name, f"{wish.session} was told that it holds {wish}, with fences {fences}")

    def end(self) -> None:
        """Every grant has been judged."""


class OneAtATime:
    name = "one_at_a_time"
    looks = Looks.PROGRAMS

    def __init__(self, story: Story) -> None:
        self._story = story
        self._leaders: dict[Address, PlaceEvent] = {}
        self._fences: dict[Address, int] = {}

    def step(self, machine: Machine) -> None:  # noqa: ARG002 - the story is of all
        for at, _, event in self._story.new:
            if not isinstance(event, PlaceEvent) or event.primitive not in ALONE or event.kind == "proclaimed":
                continue
            address = event.primitive, event.namespace, event.name
            leader = self._leaders.get(address)
            if event.kind != "granted":
                if leader is not None and leader.number == event.number:
                    del self._leaders[address]
                continue
            what = f"{event.primitive} {event.name!r}"
            if leader is not None:
                raise Violation(self.name, f"entry {at} gives {what} to {event.life} while {leader.life} has it")
            if event.fence <= self._fences.get(address, 0):
                raise Violation(
                    self.name, f"entry {at} gives {what} to {event.life} under fence {event.fence}, an old one"
                )
            self._leaders[address], self._fences[address] = event, event.fence

    def end(self) -> None:
        """Every election has been judged."""
