"""The life signs of outside clients on their way into the log.

Laws:
- While one operation is under way, all that come meanwhile share the next: a thousand clients cost the log no more than
  one that is never silent.
- Each is answered within its own deadline, and nobody's deadline costs another his answer: an operation lasts as long
  as the most patient of those who share it.
"""

from collections.abc import Callable
from heapq import heappop, heappush
from itertools import count, islice
from typing import NamedTuple, Protocol

from quorate.consensus.protocol.commands import Done, Outcome, Refused, RenewClientSessions, Unknown
from quorate.consensus.replica.proposer import Proposer, Reply
from quorate.consensus.replica.ticker import Ticker

MAX_BATCH = 1_000
NOT_SENT = Refused("no_quorum", "earlier life signs got no answer from a majority until the deadline; nothing was done")
UNANSWERED = Unknown("no answer from the cluster within the deadline")


class Surroundings(Protocol):
    ticker: Ticker
    proposer: Proposer

    def reject_write_if_unavailable(self, reply: Reply) -> bool: ...


class PendingKeepalive(NamedTuple):
    session: str
    deadline: float
    reply: Reply


class KeepaliveBatcher:
    def __init__(self, peer: Surroundings, reach: Callable[[str], None]) -> None:
        self._peer = peer
        self._hit = reach
        self._numbers = count()
        self._waiting: dict[int, PendingKeepalive] = {}
        """For the next operation, in the order in which they came."""
        self._in_flight: dict[int, PendingKeepalive] = {}
        """In the operation under way. Invariant: empty only if there is none."""
        self._in_flight_deadline = 0.0
        self._deadlines: list[tuple[float, int]] = []

    def renew(self, session: str, deadline: float, reply: Reply) -> None:
        """`Refused("no_session")`: it has ended, and what hung on it is gone."""
        if self._peer.reject_write_if_unavailable(reply):
            return
        number = next(self._numbers)
        self._waiting[number] = PendingKeepalive(session, deadline, reply)
        heappush(self._deadlines, (deadline, number))
        self._peer.ticker.request_tick_at(deadline)
        if not self._in_flight:
            self._send()

    def step(self, now: float) -> None:
        """Who leaves an operation that goes on cannot be told that nothing was done. The last hear how it ends."""
        while self.wake_at() <= now:
            deadline, number = heappop(self._deadlines)
            if number in self._waiting:
                self._waiting.pop(number).reply(NOT_SENT, 0)
            elif deadline < self._in_flight_deadline:
                self._in_flight.pop(number).reply(UNANSWERED, 0)

    def wake_at(self) -> float:
        return self._deadlines[0][0] if self._deadlines else float("inf")

    def _send(self) -> None:
        self._hit("life.gather")
        self._in_flight = {number: self._waiting.pop(number) for number in list(islice(self._waiting, MAX_BATCH))}
        self._in_flight_deadline = max(each.deadline for each in self._in_flight.values())
        sessions = tuple(dict.fromkeys(each.session for each in self._in_flight.values()))
        self._peer.proposer.propose_reserved(RenewClientSessions(sessions), self._in_flight_deadline, self._on_outcome)

    def _on_outcome(self, outcome: Outcome, index: int) -> None:
        asked, self._in_flight = self._in_flight, {}
        self._deadlines = sorted((each.deadline, number) for number, each in self._waiting.items())
        if self._waiting:
            self._send()
        gone = frozenset(outcome.value) if isinstance(outcome, Done) else frozenset[str]()
        for each in asked.values():
            each.reply(_no_session(each.session) if each.session in gone else outcome, index)


def _no_session(session: str) -> Refused:
    return Refused("no_session", f"there is no session {session} (any more): whatever it held is free", "session")
