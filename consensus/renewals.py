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

from quorate.consensus.agenda import Agenda
from quorate.consensus.commands import Done, KeepSessions, Outcome, Refused, Unknown
from quorate.consensus.proposer import Proposer, Reply

MAX_TOGETHER = 1_000
NOT_SENT = Refused("no_quorum", "earlier life signs got no answer from a majority until the deadline; nothing was done")
UNANSWERED = Unknown("no answer from the cluster within the deadline")


class Surroundings(Protocol):
    agenda: Agenda
    proposer: Proposer

    def refuses_writes(self, reply: Reply) -> bool: ...


class Renewal(NamedTuple):
    session: str
    deadline: float
    reply: Reply


class Renewals:
    def __init__(self, peer: Surroundings, reach: Callable[[str], None]) -> None:
        self._peer = peer
        self._reach = reach
        self._numbers = count()
        self._waiting: dict[int, Renewal] = {}
        """For the next operation, in the order in which they came."""
        self._asked: dict[int, Renewal] = {}
        """In the operation under way. Invariant: empty only if there is none."""
        self._asked_until = 0.0
        self._deadlines: list[tuple[float, int]] = []

    def renew(self, session: str, deadline: float, reply: Reply) -> None:
        """`Refused("no_session")`: it has ended, and what hung on it is gone."""
        if self._peer.refuses_writes(reply):
            return
        number = next(self._numbers)
        self._waiting[number] = Renewal(session, deadline, reply)
        heappush(self._deadlines, (deadline, number))
        self._peer.agenda.call_at(deadline)
        if not self._asked:
            self._send()

    def step(self, now: float) -> None:
        """Who leaves an operation that goes on cannot be told that nothing was done. The last hear how it ends."""
        while self.wake_at() <= now:
            deadline, number = heappop(self._deadlines)
            if number in self._waiting:
                self._waiting.pop(number).reply(NOT_SENT, 0)
            elif deadline < self._asked_until:
                self._asked.pop(number).reply(UNANSWERED, 0)

    def wake_at(self) -> float:
        return self._deadlines[0][0] if self._deadlines else float("inf")

    def _send(self) -> None:
        self._reach("life.gather")
        self._asked = {number: self._waiting.pop(number) for number in list(islice(self._waiting, MAX_TOGETHER))}
        self._asked_until = max(each.deadline for each in self._asked.values())
        sessions = tuple(dict.fromkeys(each.session for each in self._asked.values()))
        self._peer.proposer.offer_reserved(KeepSessions(sessions), self._asked_until, self._answered)

    def _answered(self, outcome: Outcome, index: int) -> None:
        asked, self._asked = self._asked, {}
        self._deadlines = sorted((each.deadline, number) for number, each in self._waiting.items())
        if self._waiting:
            self._send()
        gone = frozenset(outcome.value) if isinstance(outcome, Done) else frozenset[str]()
        for each in asked.values():
            each.reply(_no_session(each.session) if each.session in gone else outcome, index)


def _no_session(session: str) -> Refused:
    return Refused("no_session", f"there is no session {session} (any more): whatever it held is free", "session")
