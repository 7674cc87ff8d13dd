"""Tests of counting how many scheduling rounds a task waits, on logs small enough to check by hand.

A round ends when every peer with a free worker slot has claimed tasks.
"""

import pytest

from bench.event_recorder import parse_events
from tests.netsim.checkers.rounds import LoggedTaskEvent, RoundsWaited, rounds_waited

FULL = [LoggedTaskEvent(1, n, "running", f"at first {n}", peer) for n, peer in enumerate("aabb")]
"""Task events that fill both worker slots on each of two peers."""


def log(*entries: str) -> tuple[list[LoggedTaskEvent], list[LoggedTaskEvent]]:
    """Build task events from a shorthand in which each string describes one log entry.

    The events involve a tenant with many tasks and a tenant with a single task. `a+` starts one of the many tasks on
    peer `a`, and `a-` completes one. `?` submits the single task, and `a!` starts it on peer `a`.
    """
    large, small = list(FULL), []
    for index, entry in enumerate(entries, 2):
        for n, word in enumerate(entry.split()):
            if word == "?":
                small.append(LoggedTaskEvent(index, n, "submitted", "small", ""))
            elif word[1] == "!":
                small.append(LoggedTaskEvent(index, n, "running", "small", word[0]))
            else:
                kind = "running" if word[1] == "+" else "succeeded"
                large.append(LoggedTaskEvent(index, n, kind, f"{index}.{n}", word[0]))
    return large, small


def waited(*entries: str) -> tuple[int, int]:
    (wait,) = rounds_waited(*log(*entries))
    return wait.rounds, wait.grants


def test_task_assigned_at_first_opportunity_waits_zero_scheduling_rounds() -> None:
    assert waited("a- ?", "a!") == (0, 0)


def test_scheduling_round_ends_when_every_peer_with_free_slot_has_claimed_a_task() -> None:
    assert waited("a- a- b- ?", "a+", "b+", "a!") == (1, 2)


def test_scheduling_round_continues_until_peer_with_free_slot_claims_a_task() -> None:
    assert waited("a- a- b- ?", "a+", "a+ a-", "a+", "b!") == (0, 3)


def test_scheduling_round_does_not_wait_for_peer_without_free_slots() -> None:
    assert waited("a- ?", "a+ a-", "a+ a-", "a!") == (2, 2)


def test_scheduling_rounds_before_task_submission_do_not_count_as_waiting() -> None:
    assert waited("a- b-", "a+ b+ ? b-", "b!") == (0, 0)


def test_task_that_never_started_is_omitted_from_wait_measurements() -> None:
    assert rounds_waited(*log("a- ?", "a+")) == list[RoundsWaited]()


STREAM = b"""id: 7.2
event: task
data: {"kind": "running", "task": "T", "namespace": "many", "peer": "a"}

: alive
id: 8.0
event: task
data: {"kind": "submitted", "task": "U", "namespace": "many", "peer": null}
""".splitlines(keepends=True)


def test_parsing_the_event_stream_keeps_the_log_position_of_each_event() -> None:
    assert parse_events(STREAM) == [
        LoggedTaskEvent(7, 2, "running", "T", "a"),
        LoggedTaskEvent(8, 0, "submitted", "U", ""),
    ]


def test_event_stream_with_missing_events_is_rejected() -> None:
    with pytest.raises(RuntimeError, match="gap"):
        parse_events([*STREAM, b"event: gap\n", b"data: {}\n"])
