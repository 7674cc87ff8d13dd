"""Tests for the size limits and fairness of the buffer in which the leader batches operations into log entries."""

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
