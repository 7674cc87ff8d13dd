"""Tests for the size limits and fairness of the buffer in which the leader batches operations into log entries."""

import pytest

from quorate.consensus.leader.pacing import (
    COMMIT_DELAY_S,
    DELAY_BACKOFF_S,
    DELAYS_PER_MISS,
    MAX_DELAYED_WORK,
    BulkPacer,
    CommitDelay,
)
from quorate.consensus.protocol.commands import Claim, Command
from quorate.consensus.replica.batch import ENTRY_BYTES, ENTRY_WORK, OpBatch, QueuedOp, count_work
from tests.consensus.fsm.harness import id_of


def test_steady_stream_of_task_completions_does_not_starve_large_submission() -> None:
    batch = OpBatch()
    large = b"s" * ENTRY_BYTES
    assert batch.add(QueuedOp("a", 1, large))
    for number in range(2, 5):
        assert batch.add(QueuedOp("b", number, b"completion"), reserved=True)
        if large in batch.take():
            return
    raise AssertionError("the submission never reached an entry")


def test_log_entry_includes_task_submission_despite_many_queued_task_completions() -> None:
    batch = OpBatch()
    assert batch.add(QueuedOp("a", 1, b"submission"))
    for number in range(2 * ENTRY_WORK):
        assert batch.add(QueuedOp("b", number, b"completion"), reserved=True)
    assert batch.take()[-1] == b"submission"


def test_taking_operations_from_full_batch_makes_room_for_new_ones() -> None:
    batch = OpBatch()
    for round_ in range(10):
        for number in range(3):
            assert batch.add(QueuedOp("a", number, bytes([round_, number]) * (ENTRY_BYTES // 2)))
        assert not batch.add(QueuedOp("a", 3, b"x" * ENTRY_BYTES))
        while len(batch.waiting):
            assert batch.take()


def test_resent_operation_is_queued_once() -> None:
    batch = OpBatch()
    for _ in range(2):
        assert batch.add(QueuedOp("a", 1, b"one"))
        assert batch.add(QueuedOp("a", 2, b"two"), reserved=True)
    assert batch.take() == [b"two", b"one"]
    assert batch.add(QueuedOp("a", 1, b"one")), "the state machine deduplicates operations that left the queue"
    assert len(batch.waiting) == 1


def test_entry_is_limited_by_the_work_of_its_operations() -> None:
    batch = OpBatch()
    for number in range(3):
        assert batch.add(QueuedOp("a", number, b"%d" % number, ENTRY_WORK // 2))
    assert [batch.take(), batch.take()] == [[b"0", b"1"], [b"2"]]


def test_small_operation_overtakes_a_full_queue_of_bulk_operations() -> None:
    batch = OpBatch()
    batch.max_bulk_work = 20_000
    assert [batch.add(QueuedOp("a", number, b"%d" % number, 10_000)) for number in range(3)] == [True, True, False]
    assert batch.add(QueuedOp("a", 3, b"small"))
    assert batch.take() == [b"small"]
    assert batch.take_bulk().data == b"0"
    assert [op.number for op in batch.bulk.ops] == [1]


def test_slow_bulk_operation_delays_the_next_one_and_shortens_the_queue() -> None:
    pacer = BulkPacer()
    pacer.on_appended(7, 10_000, now=1.0)
    pacer.observe(6, now=2.0)
    assert pacer.next_at == float("inf")
    pacer.observe(7, now=2.5)
    assert (pacer.next_at, pacer.max_queued_work) == (3.0, 30_000)


def delay_under_load() -> CommitDelay:
    """Return the delay of a leader at which a request has arrived while a completion was uncommitted."""
    delay = CommitDelay()
    delay.on_appended(7, ops=1, reserved_ops=1)
    delay.on_request(commit_index=6)
    return delay


def claim_of(tasks: int) -> Command:
    return Claim("a", 1, tuple((id_of(number), 0) for number in range(tasks)))


@pytest.mark.parametrize(("tasks", "is_delayed"), [(MAX_DELAYED_WORK, True), (MAX_DELAYED_WORK + 1, False)])
def test_one_operation_for_many_tasks_is_not_delayed(tasks: int, is_delayed: bool) -> None:
    batch = OpBatch()
    assert batch.add(QueuedOp("a", 1, b"operation", count_work(claim_of(tasks))), reserved=True)
    assert (
        delay_under_load().should_wait(len(batch.waiting), len(batch.reserved.ops), batch.reserved.work, 1.0)
        is is_delayed
    )


def test_delay_ends_when_a_request_arrives() -> None:
    delay = delay_under_load()
    assert delay.should_wait(1, 1, 1, now=1.0)
    assert not delay.should_wait(2, 1, 1, now=1.001)


def test_delay_that_ends_without_a_request_is_followed_by_a_backoff() -> None:
    delay, ended_at = delay_under_load(), 1.0 + COMMIT_DELAY_S
    assert delay.should_wait(1, 1, 1, now=1.0)
    assert not delay.should_wait(1, 1, 1, now=ended_at)
    delay.on_appended(8, ops=1, reserved_ops=1)
    delay.on_request(commit_index=7)
    assert not delay.should_wait(1, 1, 1, now=ended_at + DELAY_BACKOFF_S / 2)
    assert delay.should_wait(1, 1, 1, now=ended_at + DELAY_BACKOFF_S)


@pytest.mark.parametrize(("hits", "is_delayed"), [(DELAYS_PER_MISS, True), (DELAYS_PER_MISS - 1, False)])
def test_one_late_request_in_a_loop_causes_no_backoff(hits: int, is_delayed: bool) -> None:
    delay, ended_at = delay_under_load(), 1.0 + COMMIT_DELAY_S
    for _ in range(hits):
        assert delay.should_wait(1, 1, 1, now=1.0)
        delay.on_appended(8, ops=2, reserved_ops=1)
    assert delay.should_wait(1, 1, 1, now=1.0)
    assert not delay.should_wait(1, 1, 1, now=ended_at)
    delay.on_appended(9, ops=1, reserved_ops=1)
    delay.on_request(commit_index=8)
    assert delay.should_wait(1, 1, 1, now=ended_at) is is_delayed
