"""The parts that all simulated coordination clients share: a host, retried requests, a session and long polls.

After a timeout a request also goes to another peer. The first copy may still be applied, so every request must be
safe to apply twice.
"""

import math
from collections.abc import Callable
from typing import Any, NamedTuple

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
from quorate.netsim.checkers.core.client_record import ClientRecord, CoordinationRecord
from quorate.netsim.workload.slow_clients import pick_live_host
from quorate.netsim.world.clock import SeededEntropy, VirtualClock
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World
from quorate.scheduling.policy.lease import safe_lease_s


class ClientHost:
    """A client's host. `name` identifies the client and its session, and `rate` is the speed of its clock.

    Invariant: callbacks for a frozen client are delivered in order when it resumes. Callbacks for a crashed client are
    dropped.
    """

    def __init__(self, world: World, name: str, rate: float) -> None:
        self.world = world
        self.name = name
        self._clock = VirtualClock(world, rate)
        self._waiting: list[tuple[Callable[..., None], tuple[Any, ...]]] = []
        self._frozen = False
        self.is_dead = False

    def now(self) -> float:
        """Return the client's monotonic time, which keeps advancing during a freeze."""
        return self._clock.monotonic()

    def after(self, delay_s: float, call: Callable[..., None], *args: Any) -> None:
        self.world.after(delay_s / self._clock.rate, self.deliver, call, *args)

    def deliver(self, call: Callable[..., None], *args: Any) -> None:
        """Run a callback, or defer it if the client is frozen."""
        if self.is_dead:
            return
        if self._frozen:
            self._waiting.append((call, args))
        else:
            call(*args)

    def log(self, action: str) -> None:
        """Add the line "client <name> <action>" to the transcript."""
        self.world.trace.record(self.world.now, "client", name=self.name, action=action)

    def freeze(self, for_s: float) -> None:
        """Suspend the client for `for_s` seconds of simulation time."""
        self.log("freezes (SIGSTOP)")
        self._frozen = True
        self.world.after(for_s, self._thaw)

    def crash(self) -> None:
        self.log("crashes")
        self.is_dead = True

    def _thaw(self) -> None:
        self._frozen = False
        self.log("resumes (SIGCONT)")
        waiting, self._waiting = self._waiting, []
        for call, args in waiting:
            # Schedule each callback separately, so that one that kills a peer does not abort the rest.
            self.world.after(0.0, self.deliver, call, *args)


RETRY_DELAY_S = 0.1
TRANSIENT_REJECTIONS = frozenset(
    {
        "acknowledged",
        "session_closing",
        "disk_hung",
        "no_quorum",
        "overloaded",
        "quarantined",
        "stopping",
        "superseded",
        "too_many_proposers",
        "window",
    }
)
"""Rejection codes that indicate a temporary problem on the peer, not an invalid request. The client retries these."""

SendRequest = Callable[[Peer, float, Reply], None]
"""A function that sends a request, given the peer, a deadline on that peer's clock and a callback for the reply."""


class SimResponse(NamedTuple):
    """A response that says for certain whether a request was applied or rejected.

    Attributes:
        sent_at: When the request was sent, on the client's clock.
        host: The host that responded, or None if its process has since stopped.
    """

    outcome: Done | Refused
    sent_at: float
    host: SimHost | None


ResponseCallback = Callable[[SimResponse], None]


class SimRequester(msgspec.Struct, eq=False):
    """Sends one client's requests. `via` is the peer to try first, and is updated whenever a peer responds."""

    host: ClientHost
    record: ClientRecord
    via: str
    peer_timeout_s: float
    rng: SeededEntropy

    def call(self, description: str, command: Command, on_response: ResponseCallback) -> None:
        """Propose a command. `description` identifies it in violation messages."""
        self.send(description, lambda peer, deadline, reply: peer.propose(command, deadline, reply), on_response)

    def send(self, description: str, send: SendRequest, on_response: ResponseCallback) -> None:
        _RetriedRequest(self, description, send, on_response).send()


class _RetriedRequest:
    def __init__(
        self, requester: SimRequester, description: str, send: SendRequest, on_response: ResponseCallback
    ) -> None:
        self._requester = requester
        self._description = description
        self._send = send
        self._on_response = on_response
        self._tries = 0
        self._is_answered = False

    def send(self) -> None:
        requester = self._requester
        host, world = requester.host, requester.host.world
        if self._is_answered:
            return
        peer_host = pick_live_host(world, requester.via, requester.rng)
        if peer_host is None or peer_host.peer is None:
            host.after(RETRY_DELAY_S, self.send)
            return
        self._tries += 1
        deadline = peer_host.peer.now() + world.conditions.deadline_s
        world.wake(peer_host.id)
        host.after(requester.peer_timeout_s * self._tries, self._on_timeout, self._tries)
        self._send(peer_host.peer, deadline, self._reply(peer_host, deadline))

    def _reply(self, peer_host: SimHost, deadline: float) -> Reply:
        host, record = self._requester.host, self._requester.record
        boot_id, sent_at = peer_host.boot_id, host.now()
        request = record.add_request(peer_host.id, boot_id, self._description, "", deadline)

        def reply(outcome: Outcome, index: int) -> None:
            record.add_response(request, outcome, index)
            host.deliver(self._on_outcome, outcome, sent_at, peer_host, boot_id)

        return reply

    def _on_timeout(self, tries: int) -> None:
        if not self._is_answered and tries == self._tries:
            self._requester.via = "any"
            self.send()

    def _on_outcome(self, outcome: Outcome, sent_at: float, peer_host: SimHost, boot_id: int) -> None:
        requester = self._requester
        if self._is_answered:
            return
        if not isinstance(outcome, Done | Refused) or (
            isinstance(outcome, Refused) and outcome.reason in TRANSIENT_REJECTIONS
        ):
            requester.host.after(RETRY_DELAY_S, self.send)
            return
        self._is_answered = True
        requester.via = peer_host.id
        self._on_response(SimResponse(outcome, sent_at, peer_host if peer_host.boot_id == boot_id else None))


RENEW_FRACTION = 1 / 5
"""The renewal interval as a fraction of the TTL."""


class SimSession:
    """A client session. `on_lost` is called once if the cluster reports that the session has ended.

    Invariant: the client measures its lease from the time at which it sent the renewal, and treats it as expired
    slightly before the full TTL has passed.
    """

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

    def close(self) -> None:
        """Close the session gracefully. The client treats it as invalid immediately."""
        if not self._is_closed:
            self._is_closed = True
            self._requester.call(f"close session {self.name}", CloseClientSession(self.name), lambda _response: None)

    def _renew(self, on_response: ResponseCallback) -> None:
        if not self._is_closed:
            self._requester.send(f"renew {self.name}", self._send_keepalive, on_response)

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
            self._host.log("learns that its session has ended")
            self._on_lost()
            return
        self.valid_until = max(self.valid_until, response.sent_at + safe_lease_s(self._ttl_s))
        self._host.after(self._ttl_s * RENEW_FRACTION, self._renew, self._on_renewal)


HEALTH_CHECK_S = 0.3
"""Interval at which the client checks that the peer is still responsive."""

WakeupCallback = Callable[[WaitResult, list[int]], None]
"""A callback that receives the result of the wait and the fencing tokens of any locks that were acquired."""


class LongPoll:
    """Waits on one peer for the outcome of a pending lock or barrier request, whose number is `request`.

    Calls `on_wakeup` with the outcome, or `on_lost` if the peer fails or `timeout_s` passes first.

    Invariant: a wait ends exactly once, either with the result or with the loss of the peer.
    """

    def __init__(
        self,
        host: ClientHost,
        peer_host: SimHost,
        request: int,
        on_wakeup: WakeupCallback,
        on_lost: Callable[[], None],
        timeout_s: float = math.inf,
    ) -> None:
        self._host = host
        self._peer_host = peer_host
        self._boot_id = peer_host.boot_id
        self._on_wakeup = on_wakeup
        self._on_lost = on_lost
        self._is_finished = False
        self._until = host.now() + timeout_s
        self._check_interval_s = min(HEALTH_CHECK_S, timeout_s)
        peer = peer_host.peer
        assert peer is not None, "the peer must be running, because it has just responded"

        def on_result(result: WaitResult) -> None:
            holders = peer.machine.coordination.tickets_of(request)
            host.deliver(self._on_result, result, [holder.fence for holder in holders])

        peer.replica.waiters.wait(request, on_result)
        host.after(self._check_interval_s, self._check_peer)

    def _on_result(self, result: WaitResult, fences: list[int]) -> None:
        if not self._is_finished:
            self._is_finished = True
            self._on_wakeup(result, fences)

    def _check_peer(self) -> None:
        if self._is_finished:
            return
        is_reachable = self._peer_host.boot_id == self._boot_id and not self._peer_host.frozen
        if is_reachable and self._host.now() < self._until:
            self._host.after(self._check_interval_s, self._check_peer)
            return
        self._is_finished = True
        self._on_lost()
