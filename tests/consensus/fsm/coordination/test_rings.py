"""A token that goes round: a lock whose turns have an order, and an end."""

from collections.abc import Iterable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.consensus.fsm.coordination.helpers import acquire, begin, end, held, holders, release, waiting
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


def test_it_goes_round_in_the_order_of_the_ring_whoever_asked_first(log: LogHarness) -> None:
    request_token(log, "cba")
    seen = []
    for number in range(6):
        seen.append(holder(log))
        release(log, seen[-1], "round", kind="ring")
        request_token(log, seen[-1], str(number))
    assert "".join(seen) == "cabcab"
    check_invariants(log.machine)


def test_who_holds_it_too_long_loses_it_and_the_next_has_a_higher_fence(log: LogHarness) -> None:
    request_token(log, "ab")
    (place,) = holders(log, "round", "ring")
    log.wait(4_990)
    assert holder(log) == "a"
    log.wait(10)
    assert log.kinds() == ["overdue", "granted"]
    assert holder(log) == "b"
    assert holders(log, "round", "ring")[0].fence > place.fence
    check_invariants(log.machine)


def test_the_dead_are_skipped_and_their_token_is_made_anew(log: LogHarness) -> None:
    request_token(log, "abc")
    end(log, "b")
    end(log, "a")
    assert holder(log) == "c"
    assert waiting(log, "round", "ring") == []
    check_invariants(log.machine)


def test_a_member_of_a_ring_is_not_hurried_by_who_waits_for_it_elsewhere(log: LogHarness) -> None:
    acquire(log, "b", "door")
    request_token(log, "ab")
    acquire(log, "c", "door", priority=99)
    assert [place.priority for place in log.machine.coordination.waiting(("ring", "default", "round"), 9)] == [20]


@given(st.lists(st.sampled_from("abcABC"), max_size=30))
def test_the_next_is_the_next_in_the_ring_among_those_who_wait(story: list[str]) -> None:
    """A small letter asks for its turn, a capital lets go; beside a list that is gone through."""
    log = LogHarness()
    begin(log, *POSITIONS, ttl_ms=HOUR_MS)
    has, last, wait = "", "", set[str]()
    for number, letter in enumerate(story):
        member = letter.lower()
        if letter == member and member != has and member not in wait:
            request_token(log, member, str(number))
            wait.add(member)
        elif letter != member and member == has:
            release(log, member, "round", kind="ring")
            has = ""
        if not has and wait:
            ring = "abcabc"
            has = next(one for one in ring[ring.index(last) + 1 if last else 0 :] if one in wait)
            last = has
            wait.remove(has)
        if not has and not wait:
            last = ""  # nobody is there, and nothing is remembered
        assert held(log, "round", "ring") == list(has)
    check_invariants(log.machine)
