"""Tests for batching linearizable reads."""

from collections.abc import Callable

from quorate.consensus.replica.reads import RETRY_S, LinearizableReads


class Leader:
    """Collects ReadIndex requests for the test to answer."""

    def __init__(self) -> None:
        self.requests: list[Callable[[int | None], None]] = []

    def read_index(self, reply: Callable[[int | None], None]) -> None:
        self.requests.append(reply)


def test_new_read_does_not_reuse_read_index_request_already_in_flight() -> None:
    """A ReadIndex request that was sent earlier may miss a write that was acknowledged before the new read began."""
    leader = Leader()
    results: list[tuple[str, int | None]] = []
    reads = LinearizableReads(leader.read_index, 100)
    reads.add(10.0, lambda index: results.append(("first", index)))
    reads.step(0.0, 0)
    reads.add(10.0, lambda index: results.append(("second", index)))
    leader.requests[0](5)
    reads.step(0.1, 5)
    assert results == [("first", 5)]
    leader.requests[1](6)
    reads.step(0.2, 6)
    assert results == [("first", 5), ("second", 6)]


def test_read_waits_until_replica_has_applied_log_up_to_read_index() -> None:
    leader = Leader()
    results: list[int | None] = []
    reads = LinearizableReads(leader.read_index, 100)
    reads.add(10.0, results.append)
    reads.step(0.0, 0)
    leader.requests[0](5)
    reads.step(0.1, 4)
    assert results == []
    reads.step(0.2, 5)
    assert results == [5]


def test_read_fails_at_deadline_without_leader() -> None:
    leader = Leader()
    results: list[int | None] = []
    reads = LinearizableReads(leader.read_index, 100)
    reads.add(1.0, results.append)
    now = 0.0
    while now < 1.0:
        reads.step(now, 0)
        for respond in leader.requests:
            respond(None)
        leader.requests.clear()
        now += RETRY_S
    reads.step(1.0, 0)
    assert results == [None]
    assert reads.open == 0


def test_concurrent_reads_share_one_read_index_request() -> None:
    leader = Leader()
    results: list[int | None] = []
    reads = LinearizableReads(leader.read_index, 10_000)
    for _ in range(1_000):
        reads.add(10.0, results.append)
    reads.step(0.0, 0)
    leader.requests[0](3)
    reads.step(0.0, 3)
    assert len(leader.requests) == 1
    assert results == [3] * 1_000


def test_read_fails_immediately_when_too_many_reads_are_pending() -> None:
    results: list[int | None] = []
    reads = LinearizableReads(Leader().read_index, 1)
    reads.add(10.0, results.append)
    reads.add(10.0, results.append)
    assert results == [None]


def test_reads_send_no_requests_and_set_no_retry_timers_while_there_is_no_leader() -> None:
    leader = Leader()
    results: list[int | None] = []
    reads = LinearizableReads(leader.read_index, 100)
    reads.add(10.0, results.append)
    reads.has_leader = False
    reads.step(0.0, 0)
    assert leader.requests == []
    assert reads.wake_at() == 10.0
    reads.has_leader = True
    assert reads.wake_at() <= 0.0
    reads.step(1.0, 0)
    leader.requests[0](7)
    reads.step(1.1, 7)
    assert results == [7]


def test_stalled_replica_does_not_accumulate_expired_reads() -> None:
    reads = LinearizableReads(lambda reply: reply(5), 10)
    results: list[int | None] = []
    for second in range(100):
        reads.add(second + 0.5, results.append)
        reads.step(second, 0)
    assert results == [None] * 99
    assert len(reads._confirmed) == 1
