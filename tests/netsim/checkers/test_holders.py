"""Who still trusts to hold something, where several entries are applied in one step."""

import pytest

from quorate.consensus.events import PlaceEvent
from quorate.consensus.reactor import Stamped
from quorate.netsim.checkers.coordination.holders import OneTrustingHolder
from quorate.netsim.checkers.parties import Parties, Wish
from quorate.netsim.checkers.progress import Progress
from quorate.netsim.checkers.story import Story
from quorate.netsim.violation import Violation
from quorate.netsim.world import World


def grant(session: str, fence: int) -> PlaceEvent:
    return PlaceEvent("granted", "ring", "default", "round", fence, fence, True, session, "", fence, b"", "", 0)


def look(*granted: str) -> None:
    """At a step that told of these grants; by then the program s2 believes in the first of its own."""
    story, parties = Story(Progress()), Parties()
    for session in ("s1", "s2"):
        wish = Wish("ring", "default", ("round",), 0, 1, 0, session)
        wish.is_believed = lambda session=session: session == "s2"  # type: ignore[misc]  # mypy: default of a lambda
        wish.fences = [granted.index(session) + 1]
        parties.wish(wish)
    story.new = [Stamped(60 + n, 0, grant(session, n)) for n, session in enumerate(granted, 1)]
    OneTrustingHolder(story, parties).step(World(1).machines["a"])


def test_whoever_was_given_it_by_a_later_entry_of_the_same_step_may_believe_so() -> None:
    """The turn of the first was over before its peer could apply the grant: replication had been held up."""
    look("s1", "s2")


def test_whoever_was_given_it_before_must_not() -> None:
    with pytest.raises(Violation, match="gives ring round to s1, and s2 still trust to hold it"):
        look("s2", "s1")


def test_a_later_grant_does_not_excuse_who_still_trusts_an_earlier_one() -> None:
    with pytest.raises(Violation, match="gives ring round to s1, and s2 still trust to hold it"):
        look("s2", "s1", "s2")
