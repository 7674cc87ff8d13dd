"""The base classes of the coordination clients, which have a clock, retried requests, long polls and a session.

Each client may freeze or crash, and fails over between peers. After a timeout, a request also goes to another peer. The
first copy may still be applied, so every request must be safe to apply twice.
"""

import math
from abc import abstractmethod
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple, TypeGuard

import msgspec

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import (
    CloseClientSession,
    Command,
    Done,
    IdempotentCommand,
    OpenClientSession,
    Outcome,
    Refused,
)
from quorate.consensus.replica.proposer import Reply
from quorate.consensus.replica.waiters import WaitResult
from quorate.netsim.scenario.operations import SessionParams
from quorate.netsim.workload.base import Connection, SimClient
from quorate.netsim.world.clock import VirtualClock
from quorate.scheduling.policy.lease import safe_lease_s

NAMESPACE = "default"
PEER_TIMEOUTS_S = (0.002, 0.02), (0.05, 1.0)
"""Two ranges for the timeout after which a client resends a request to another peer.

The first range is deliberately too short, so that the cluster receives duplicate requests.
"""
MAX_PEER_TIMEOUT_S = 15.0
"""The timeout grows with each try. This limit keeps a client from waiting for a dead peer until the run ends."""
RETRY_DELAY_S = 0.1
HEALTH_CHECK_S = 0.3
"""Interval at which a waiting client checks that the peer is still responsive."""
RENEW_FRACTION = 1 / 5
"""The renewal interval as a fraction of the TTL."""
TRANSIENT_REJECTIONS = (
    "acknowledged", "session_closing", "disk_hung", "no_quorum", "overloaded", "quarantined", "stopping", "superseded",
    "too_many_proposers", "window",
)  # fmt: skip
"""Rejection codes that indicate a temporary problem on the peer, not an invalid request. The client retries these."""


class SimResponse(NamedTuple):
    """A response that says for certain whether a request was applied. `sent_at` is on the client's clock."""

    outcome: Done | Refused
    sent_at: float
    connection: Connection


ResponseCallback = Callable[[SimResponse], None]


class CoordinationClient(SimClient):
    """A client on a host of its own. `name` identifies the client and its session.

    Invariant: callbacks for a frozen client are delivered in order when it resumes. Callbacks for a crashed client are
    dropped.
    """

    is_dead = False
    _deferred: list[Callable[[], None]] | None = None
    """The callbacks that wait for the end of a freeze, or None if the client is not frozen."""

    def start(self) -> None:
        self.name = f"s{self.shared.next_number('session')}"
        self.clock = VirtualClock(self.world, self.operation.params_as(SessionParams).clock_rate)
        self._peer_timeout_s = self.rng.between(*PEER_TIMEOUTS_S[not self.rng.with_probability(0.3)])
        self.run()

    @abstractmethod
    def run(self) -> None: ...

    def after(self, delay_s: float, call: Callable[..., None], *args: Any) -> None:
        self.world.after(delay_s / self.clock.rate, self.deliver, call, *args)

    def deliver(self, call: Callable[..., None], *args: Any) -> None:
        if self._deferred is not None:
            self._deferred.append(partial(call, *args))
        elif not self.is_dead:
            call(*args)

    def log(self, action: str) -> None:
        """Add the line "client <name> <action>" to the transcript."""
        self.world.record("client", name=self.name, action=action)

    def freeze(self, for_s: float) -> None:
        self.log("freezes (SIGSTOP)")
        self._deferred = []
        self.world.after(for_s, self._thaw, self._deferred)

    def crash(self) -> None:
        self.log("crashes")
        self.is_dead = True

    def _thaw(self, deferred: list[Callable[[], None]]) -> None:
        self._deferred = None
        self.log("resumes (SIGCONT)")
        for call in deferred:
            # Schedule each callback separately, so that one that kills a peer does not abort the rest.
            self.world.after(0.0, self.deliver, call)

    def propose(self, description: str, command: Command, on_response: ResponseCallback = lambda _: None) -> None:
        """Propose a command. `description` identifies it in violation messages."""
        self.request(description, lambda peer, deadline, reply: peer.propose(command, deadline, reply), on_response)

    def request(self, description: str, send: Callable[[Peer, float, Reply], None], then: ResponseCallback) -> None:
        """Repeat a request until its outcome is certain. Later requests go first to the peer that has responded."""
        tries = 0
        is_answered = False

        def try_once() -> None:
            nonlocal tries
            if is_answered:
                return
            via = self.via
            connection = self.connect()
            self.via = via
            if connection is None:
                self.after(RETRY_DELAY_S, try_once)
                return
            tries += 1
            connection.label = (description, "")
            self.after(min(self._peer_timeout_s * tries, MAX_PEER_TIMEOUT_S), on_timeout, tries)
            reply = partial(self.deliver, on_outcome, connection, self.clock.monotonic())
            send(connection.peer, connection.deadline, connection.track(reply))

        def on_timeout(timed_out: int) -> None:
            if not is_answered and timed_out == tries:
                self.via = "any"
                try_once()

        def on_outcome(connection: Connection, sent_at: float, outcome: Outcome, _index: int) -> None:
            nonlocal is_answered
            if is_answered:
                return
            if _is_final(outcome):
                is_answered = True
                self.via = connection.host.id
                then(SimResponse(outcome, sent_at, connection))
            else:
                self.after(RETRY_DELAY_S, try_once)

        try_once()

    def wait(
        self,
        connection: Connection,
        request: int,
        on_wakeup: Callable[[str, list[int]], None],
        on_lost: Callable[[], None],
        timeout_s: float = math.inf,
    ) -> None:
        """Wait on one peer for the outcome of the pending lock or barrier request with the given number.

        Exactly one callback is called: `on_wakeup` with the outcome and the fencing tokens of any acquired locks, or
        `on_lost` if the peer fails or `timeout_s` passes first.
        """
        peer = connection.peer
        until = self.clock.monotonic() + timeout_s
        is_waiting = True

        def finish(callback: Callable[..., None], *args: object) -> None:
            nonlocal is_waiting
            if is_waiting:
                is_waiting = False
                callback(*args)

        def check_peer() -> None:
            if is_waiting and connection.is_open and not connection.host.frozen and self.clock.monotonic() < until:
                self.after(min(HEALTH_CHECK_S, timeout_s), check_peer)
            else:
                finish(on_lost)

        def on_result(result: WaitResult) -> None:
            fences = [holder.fence for holder in peer.machine.coordination.tickets_of(request)]
            self.deliver(finish, on_wakeup, result.kind, fences)

        peer.replica.waiters.wait(request, on_result)
        self.after(min(HEALTH_CHECK_S, timeout_s), check_peer)


def _is_final(outcome: Outcome) -> TypeGuard[Done | Refused]:
    return outcome.reason not in TRANSIENT_REJECTIONS if isinstance(outcome, Refused) else isinstance(outcome, Done)


class SessionClient(CoordinationClient):
    """A client with a session.

    Invariant: the client measures its lease from the time at which it sent the renewal, and treats it as expired
    slightly before the full TTL has passed.
    """

    valid_until = -math.inf
    _is_closed = False

    def has_session(self) -> bool:
        return not self._is_closed and not self.is_dead and self.clock.monotonic() < self.valid_until

    def open_session(self, on_done: Callable[[], None]) -> None:
        def on_first_renewal(response: SimResponse) -> None:
            self._on_renewal(response)
            on_done()

        self.record.coordination.sessions[self.name] = self.has_session
        self._ttl_s = self.operation.params_as(SessionParams).ttl_s
        ttl_ms = round(self._ttl_s * 1000)
        opening = OpenClientSession(self.name, ttl_ms, renew_ms=round(ttl_ms * RENEW_FRACTION))
        command = IdempotentCommand(self.name, msgspec.msgpack.encode(opening))
        self.propose(f"open session {self.name}", command, lambda _response: self._renew(on_first_renewal))

    def stop(self) -> None:
        """Close the session. The client treats it as invalid immediately."""
        if not self._is_closed:
            self._is_closed = True
            self.propose(f"close session {self.name}", CloseClientSession(self.name))

    def on_keepalive_reply(self, peer: Peer) -> None:
        """Examine the peer that answers a keepalive, before the answer extends `valid_until`."""

    def _renew(self, on_response: ResponseCallback) -> None:
        if not self._is_closed:
            self.request(f"renew {self.name}", self._send_keepalive, on_response)

    def _send_keepalive(self, peer: Peer, deadline: float, reply: Reply) -> None:
        def on_outcome(outcome: Outcome, index: int) -> None:
            self.on_keepalive_reply(peer)
            reply(outcome, index)

        peer.client_keepalives.renew(self.name, deadline, on_outcome)

    def _on_renewal(self, response: SimResponse) -> None:
        if self._is_closed:
            return
        if isinstance(response.outcome, Refused):
            self._is_closed = True
            self.log("learns that its session has ended")
            self.stop()
            return
        self.valid_until = max(self.valid_until, response.sent_at + safe_lease_s(self._ttl_s))
        self.after(self._ttl_s * RENEW_FRACTION, self._renew, self._on_renewal)
