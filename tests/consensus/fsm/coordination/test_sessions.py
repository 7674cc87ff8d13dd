"""Tests for when client sessions expire and for how much work it takes to renew them."""

import sys
from collections.abc import Callable
from types import FrameType

import pytest

from quorate.consensus.protocol.commands import RenewClientSessions
from quorate.consensus.protocol.events import ClientSessionEvent
from tests.consensus.fsm.coordination.builders import TTL_MS, acquire, begin, held, release
from tests.consensus.fsm.harness import LogHarness, check_invariants, copy_of

MANY = 50


@pytest.fixture
def log() -> LogHarness:
    return LogHarness()


def count_calls(action: Callable[[], object]) -> int:
    """Count the Python and C function calls made by `action`, as a hardware-independent measure of cost."""
    count = 0

    def called(_frame: FrameType, event: str, _arg: object) -> None:
        nonlocal count
        count += event in ("call", "c_call")

    sys.setprofile(called)
    try:
        action()
    finally:
        sys.setprofile(None)
    return count


def test_new_leader_renews_all_client_sessions(log: LogHarness) -> None:
    begin(log, "a", "b")
    acquire(log, "a", "door")
    log.elapsed += TTL_MS - 1
    log.entry([], first_of_term=True)
    log.wait(TTL_MS - 2)
    assert held(log, "door") == ["a"]
    check_invariants(log.machine)
    log.wait(1)
    assert held(log, "door") == []
    assert log.machine.coordination.sessions == {}


def test_session_expiry_extended_by_new_leader_survives_snapshot_restore(log: LogHarness) -> None:
    begin(log, "a")
    log.elapsed += TTL_MS - 1
    log.entry([], first_of_term=True)
    machine = copy_of(log.machine)
    (session,) = machine.coordination.sessions.values()
    assert machine.coordination.expires_at(session) == machine.elapsed + TTL_MS


def test_leader_change_cost_is_independent_of_session_count(log: LogHarness) -> None:
    begin(log, "a")
    alone = count_calls(lambda: log.entry([], first_of_term=True))
    begin(log, *[f"s{number}" for number in range(MANY)])
    assert count_calls(lambda: log.entry([], first_of_term=True)) <= alone + 2


def test_many_sessions_expire_in_batches_after_leader_change(log: LogHarness) -> None:
    begin(log, *[f"s{number}" for number in range(1_500)])
    log.elapsed += TTL_MS - 1_600
    log.entry([], first_of_term=True)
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


def test_keepalive_cost_is_independent_of_lock_count(log: LogHarness) -> None:
    sessions = tuple(f"s{number}" for number in range(MANY))
    begin(log, *sessions)
    for session in sessions:
        acquire(log, session, f"{session} first")
    few = count_calls(lambda: log.done(RenewClientSessions(sessions)))
    for session in sessions:
        for number in range(MANY):
            acquire(log, session, f"{session} {number}", key=str(number))
    assert count_calls(lambda: log.done(RenewClientSessions(sessions))) <= few + 2


def test_ttl_is_not_shortened_while_session_holds_locks(log: LogHarness) -> None:
    begin(log, "a", ttl_ms=10 * TTL_MS)
    acquire(log, "a", "door")
    begin(log, "a", ttl_ms=TTL_MS)
    log.wait(9 * TTL_MS)
    assert held(log, "door") == ["a"]
    release(log, "a", "door")
    begin(log, "a", ttl_ms=TTL_MS)
    log.wait(TTL_MS)
    assert log.machine.coordination.sessions == {}
