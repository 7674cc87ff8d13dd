"""Batch the keepalives of client sessions into few messages to the leader.

Invariants:

- Keepalives that arrive while one message is in flight share the next one, so a thousand clients cost no more messages
  than one busy client.
- Each keepalive is answered by its own deadline. The shared message uses the latest deadline, so a short timeout does
  not affect other clients.
- A session that the log records as silent is renewed through the log, because a later leader would continue from the
  recorded rest of its TTL.
"""

from functools import partial
from heapq import heappop, heappush
from itertools import count, islice
from math import inf
from typing import NamedTuple

import msgspec

from quorate.consensus.protocol.commands import Done, Outcome, Refused, RenewClientSessions
from quorate.consensus.protocol.commands.coordination import MAX_KEEPALIVES, SessionId
from quorate.consensus.replica.keepalives import KeepaliveResult
from quorate.consensus.replica.proposer import UNANSWERED, Reply
from quorate.consensus.replica.replica import Replica

NOT_SENT = Refused("no_quorum", "no quorum before the timeout; the session was not renewed")


class PendingKeepalive(NamedTuple):
    session: str
    deadline: float
    reply: Reply


class KeepaliveBatcher:
    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._numbers = count()
        self._waiting: dict[int, PendingKeepalive] = {}
        """The keepalives that will be sent in the next message, in arrival order."""
        self._in_flight: dict[int, PendingKeepalive] = {}
        """The keepalives whose message has not been confirmed yet."""
        self._in_flight_deadline = 0.0
        self._deadlines: list[tuple[float, int]] = []

    def renew(self, session: str, deadline: float, reply: Reply) -> None:
        """Renew a client session. The request is rejected with `no_session` if the session has ended."""
        if self._replica.reject_if_unavailable(reply):
            return
        if not _is_session_id(session):
            reply(_no_session(session), 0)  # The leader would reject the whole message.
            return
        number = next(self._numbers)
        self._waiting[number] = PendingKeepalive(session, deadline, reply)
        heappush(self._deadlines, (deadline, number))
        self._replica.ticker.request_tick_at(deadline)
        if not self._in_flight:
            self._send()

    def step(self, now: float) -> None:
        """Answer the keepalives whose deadline has passed.

        A keepalive that was never sent is rejected. One that was sent is reported as having an unknown outcome.
        """
        while self.wake_at() <= now:
            deadline, number = heappop(self._deadlines)
            if number in self._waiting:
                self._waiting.pop(number).reply(NOT_SENT, 0)
            elif deadline < self._in_flight_deadline:
                self._in_flight.pop(number).reply(UNANSWERED, 0)

    def wake_at(self) -> float:
        return self._deadlines[0][0] if self._deadlines else inf

    def _send(self) -> None:
        self._replica.ports.failpoints.hit("keepalive.send")
        replica = self._replica
        self._in_flight = {number: self._waiting.pop(number) for number in list(islice(self._waiting, MAX_KEEPALIVES))}
        self._in_flight_deadline = max(keepalive.deadline for keepalive in self._in_flight.values())
        sessions = tuple(dict.fromkeys(keepalive.session for keepalive in self._in_flight.values()))
        on_done = partial(self._on_keepalive_done, sessions, replica.cluster_time.elapsed())
        replica.keepalives.send(replica.proposer.incarnation, sessions, self._in_flight_deadline, on_done)

    def _on_keepalive_done(self, sessions: tuple[str, ...], sent_elapsed: int, result: KeepaliveResult) -> None:
        silent = tuple(filter(self._replica.machine.coordination.is_silent, sessions))
        if result != "confirmed" or not silent:
            self._on_done(sent_elapsed, result)
            return

        def on_outcome(outcome: Outcome, _index: int) -> None:
            self._on_done(sent_elapsed, "confirmed" if isinstance(outcome, Done) else "unanswered")

        self._replica.propose_reserved(RenewClientSessions(silent), self._in_flight_deadline, on_outcome)

    def _on_done(self, sent_elapsed: int, result: KeepaliveResult) -> None:
        sent = self._in_flight
        self._in_flight = {}
        self._deadlines = sorted((keepalive.deadline, number) for number, keepalive in self._waiting.items())
        if self._waiting:
            self._send()
        if result != "confirmed":
            for keepalive in sent.values():
                keepalive.reply(UNANSWERED if result == "unanswered" else NOT_SENT, 0)
            return
        replica = self._replica
        replica.renewals.record({keepalive.session: sent_elapsed for keepalive in sent.values()})
        for keepalive in sent.values():
            is_live = replica.machine.coordination.renewable_session(keepalive.session) is not None
            keepalive.reply(Done() if is_live else _no_session(keepalive.session), replica.raft.applied_index)


def _is_session_id(name: str) -> bool:
    try:
        msgspec.convert(name, SessionId)
    except msgspec.ValidationError:
        return False
    return True


def _no_session(session: str) -> Refused:
    return Refused("no_session", f"session {session} has expired or does not exist; open a new session", "session")
