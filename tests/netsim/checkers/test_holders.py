"""Tests of the mutual exclusion checker when one step applies several grants."""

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
    """Check a step with these grants, after which client s2 assumes that its first grant is still valid."""
    event_log, record = MergedEventLog(ProgressTracker()), CoordinationRecord()
    for session in ("s1", "s2"):
        acquisition = ObservedAcquisition("ring", "default", ("round",), 0, 1, 0, session)
        acquisition.assumes_held = lambda session=session: session == "s2"  # type: ignore[misc]  # lambda default
        acquisition.fences = [granted.index(session) + 1]
        record.add_acquisition(acquisition)
    event_log.new = [IndexedEvent(60 + n, 0, grant(session, n)) for n, session in enumerate(granted, 1)]
    MutualExclusion(event_log, record).step(World(1).hosts["a"])


def test_holder_granted_later_in_same_step_is_allowed() -> None:
    """Delayed replication can let the first hold expire before its peer applies the grant."""
    check_grants("s1", "s2")


def test_earlier_holder_that_still_assumes_ownership_is_a_violation() -> None:
    with pytest.raises(Violation, match="grants ring round to s1, but it is still in use by s2"):
        check_grants("s2", "s1")


def test_later_grant_does_not_excuse_stale_ownership() -> None:
    with pytest.raises(Violation, match="grants ring round to s1, but it is still in use by s2"):
        check_grants("s2", "s1", "s2")
