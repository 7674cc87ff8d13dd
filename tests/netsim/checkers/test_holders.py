"""Who still trusts to hold something, where several entries are applied in one step."""

import pytest

from quorate.consensus.protocol.events import LockEvent
from quorate.consensus.replica.reactor import IndexedEvent
from quorate.netsim.checkers.coordination.holders import MutualExclusion
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord, ObservedAcquisition
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.checkers.core.progress import ProgressTracker
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.world import World


def grant(session: str, fence: int) -> LockEvent:
    return LockEvent("granted", "ring", "default", "round", fence, fence, True, session, "", fence, b"", "", 0)


def check_grants(*granted: str) -> None:
    """At a step that told of these grants; by then the program s2 believes in the first of its own."""
    story, parties = MergedEventLog(ProgressTracker()), CoordinationRecord()
    for session in ("s1", "s2"):
        wish = ObservedAcquisition("ring", "default", ("round",), 0, 1, 0, session)
        wish.assumes_held = lambda session=session: session == "s2"  # type: ignore[misc]  # mypy: default of a lambda
        wish.fences = [granted.index(session) + 1]
        parties.add_acquisition(wish)
    story.new = [IndexedEvent(60 + n, 0, grant(session, n)) for n, session in enumerate(granted, 1)]
    MutualExclusion(story, parties).step(World(1).hosts["a"])


def test_whoever_was_given_it_by_a_later_entry_of_the_same_step_may_believe_so() -> None:
    """The turn of the first was over before its peer could apply the grant: replication had been held up."""
    check_grants("s1", "s2")


def test_whoever_was_given_it_before_must_not() -> None:
    with pytest.raises(Violation, match="gives ring round to s1, and s2 still trust to hold it"):
        check_grants("s2", "s1")


def test_a_later_grant_does_not_excuse_who_still_trusts_an_earlier_one() -> None:
    with pytest.raises(Violation, match="gives ring round to s1, and s2 still trust to hold it"):
        check_grants("s2", "s1", "s2")
