"""The session of a simulated client, renewed in the same way as by the real client.

Invariant: the client measures its lease from the time at which it sent the renewal, and treats it as expired slightly
before the full TTL has passed.
"""

from collections.abc import Callable

import msgspec

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import (
    CloseClientSession,
    IdempotentCommand,
    OpenClientSession,
    Outcome,
    Refused,
)
from quorate.consensus.replica.proposer import Reply
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord
from quorate.netsim.workload.coordination.requester import ResponseCallback, SimRequester, SimResponse
from quorate.scheduling.policy.lease import safe_lease_s

RENEW_FRACTION = 1 / 5
"""The renewal interval as a fraction of the TTL."""


class SimSession:
    """A client session. `on_lost` is called once if the cluster reports that the session has ended."""

    def __init__(
        self, requester: SimRequester, record: CoordinationRecord, ttl_s: float, on_lost: Callable[[], None]
    ) -> None:
        self.name = requester.host.name
        self._requester = requester
        self._host = requester.host
        self._ttl_s = ttl_s
        self._on_lost = on_lost
        self.on_keepalive_reply: Callable[[Peer], None] = lambda _peer: None
        """Called with the peer that answers a keepalive, before the answer extends `valid_until`."""
        self.valid_until = float("-inf")
        self._is_closed = False
        record.sessions[self.name] = self._assumes_valid

    @property
    def is_valid(self) -> bool:
        return not self._is_closed and self._host.now() < self.valid_until

    def _assumes_valid(self) -> bool:
        return self.is_valid and not self._host.is_dead

    def open(self, on_done: Callable[[], None]) -> None:
        def renewed(response: SimResponse) -> None:
            self._on_renewal(response)
            on_done()

        ttl_ms = round(self._ttl_s * 1000)
        opening = OpenClientSession(self.name, ttl_ms, renew_ms=round(ttl_ms * RENEW_FRACTION))
        command = IdempotentCommand(self.name, msgspec.msgpack.encode(opening))
        self._requester.call(f"open session {self.name}", command, lambda _response: self._renew(renewed))

    def close(self, on_done: Callable[[], None]) -> None:
        """Close the session gracefully. The client treats it as invalid immediately."""
        if self._is_closed:
            on_done()
            return
        self._is_closed = True
        self._requester.call(f"close session {self.name}", CloseClientSession(self.name), lambda _response: on_done())

    def _renew(self, on_response: ResponseCallback) -> None:
        if not self._is_closed:
            self._requester.send(f"renew {self.name}", self._send_keepalive, on_response)

    def _send_keepalive(self, peer: Peer, deadline: float, reply: Reply) -> None:
        def on_outcome(outcome: Outcome, index: int) -> None:
            self.on_keepalive_reply(peer)
            reply(outcome, index)

        peer.intake.keepalives.renew(self.name, deadline, on_outcome)

    def _on_renewal(self, response: SimResponse) -> None:
        if self._is_closed:
            return
        if isinstance(response.outcome, Refused):
            self._is_closed = True
            self._host.log("learns that its session has ended")
            self._on_lost()
            return
        self.valid_until = max(self.valid_until, response.sent_at + safe_lease_s(self._ttl_s))
        self._host.after(self._ttl_s * RENEW_FRACTION, self._renew, self._on_renewal)
