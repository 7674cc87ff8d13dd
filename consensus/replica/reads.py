"""Linearizable reads without a disk write (Raft thesis, section 6.4): all reads waiting at one moment share one
confirmed index.

Law: a read that began before the index was asked for may use it; a read that comes while a question is on its way
waits for the next one.
"""

from collections import deque
from collections.abc import Callable

ReadReply = Callable[[int | None], None]
"""The log index the own replica has reached, at or beyond every write answered before the read began; None: not
within the deadline.
"""

RETRY_S = 0.02
REQUEST_TIMEOUT_S = 1.0
"""A question unanswered for this long was lost with its connection."""
NEVER = float("inf")


class ReadBatch:
    """Reads that share an answer, in the order in which they came."""

    def __init__(self) -> None:
        self.reads: list[tuple[float, ReadReply]] = []
        self.deadline = NEVER
        """The first of theirs."""

    def add(self, deadline: float, reply: ReadReply) -> None:
        self.reads.append((deadline, reply))
        self.deadline = min(self.deadline, deadline)

    def take_expired(self, now: float) -> list[ReadReply]:
        """Those whose time is up; the others stay."""
        late = [reply for deadline, reply in self.reads if deadline <= now]
        self.reads = [read for read in self.reads if read[0] > now]
        self.deadline = min([deadline for deadline, _ in self.reads], default=NEVER)
        return late


class LinearizableReads:
    def __init__(self, ask: Callable[[Callable[[int | None], None]], None], limit: int) -> None:
        self.open = 0
        """Reads that wait for their answer."""
        self.has_leader = True
        """Somebody leads who could be asked: until then nothing is asked, and nobody woken to ask."""
        self._read_index = ask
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
            _, sharing = self._confirmed.popleft()
            self._reply([reply for _, reply in sharing.reads], applied)
        if self._in_flight.reads and now - self._requested_at > REQUEST_TIMEOUT_S:
            self._abandon_request(now)
        if self._waiting.reads:
            self.request_index(now)

    def request_index(self, now: float) -> None:
        """For all that wait, unless a question is out."""
        if self._waiting.reads and not self._in_flight.reads and self.has_leader and now >= self._retry_at:
            self._in_flight, self._waiting = self._waiting, self._in_flight
            self._request += 1
            self._requested_at = now
            question = self._request
            self._read_index(lambda index: self._on_index(question, index, now))

    def _on_index(self, question: int, index: int | None, now: float) -> None:
        if question != self._request or not self._in_flight.reads:
            return
        if index is None:
            self._abandon_request(now)
            return
        self._confirmed.append((index, self._in_flight))
        self._in_flight = ReadBatch()

    def _abandon_request(self, now: float) -> None:
        self._request += 1
        asked, later, self._in_flight = self._in_flight, self._waiting, ReadBatch()
        for deadline, reply in later.reads:
            asked.add(deadline, reply)
        self._waiting = asked
        self._retry_at = now + RETRY_S

    def expire(self, now: float) -> None:
        """Tell all whose time is up by then."""
        if self._waiting.deadline <= now:
            self._reply(self._waiting.take_expired(now), None)
        if self._in_flight.deadline <= now:
            self._reply(self._in_flight.take_expired(now), None)
        for _, sharing in self._confirmed:
            if sharing.deadline <= now:
                self._reply(sharing.take_expired(now), None)
        if self._confirmed:  # while the replica stands still nothing else takes away those for which nobody waits
            self._confirmed = deque(each for each in self._confirmed if each[1].reads)

    def _reply(self, replies: list[ReadReply], index: int | None) -> None:
        self.open -= len(replies)
        for reply in replies:
            reply(index)

    def wake_at(self) -> float:
        waiting, asked = self._waiting, self._in_flight
        wake = min(waiting.deadline, asked.deadline)
        for _, sharing in self._confirmed:
            wake = min(wake, sharing.deadline)
        if asked.reads:
            return min(wake, self._requested_at + REQUEST_TIMEOUT_S)
        return min(wake, self._retry_at) if waiting.reads and self.has_leader else wake
