"""Tests for when client sessions expire."""

import sys
from collections.abc import Callable
from types import FrameType

import pytest

from quorate.consensus.protocol.commands import Arrive, CloseClientSession, Depart, LogEntry, OpenClientSession, Refused
from quorate.consensus.protocol.commands.entry import Expiry, SessionRef
from quorate.consensus.protocol.events import ClientSessionEvent
from tests.consensus.fsm.coordination.builders import TTL_MS, acquire, begin, held, release
from tests.consensus.fsm.harness import LogHarness, check_invariants, copy_of, encode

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


def test_expiry_ignores_session_that_was_opened_again(log: LogHarness) -> None:
    begin(log, "a", "b")
    before = tuple(
        SessionRef(name, session.opened_index) for name, session in log.machine.coordination.sessions.items()
    )
    begin(log, "a")
    log.raw(encode(LogEntry(log.elapsed, log.wall_ms << 16, False, [], Expiry(clients=before))))
    assert list(log.machine.coordination.sessions) == ["a"]
    check_invariants(log.machine)


def test_session_expiry_extended_by_new_leader_survives_snapshot_restore(log: LogHarness) -> None:
    begin(log, "a")
    log.elapsed += TTL_MS - 1
    log.entry([], first_of_term=True)
    machine = copy_of(log.machine)
    (session,) = machine.coordination.sessions.values()
    assert machine.coordination.granted_at(session) == machine.elapsed


def test_cost_of_applying_first_entry_of_term_is_independent_of_session_count(log: LogHarness) -> None:
    begin(log, "a")
    alone = count_calls(lambda: log.raw(encode(LogEntry(log.elapsed, 0, True, []))))
    begin(log, *[f"s{number}" for number in range(MANY)])
    assert count_calls(lambda: log.raw(encode(LogEntry(log.elapsed, 0, True, [])))) <= alone + 2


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


def test_closed_session_keeps_its_id_while_it_owns_the_departure_from_a_barrier() -> None:
    log = LogHarness()
    begin(log, "a", "b")
    for party in "ab":
        log.done(Arrive("default", "hall", party, "in", party, 2, 60_000, style="double"))
    commands = CloseClientSession("a"), Depart("default", "hall", "a", "out", 60_000), OpenClientSession("a", 5_000)
    *_, reopening = log.entry([log.op(command) for command in commands]).results[-1]
    assert isinstance(reopening, Refused)
    assert reopening.reason == "session_closing"
