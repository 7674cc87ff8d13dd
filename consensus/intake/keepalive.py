"""Batch the keepalives of client sessions into few log operations.

Invariants:

- Keepalives that arrive while one operation is in flight share the next one, so a thousand clients cost no more
  operations than one busy client.
- Each keepalive is answered by its own deadline. The shared operation uses the latest deadline, so a short timeout does
  not affect other clients.
"""

from heapq import heappop, heappush
from itertools import count, islice
from typing import NamedTuple

from quorate.consensus.protocol.commands import Done, Outcome, Refused, RenewClientSessions, Unknown
from quorate.consensus.replica.proposer import Reply
from quorate.consensus.replica.replica import Replica

MAX_BATCH = 1_000
NOT_SENT = Refused("no_quorum", "no quorum before the timeout; the session was not renewed")
UNANSWERED = Unknown("the cluster did not respond before the timeout")


class PendingKeepalive(NamedTuple):
    session: str
    deadline: float
    reply: Reply


class KeepaliveBatcher:
    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._hit = replica.ports.failpoints.hit
        self._numbers = count()
        self._waiting: dict[int, PendingKeepalive] = {}
        """The keepalives that will be sent in the next renewal command, in arrival order."""
        self._in_flight: dict[int, PendingKeepalive] = {}
        """The keepalives whose renewal command has been proposed and has no outcome yet."""
        self._in_flight_deadline = 0.0
        self._deadlines: list[tuple[float, int]] = []

    def renew(self, session: str, deadline: float, reply: Reply) -> None:
        """Renew a client session. The request is rejected with `no_session` if the session has ended."""
        if self._replica.reject_write_if_unavailable(reply):
            return
        number = next(self._numbers)
        self._waiting[number] = PendingKeepalive(session, deadline, reply)
        heappush(self._deadlines, (deadline, number))
        self._replica.ticker.request_tick_at(deadline)
        if not self._in_flight:
            self._send()

    def step(self, now: float) -> None:
        """Answer the keepalives whose deadline has passed.

        A keepalive that was never proposed is rejected. One that was proposed is reported as having an unknown outcome.
        """
        while self.wake_at() <= now:
            deadline, number = heappop(self._deadlines)
            if number in self._waiting:
                self._waiting.pop(number).reply(NOT_SENT, 0)
            elif deadline < self._in_flight_deadline:
                self._in_flight.pop(number).reply(UNANSWERED, 0)

    def wake_at(self) -> float:
        return self._deadlines[0][0] if self._deadlines else float("inf")

    def _send(self) -> None:
        self._hit("keepalive.propose")
        self._in_flight = {number: self._waiting.pop(number) for number in list(islice(self._waiting, MAX_BATCH))}
        self._in_flight_deadline = max(keepalive.deadline for keepalive in self._in_flight.values())
        sessions = tuple(dict.fromkeys(keepalive.session for keepalive in self._in_flight.values()))
        self._replica.propose_reserved(RenewClientSessions(sessions), self._in_flight_deadline, self._on_outcome)

    def _on_outcome(self, outcome: Outcome, index: int) -> None:
        sent, self._in_flight = self._in_flight, {}
        self._deadlines = sorted((keepalive.deadline, number) for number, keepalive in self._waiting.items())
        if self._waiting:
            self._send()
        expired = frozenset(outcome.value) if isinstance(outcome, Done) else frozenset[str]()
        for keepalive in sent.values():
            keepalive.reply(_no_session(keepalive.session) if keepalive.session in expired else outcome, index)


def _no_session(session: str) -> Refused:
    return Refused("no_session", f"session {session} has expired or does not exist; open a new session", "session")
