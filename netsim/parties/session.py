"""The session of one program, kept alive and trusted as our own clients do it.

Law: it is trusted from when a renewal left, by the program's own clock, for less than the cluster grants.
"""

from collections.abc import Callable

import msgspec

from quorate.consensus.commands import BeginSession, EndSession, Once, Refused
from quorate.netsim.checkers.parties import Parties
from quorate.netsim.parties.asking import Answer, Asking, Told
from quorate.scheduling.trust import trusted_s

RENEWED_EVERY = 1 / 5
"""Of the TTL."""


class Session:
    """`ended`: called once, when the cluster says that there is none any more."""

    def __init__(self, asking: Asking, record: Parties, ttl_s: float, ended: Callable[[], None]) -> None:
        self.name = asking.host.name
        self._asking = asking
        self._host = asking.host
        self._ttl_s = ttl_s
        self._ended = ended
        self._trusted_until = float("-inf")
        self._is_over = False
        record.sessions[self.name] = self._is_believed

    @property
    def is_trusted(self) -> bool:
        return not self._is_over and self._host.now() < self._trusted_until

    def _is_believed(self) -> bool:
        """By the program, if it lives."""
        return self.is_trusted and not self._host.is_dead

    def begin(self, then: Callable[[], None]) -> None:
        def renewed(answer: Answer) -> None:
            self._heard(answer)
            then()

        command = Once(self.name, msgspec.msgpack.encode(BeginSession(self.name, round(self._ttl_s * 1000))))
        self._asking.call(f"begin {self.name}", command, lambda _answer: self._renew(renewed))

    def end(self, then: Callable[[], None]) -> None:
        """In peace. From now on it is not trusted."""
        if self._is_over:
            then()
            return
        self._is_over = True
        self._asking.call(f"end {self.name}", EndSession(self.name), lambda _answer: then())

    def _renew(self, told: Told) -> None:
        if not self._is_over:
            self._asking.ask(
                f"renew {self.name}",
                lambda peer, deadline, reply: peer.renewals.renew(self.name, deadline, reply),
                told,
            )

    def _heard(self, answer: Answer) -> None:
        if self._is_over:
            return
        if isinstance(answer.outcome, Refused):
            self._is_over = True
            self._host.tell("is told that its session has ended")
            self._ended()
            return
        self._trusted_until = max(self._trusted_until, answer.sent_at + trusted_s(self._ttl_s))
        self._host.after(self._ttl_s * RENEWED_EVERY, self._renew, self._heard)
