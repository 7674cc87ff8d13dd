"""Batch linearizable reads, so that concurrent reads share one ReadIndex request (Raft thesis, section 6.4).

Invariant: a read uses only an index that was requested after the read began.
"""

from collections import deque
from collections.abc import Callable
from math import inf

ReadReply = Callable[[int | None], None]
"""Receives the applied index once the replica has all writes acknowledged before the read, or None on timeout."""

RETRY_S = 0.02
REQUEST_TIMEOUT_S = 1.0
"""The time after which a ReadIndex request is considered lost."""


class ReadBatch:
    """Reads that share one read index, in arrival order."""

    def __init__(self) -> None:
        self.reads: list[tuple[float, ReadReply]] = []
        self.deadline = inf
        """The earliest deadline in the batch."""

    def add(self, deadline: float, reply: ReadReply) -> None:
        self.reads.append((deadline, reply))
        self.deadline = min(self.deadline, deadline)

    def take_expired(self, now: float) -> list[ReadReply]:
        """Remove the expired reads and return their callbacks."""
        expired = [reply for deadline, reply in self.reads if deadline <= now]
        self.reads = [read for read in self.reads if read[0] > now]
        self.deadline = min([deadline for deadline, _ in self.reads], default=inf)
        return expired


class LinearizableReads:
    def __init__(self, read_index: Callable[[Callable[[int | None], None]], None], limit: int) -> None:
        self.open = 0
        """The number of unanswered reads."""
        self.has_leader = True
        """Whether a leader is known. Without one, no request is sent and no retry timer is set."""
        self._read_index = read_index
        self._limit = limit
        self._waiting = ReadBatch()
        self._in_flight = ReadBatch()
        self._confirmed: deque[tuple[int, ReadBatch]] = deque()
        self._retry_at = 0.0
        self._request = 0
        self._requested_at = 0.0

    def add(self, deadline: float, reply: ReadReply) -> None:
        if self.open >= self._limit:
            reply(None)
            return
        self.open += 1
        self._waiting.add(deadline, reply)

    def step(self, now: float, applied: int) -> None:
        self.expire(now)
        while self._confirmed and self._confirmed[0][0] <= applied:
            _, batch = self._confirmed.popleft()
            self._reply([reply for _, reply in batch.reads], applied)
        if self._in_flight.reads and now - self._requested_at > REQUEST_TIMEOUT_S:
            self._abandon_request(now)
        if self._waiting.reads:
            self.request_index(now)

    def request_index(self, now: float) -> None:
        """Request a read index for all waiting reads, unless a request is in flight."""
        if self._waiting.reads and not self._in_flight.reads and self.has_leader and now >= self._retry_at:
            self._in_flight, self._waiting = self._waiting, self._in_flight
            self._request += 1
            self._requested_at = now
            request = self._request
            self._read_index(lambda index: self._on_index(request, index, now))

    def _on_index(self, request: int, index: int | None, now: float) -> None:
        if request != self._request or not self._in_flight.reads:
            return
        if index is None:
            self._abandon_request(now)
            return
        self._confirmed.append((index, self._in_flight))
        self._in_flight = ReadBatch()

    def _abandon_request(self, now: float) -> None:
        self._request += 1
        in_flight = self._in_flight
        later = self._waiting
        self._in_flight = ReadBatch()
        for deadline, reply in later.reads:
            in_flight.add(deadline, reply)
        self._waiting = in_flight
        self._retry_at = now + RETRY_S

    def expire(self, now: float) -> None:
        """Fail the reads whose deadline has passed."""
        if self._waiting.deadline <= now:
            self._reply(self._waiting.take_expired(now), None)
        if self._in_flight.deadline <= now:
            self._reply(self._in_flight.take_expired(now), None)
        for _, batch in self._confirmed:
            if batch.deadline <= now:
                self._reply(batch.take_expired(now), None)
        if self._confirmed:  # Drop empty batches, which would accumulate while the replica is stalled.
            self._confirmed = deque(item for item in self._confirmed if item[1].reads)

    def _reply(self, replies: list[ReadReply], index: int | None) -> None:
        self.open -= len(replies)
        for reply in replies:
            reply(index)

    def wake_at(self) -> float:
        waiting = self._waiting
        in_flight = self._in_flight
        wake = min(waiting.deadline, in_flight.deadline)
        for _, batch in self._confirmed:
            wake = min(wake, batch.deadline)
        if in_flight.reads:
            return min(wake, self._requested_at + REQUEST_TIMEOUT_S)
        return min(wake, self._retry_at) if waiting.reads and self.has_leader else wake
