"""Tests of the mutual exclusion checker when a lock changes hands several times in one simulation step."""

import pytest

from quorate.consensus.protocol.events import LockEvent
from quorate.consensus.replica.reactor import IndexedEvent
from quorate.netsim.checkers.core.client_record import ClientRecord, ObservedAcquisition
from quorate.netsim.checkers.core.monitor import InvariantMonitor
from quorate.netsim.checkers.locks import MutualExclusion
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.world import World


def grant(session: str, fence: int) -> LockEvent:
    return LockEvent("granted", "ring", "default", "round", fence, fence, True, session, "", fence, b"", "", 0)


def check_grants(*granted: str) -> None:
    """Run the mutual exclusion checker on one simulation step in which the given sessions acquire a lock in turn.

    The sessions are named `s1` and `s2`. Whatever the order, the client of `s2` is set up to believe that its first
    acquisition is still valid after the step.
    """
    world, record = World(1), ClientRecord()
    checker = InvariantMonitor(world, record, [MutualExclusion]).checkers[3]
    assert isinstance(checker, MutualExclusion)
    for session in ("s1", "s2"):
        acquisition = ObservedAcquisition("ring", "default", ("round",), 0, 1, 0, session)
        acquisition.assumes_held = lambda session=session: session == "s2"  # type: ignore[misc]  # lambda default
        acquisition.fences = [granted.index(session) + 1]
        record.coordination.acquisitions[session] = acquisition
    checker.event_log.new = [IndexedEvent(60 + n, 0, grant(session, n)) for n, session in enumerate(granted, 1)]
    checker.step(world.hosts["a"])


def test_checker_accepts_lock_passing_between_two_clients_within_one_step() -> None:
    """A lagging peer can apply three changes at once: a client locks, its lease expires, and another client locks."""
    check_grants("s1", "s2")


def test_checker_fails_when_previous_holder_still_believes_it_holds_the_lock() -> None:
    with pytest.raises(Violation, match="grants ring round to session s1, but it is still in use by s2"):
        check_grants("s2", "s1")


def test_checker_fails_when_client_relies_on_old_fencing_token_after_reacquiring_lock() -> None:
    with pytest.raises(Violation, match="grants ring round to session s1, but it is still in use by s2"):
        check_grants("s2", "s1", "s2")
