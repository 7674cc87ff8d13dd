"""ReadIndex: linearizable reads without a disk write (Raft thesis, section 6.4).

Invariants:

- The leader returns an index only after it has committed an entry of its term and a majority has answered a heartbeat
  (a probe) sent after the read began. Concurrent reads share a probe.
- Followers ask the leader. A read that begins while a request is in flight waits for the next request.
"""

from collections.abc import Callable
from math import inf
from typing import NamedTuple

from quorate.consensus.protocol.messages import ReadIndexReply, ReadIndexRequest
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.core.context import RaftComponent, RaftCore
from quorate.consensus.raft.replication import Replication

IndexReply = Callable[[int | None], None]


class _ReadRound(NamedTuple):
    """Reads that share one round of heartbeats on the leader, or one ReadIndex request on a follower."""

    number: int
    commit_index: int
    deadline: float
    replies: list[IndexReply]


class ReadIndexTracker(RaftComponent):
    def __init__(self, core: RaftCore, replication: Replication) -> None:
        super().__init__(core)
        self._replication = replication
        self.busy = False
        """Whether any read is pending or was pending at the last step."""
        self._waiting: list[IndexReply] = []
        self._since = 0.0
        self._rounds: list[_ReadRound] = []
        self._request: _ReadRound | None = None
        self._request_leader: PeerId | None = None
        self._next_request = core.entropy.getrandbits(48) << 12

    def read_index(self, reply: IndexReply) -> None:
        """Request a read index. `reply` receives None if leadership could not be confirmed."""
        self._state.counters.reads += 1
        if self._state.leader is None or len(self._waiting) >= self._settings.waiting_reads:
            reply(None)
            return
        if not self._waiting:
            self._since = self._clock.monotonic()
        self._waiting.append(reply)
        self.busy = True

    def step(self, now: float) -> None:
        if self._state.leading:
            self._drop_request()
            self._step_leader(now)
        else:
            while self._rounds:
                _answer(self._rounds.pop(0).replies, None)
            self._step_follower(now)
        if self._waiting and now > self._since + self._settings.election_max_s:
            _answer(self._take_waiting(), None)
        self.busy = bool(self._waiting or self._rounds) or self._request is not None

    # --- on the leader

    def _step_leader(self, now: float) -> None:
        commit_index = self._state.commit_index
        if self._waiting and commit_index >= self._state.first_of_term:
            self._replication.probe += 1
            deadline = now + self._settings.election_max_s
            self._rounds.append(_ReadRound(self._replication.probe, commit_index, deadline, self._take_waiting()))
        if not self._rounds:
            return
        confirmed = self._replication.echoed_by_majority()
        while self._rounds and self._rounds[0].number <= confirmed:
            self._failpoints.hit("read.confirm")
            done = self._rounds.pop(0)
            _answer(done.replies, done.commit_index)
        while self._rounds and self._rounds[0].deadline < now:
            _answer(self._rounds.pop(0).replies, None)

    def on_request(self, sender: PeerId, message: ReadIndexRequest) -> None:
        def respond(index: int | None) -> None:
            self._wire.send(sender, ReadIndexReply(message.request, index or 0))

        if self._state.leading:
            self.read_index(respond)
        else:
            respond(None)

    # --- on a follower

    def _step_follower(self, now: float) -> None:
        leader = self._state.leader
        if leader is None:
            self._drop_request()
            _answer(self._take_waiting(), None)
            return
        request = self._request
        if request is not None and (self._request_leader != leader or request.deadline < now):
            self._drop_request()
        if self._request is None and self._waiting:
            self._next_request += 1
            deadline = now + self._settings.election_max_s
            self._request = _ReadRound(self._next_request, 0, deadline, self._take_waiting())
            self._request_leader = leader
            self._wire.send(leader, ReadIndexRequest(self._next_request))

    def on_reply(self, sender: PeerId, message: ReadIndexReply) -> None:
        request = self._request
        if request is None or sender != self._request_leader or message.request != request.number:
            return
        self._request = None
        _answer(request.replies, message.index or None)

    def _drop_request(self) -> None:
        request = self._request
        self._request = None
        if request is not None:
            _answer(request.replies, None)

    def disconnected(self, peer: PeerId) -> None:
        """Fail the request in flight if its reply may have been lost with the connection."""
        if peer == self._request_leader:
            self._drop_request()

    # --- shared

    def _take_waiting(self) -> list[IndexReply]:
        waiting = self._waiting
        self._waiting = []
        return waiting

    def wake_at(self) -> float:
        wake = min(self._rounds[0].deadline if self._rounds else inf, self._request.deadline if self._request else inf)
        if not self._waiting:
            return wake
        can_ask = self._state.ready_to_serve if self._state.leading else self._request is None
        return min(wake, self._clock.monotonic() if can_ask else self._since + self._settings.election_max_s)


def _answer(replies: list[IndexReply], index: int | None) -> None:
    for reply in replies:
        reply(index)
