"""Tests for the invariants of the parts of a replay: its timers, its messages, its calls and its write buffer."""

import pytest

from quorate.scheduling.model.journal import (
    CLOCK_RESET_MS,
    CallCancelled,
    Called,
    Ended,
    JournalEntry,
    JournalEvent,
    Patched,
    Raised,
    Replied,
    Retried,
    Signalled,
    SignalsWithdrawn,
    Started,
    Tick,
)
from quorate.scheduling.model.types import TaskError, TaskId
from quorate.scheduling.workflows.arguments import NO_ARGUMENTS
from quorate.scheduling.workflows.divergence import DivergenceError
from quorate.scheduling.workflows.replay import Replay

TASK = TaskId("01ARZ3NDEKTSV4RRFFQ69G5FAV")
START_MS = 1_000_000


def start(*events: tuple[int, JournalEvent]) -> Replay:
    """Start the replay of a journal. Each event has the milliseconds from the start to its commit."""
    replay = Replay(TASK)
    replay.load([JournalEntry(START_MS + after_ms, event) for after_ms, event in [(0, Started(b"seed")), *events]])
    replay.start()
    return replay


def deliver_all(replay: Replay) -> None:
    while replay.advance():
        pass


def read_all(replay: Replay, name: str) -> list[bytes]:
    values = []
    while replay.messages.peek(name) is not None:
        values.append(replay.messages.signal_at(replay.messages.take(name)).value)
    return values


def record_step() -> Called:
    return start().calls.request("step", "pay", NO_ARGUMENTS).record


@pytest.mark.parametrize(("setback_ms", "moved_ms"), [(CLOCK_RESET_MS - 1, 0), (CLOCK_RESET_MS, CLOCK_RESET_MS)])
def test_only_a_large_setback_moves_the_clock_and_the_timers(setback_ms: int, moved_ms: int) -> None:
    replay = start((-setback_ms, Tick()))
    replay.calls.start_timer(START_MS + 500)
    deliver_all(replay)
    assert replay.timers.now_ms == START_MS - moved_ms
    assert replay.timers.next_due_ms == START_MS + 500 - moved_ms


@pytest.mark.parametrize(("failed_ms", "left_ms"), [(400, 600), (1_000, 1_000)], ids=["pending", "expired"])
def test_retry_resumes_a_pending_timer_and_restarts_an_expired_one(failed_ms: int, left_ms: int) -> None:
    timer = start().calls.start_timer(START_MS + 1_000).record
    replay = start((0, timer), (failed_ms, Raised(repeated=(timer.call,))), (60_000, Retried()))
    replay.calls.start_timer(START_MS + 1_000)
    assert replay.timers.next_due_ms == START_MS + 60_000 + left_ms


def test_backlog_is_read_before_a_signal_that_was_delivered_earlier() -> None:
    replay = start((1, Signalled("go", b"3")))
    deliver_all(replay)
    replay.load([JournalEntry(START_MS, Signalled("go", b"%d" % n, backlog_number=n)) for n in (1, 2)])
    assert read_all(replay, "go") == [b"1", b"2", b"3"]


def test_retry_reads_every_signal_again_unless_it_was_withdrawn() -> None:
    signals = [(1, Signalled("go", b"1", backlog_number=1)), (1, Signalled("go", b"2")), (1, Signalled("go", b"3"))]
    replay = start(*signals, (2, Raised()), (2, SignalsWithdrawn((1, 3))), (3, Retried()))
    deliver_all(replay)
    assert read_all(replay, "go") == [b"2"]


def test_replay_writes_no_second_reply_and_cannot_reverse_the_first() -> None:
    replay = start((1, Signalled("add", b"1", update=7)), (2, Replied(1)))
    replay.advance()
    replay.messages.reply(Replied(1, b"5"))
    assert not replay.write_buffer.records
    with pytest.raises(DivergenceError, match=r"has a reply to the update add .* but the code rejected it"):
        replay.messages.reply(Replied(1, rejection="too late"))


def test_repeated_call_keeps_its_id_and_is_recorded_with_the_next_round() -> None:
    step = record_step()
    failure = Ended(step.call, error=TaskError("Declined", "no funds"))
    replay = start((1, step), (1, failure), (2, Raised(repeated=(step.call,))), (3, Retried()))
    call = replay.calls.request("step", "pay", NO_ARGUMENTS)
    deliver_all(replay)
    assert (call.id, call.record.round, call.outcome) == (step.call, 1, None)
    assert list(replay.write_buffer.records) == [call.record]


def test_call_that_replaces_a_discarded_one_has_another_id() -> None:
    step = record_step()
    replay = start((1, step), (1, Ended(step.call, b"1")), (2, Raised(discarded=(step.call,))), (3, Retried()))
    assert replay.calls.request("step", "pay", NO_ARGUMENTS).id != step.call


def test_failure_drops_the_buffered_records_only_of_unrecorded_calls() -> None:
    replay = start()
    timer = replay.calls.start_timer(START_MS + 1)
    replay.calls.cancel(timer)
    assert replay.patched("new")
    assert list(replay.write_buffer.records) == [timer.record, CallCancelled(timer.id), Patched("new")]
    replay.describe_failure((), ())
    assert list(replay.write_buffer.records) == [Patched("new")]
