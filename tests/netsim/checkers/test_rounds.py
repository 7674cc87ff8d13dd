"""A benchmark's count of scheduling rounds is what the definition says, on logs small enough to count by hand."""

import pytest

from bench.event_recorder import parse_events
from quorate.netsim.checkers.scheduling.rounds import LoggedTaskEvent, RoundsWaited, rounds_waited

FULL = [LoggedTaskEvent(1, n, "running", f"at first {n}", peer) for n, peer in enumerate("aabb")]
"""Two peers of two threads each, all busy."""


def log(*said: str) -> tuple[list[LoggedTaskEvent], list[LoggedTaskEvent]]:
    """(the crowd's events, the small tenant's); each entry as in `a+ b- ?`: a grant at a, an end at b, `?` the small
    tenant's task is submitted, `a!` it is granted at a."""
    crowd, small = list(FULL), []
    for index, entry in enumerate(said, 2):
        for n, word in enumerate(entry.split()):
            if word == "?":
                small.append(LoggedTaskEvent(index, n, "submitted", "small", ""))
            elif word[1] == "!":
                small.append(LoggedTaskEvent(index, n, "running", "small", word[0]))
            else:
                kind = "running" if word[1] == "+" else "succeeded"
                crowd.append(LoggedTaskEvent(index, n, kind, f"{index}.{n}", word[0]))
    return crowd, small


def waited(*said: str) -> tuple[int, int]:
    (wait,) = rounds_waited(*log(*said))
    return wait.rounds, wait.grants


def test_a_task_granted_by_the_next_claim_has_waited_no_round() -> None:
    assert waited("a- ?", "a!") == (0, 0)


def test_a_round_is_over_when_every_peer_with_a_free_thread_has_claimed() -> None:
    assert waited("a- a- b- ?", "a+", "b+", "a!") == (1, 2)


def test_a_round_goes_on_while_a_peer_with_a_free_thread_has_not_claimed() -> None:
    """However often the other claims meanwhile."""
    assert waited("a- a- b- ?", "a+", "a+ a-", "a+", "b!") == (0, 3)


def test_a_peer_without_a_free_thread_holds_up_no_round() -> None:
    assert waited("a- ?", "a+ a-", "a+ a-", "a!") == (2, 2)


def test_claims_before_the_task_was_ready_count_for_nothing() -> None:
    assert waited("a- b-", "a+ b+ ? b-", "b!") == (0, 0)


def test_of_a_task_that_was_not_granted_nothing_is_told() -> None:
    assert rounds_waited(*log("a- ?", "a+")) == list[RoundsWaited]()


STREAM = b"""id: 7.2
event: task
data: {"kind": "running", "task": "T", "namespace": "many", "peer": "a"}

: alive
id: 8.0
event: task
data: {"kind": "submitted", "task": "U", "namespace": "many", "peer": null}
""".splitlines(keepends=True)


def test_events_stand_where_the_log_has_them() -> None:
    assert parse_events(STREAM) == [
        LoggedTaskEvent(7, 2, "running", "T", "a"),
        LoggedTaskEvent(8, 0, "submitted", "U", ""),
    ]


def test_a_stream_with_a_gap_gives_no_figure() -> None:
    with pytest.raises(RuntimeError, match="gap"):
        parse_events([*STREAM, b"event: gap\n", b"data: {}\n"])
