"""The sessions of clients: what they live by, and what keeping them costs."""

import sys
from collections.abc import Callable
from types import FrameType

import pytest

from quorate.consensus.protocol.commands import RenewClientSessions
from quorate.consensus.protocol.events import ClientSessionEvent
from tests.consensus.fsm.coordination.helpers import TTL_MS, acquire, begin, held, release
from tests.consensus.fsm.harness import LogHarness, check_invariants, copy_of

MANY = 50


@pytest.fixture
def log() -> LogHarness:
    return LogHarness()


def count_calls(deed: Callable[[], object]) -> int:
    """How many functions it calls, ours and Python's own: the same on every machine."""
    count = 0

    def called(_frame: FrameType, event: str, _what: object) -> None:
        nonlocal count
        count += event in ("call", "c_call")

    sys.setprofile(called)
    try:
        deed()
    finally:
        sys.setprofile(None)
    return count


def test_a_new_leader_renews_everybody_in_full(log: LogHarness) -> None:
    begin(log, "a", "b")
    acquire(log, "a", "door")
    log.elapsed += TTL_MS - 1
    log.entry([], fresh=True)
    log.wait(TTL_MS - 2)
    assert held(log, "door") == ["a"]
    check_invariants(log.machine)
    log.wait(1)
    assert held(log, "door") == []
    assert log.machine.coordination.sessions == {}


def test_who_takes_over_from_a_snapshot_grants_the_same_time(log: LogHarness) -> None:
    begin(log, "a")
    log.elapsed += TTL_MS - 1
    log.entry([], fresh=True)
    machine = copy_of(log.machine)
    (session,) = machine.coordination.sessions.values()
    assert machine.coordination.expires_at(session) == machine.elapsed + TTL_MS


def test_a_new_leaders_first_entry_costs_the_same_however_many_there_are(log: LogHarness) -> None:
    begin(log, "a")
    alone = count_calls(lambda: log.entry([], fresh=True))
    begin(log, *[f"s{number}" for number in range(MANY)])
    assert count_calls(lambda: log.entry([], fresh=True)) <= alone + 2


def test_of_thousands_that_a_new_leader_renewed_no_entry_looks_at_more_than_its_measure(log: LogHarness) -> None:
    """Nobody renews itself any more: first each is given what the new leader granted, then all end, in pieces."""
    begin(log, *[f"s{number}" for number in range(1_500)])
    log.elapsed += TTL_MS - 1_600
    log.entry([], fresh=True)
    log.wait(1_599)
    assert not log.changes[-1].events
    assert len(log.machine.coordination.sessions) == 1_500
    log.wait(TTL_MS)
    ended = [0]
    while len(log.machine.coordination.sessions):
        ended.append(sum(isinstance(event, ClientSessionEvent) for event in log.changes[-1].events))
        assert ended[-1] <= 1_000
        log.wait(0)
    check_invariants(log.machine)


def test_to_renew_a_session_costs_the_same_however_much_it_holds(log: LogHarness) -> None:
    sessions = tuple(f"s{number}" for number in range(MANY))
    begin(log, *sessions)
    for session in sessions:
        acquire(log, session, f"{session} first")
    few = count_calls(lambda: log.done(RenewClientSessions(sessions)))
    for session in sessions:
        for number in range(MANY):
            acquire(log, session, f"{session} {number}", key=str(number))
    assert count_calls(lambda: log.done(RenewClientSessions(sessions))) <= few + 2


def test_who_asks_for_more_with_a_shorter_life_loses_nothing_he_has(log: LogHarness) -> None:
    begin(log, "a", ttl_ms=10 * TTL_MS)
    acquire(log, "a", "door")
    begin(log, "a", ttl_ms=TTL_MS)
    log.wait(9 * TTL_MS)
    assert held(log, "door") == ["a"]
    release(log, "a", "door")
    begin(log, "a", ttl_ms=TTL_MS)
    log.wait(TTL_MS)
    assert log.machine.coordination.sessions == {}
