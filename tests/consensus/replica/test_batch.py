"""Tests for the size limits and fairness of the buffer in which the leader batches operations into log entries."""

from quorate.consensus.leader.pacing import BulkPacer
from quorate.consensus.replica.batch import ENTRY_BYTES, ENTRY_WORK, OpBatch, QueuedOp


def test_steady_stream_of_task_completions_does_not_starve_large_submission() -> None:
    batch = OpBatch()
    large = b"s" * ENTRY_BYTES
    assert batch.add(QueuedOp("a", 1, large))
    for number in range(2, 5):
        assert batch.add_reserved(QueuedOp("b", number, b"completion"))
        if large in batch.take():
            return
    raise AssertionError("the submission never reached an entry")


def test_log_entry_includes_task_submission_despite_many_queued_task_completions() -> None:
    batch = OpBatch()
    assert batch.add(QueuedOp("a", 1, b"submission"))
    for number in range(2 * ENTRY_WORK):
        assert batch.add_reserved(QueuedOp("b", number, b"completion"))
    assert batch.take()[-1] == b"submission"


def test_taking_operations_from_full_batch_makes_room_for_new_ones() -> None:
    batch = OpBatch()
    for round_ in range(10):
        for number in range(3):
            assert batch.add(QueuedOp("a", number, bytes([round_, number]) * (ENTRY_BYTES // 2)))
        assert not batch.add(QueuedOp("a", 3, b"x" * ENTRY_BYTES))
        while len(batch):
            assert batch.take()


def test_resent_operation_is_queued_once() -> None:
    batch = OpBatch()
    for _ in range(2):
        assert batch.add(QueuedOp("a", 1, b"one"))
        assert batch.add_reserved(QueuedOp("a", 2, b"two"))
    assert batch.take() == [b"two", b"one"]
    assert batch.add(QueuedOp("a", 1, b"one")), "the state machine deduplicates operations that left the queue"
    assert [waiting.number for waiting in batch.drain()] == [1]
    assert batch.add(QueuedOp("a", 1, b"one"))
    assert len(batch) == 1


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
    assert [op.number for op in batch.drain()] == [1]


def test_slow_bulk_operation_delays_the_next_one_and_shortens_the_queue() -> None:
    pacer = BulkPacer()
    pacer.on_appended(7, 10_000, now=1.0)
    pacer.observe(6, now=2.0)
    assert pacer.next_at == float("inf")
    pacer.observe(7, now=2.5)
    assert (pacer.next_at, pacer.max_queued_work) == (3.0, 30_000)
