"""Send a simulated client's requests, and retry them until they get a definite response.

After a timeout the request also goes to another peer. The first copy may still be applied, so every request must be
safe to apply twice.
"""

from collections.abc import Callable
from typing import NamedTuple

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import Command, Done, Outcome, Refused
from quorate.consensus.replica.proposer import Reply
from quorate.netsim.checkers.core.client_record import ClientRecord
from quorate.netsim.workload.coordination.host import ClientHost
from quorate.netsim.workload.slow_clients import pick_live_host
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.host import SimHost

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


class SimRequester:
    """Sends one client's requests. `via` is the peer to try first, and is updated whenever a peer responds."""

    def __init__(
        self, host: ClientHost, record: ClientRecord, via: str, peer_timeout_s: float, rng: SeededEntropy
    ) -> None:
        self.host = host
        self.record = record
        self.via = via
        self.peer_timeout_s = peer_timeout_s
        self.rng = rng

    def call(self, description: str, command: Command, on_response: ResponseCallback) -> None:
        """Propose a command. `description` identifies it in violation messages."""
        _RetriedRequest(
            self, description, lambda peer, deadline, reply: peer.propose(command, deadline, reply), on_response
        ).send()

    def send(self, description: str, send: SendRequest, on_response: ResponseCallback) -> None:
        _RetriedRequest(self, description, send, on_response).send()


class _RetriedRequest:
    __slots__ = ("_description", "_is_answered", "_on_response", "_requester", "_send", "_tries")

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
