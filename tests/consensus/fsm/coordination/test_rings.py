"""Tests for token rings: locks that are granted in ring order and held for a limited time."""

from collections.abc import Iterable

import pytest

from tests.consensus.fsm.coordination.builders import acquire, begin, end, held, holders, release, waiting
from tests.consensus.fsm.harness import LogHarness, check_invariants

POSITIONS = {"a": 30, "b": 20, "c": 10}
HOUR_MS = 3_600_000


@pytest.fixture
def log() -> LogHarness:
    log = LogHarness()
    begin(log, *POSITIONS, ttl_ms=HOUR_MS)
    return log


def request_token(log: LogHarness, members: Iterable[str], key: str = "1", hold_ms: int = 5_000) -> None:
    for member in members:
        acquire(log, member, "round", kind="ring", priority=POSITIONS[member], key=key, hold_ms=hold_ms)


def holder(log: LogHarness) -> str:
    (found,) = held(log, "round", "ring")
    return found


def test_token_follows_ring_order_not_request_order(log: LogHarness) -> None:
    request_token(log, "cba")
    seen = []
    for number in range(6):
        seen.append(holder(log))
        release(log, seen[-1], "round", kind="ring")
        request_token(log, seen[-1], str(number))
    assert "".join(seen) == "cabcab"
    check_invariants(log.machine)


def test_member_that_holds_token_too_long_loses_it_to_next_member(log: LogHarness) -> None:
    request_token(log, "ab")
    (ticket,) = holders(log, "round", "ring")
    log.wait(4_990)
    assert holder(log) == "a"
    log.wait(10)
    assert log.kinds() == ["overdue", "granted"]
    assert holder(log) == "b"
    assert holders(log, "round", "ring")[0].fence > ticket.fence
    check_invariants(log.machine)


def test_ring_skips_members_with_closed_sessions(log: LogHarness) -> None:
    request_token(log, "abc")
    end(log, "b")
    end(log, "a")
    assert holder(log) == "c"
    assert waiting(log, "round", "ring") == []
    check_invariants(log.machine)


def test_priority_inherited_through_a_lock_does_not_change_order_of_token_ring(log: LogHarness) -> None:
    acquire(log, "b", "door")
    request_token(log, "ab")
    acquire(log, "c", "door", priority=99)
    assert [ticket.priority for ticket in log.machine.coordination.waiting(("ring", "default", "round"), 9)] == [20]
