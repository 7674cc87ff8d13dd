"""The session of one program, kept alive and trusted as our own clients do it.

Law: it is trusted from when a renewal left, by the program's own clock, for less than the cluster grants.
"""

from collections.abc import Callable

import msgspec

from quorate.consensus.protocol.commands import CloseClientSession, IdempotentCommand, OpenClientSession, Refused
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord
from quorate.netsim.workload.coordination.requester import ResponseCallback, SimRequester, SimResponse
from quorate.scheduling.policy.lease import safe_lease_s

RENEW_FRACTION = 1 / 5
"""Of the TTL."""


class SimSession:
    """`ended`: called once, when the cluster says that there is none any more."""

    def __init__(
        self, asking: SimRequester, record: CoordinationRecord, ttl_s: float, ended: Callable[[], None]
    ) -> None:
        self.name = asking.host.name
        self._requester = asking
        self._host = asking.host
        self._ttl_s = ttl_s
        self._on_lost = ended
        self._valid_until = float("-inf")
        self._is_closed = False
        record.sessions[self.name] = self._assumes_valid

    @property
    def is_valid(self) -> bool:
        return not self._is_closed and self._host.now() < self._valid_until

    def _assumes_valid(self) -> bool:
        """By the program, if it lives."""
        return self.is_valid and not self._host.is_dead

    def open(self, then: Callable[[], None]) -> None:
        def renewed(answer: SimResponse) -> None:
            self._on_renewal(answer)
            then()

        command = IdempotentCommand(
            self.name, msgspec.msgpack.encode(OpenClientSession(self.name, round(self._ttl_s * 1000)))
        )
        self._requester.call(f"begin {self.name}", command, lambda _answer: self._renew(renewed))

    def close(self, then: Callable[[], None]) -> None:
        """In peace. From now on it is not trusted."""
        if self._is_closed:
            then()
            return
        self._is_closed = True
        self._requester.call(f"end {self.name}", CloseClientSession(self.name), lambda _answer: then())

    def _renew(self, told: ResponseCallback) -> None:
        if not self._is_closed:
            self._requester.send(
                f"renew {self.name}",
                lambda peer, deadline, reply: peer.keepalives.renew(self.name, deadline, reply),
                told,
            )

    def _on_renewal(self, answer: SimResponse) -> None:
        if self._is_closed:
            return
        if isinstance(answer.outcome, Refused):
            self._is_closed = True
            self._host.log("is told that its session has ended")
            self._on_lost()
            return
        self._valid_until = max(self._valid_until, answer.sent_at + safe_lease_s(self._ttl_s))
        self._host.after(self._ttl_s * RENEW_FRACTION, self._renew, self._on_renewal)
