"""Questions of one program to the cluster: each is asked until somebody has answered it for good.

Laws:
- Whoever does not answer in time is not asked alone any more, and what he was told may still be done: a question is
  such that it may come twice.
- An answer says when its question left, by the clock of the program.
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
        "answered",
        "ending",
        "no_quorum",
        "overloaded",
        "quarantined",
        "stopping",
        "superseded",
        "too_many_clients",
        "window",
    }
)
"""Refusals that say nothing of the question."""

SendRequest = Callable[[Peer, float, Reply], None]
"""(peer, deadline by its clock, reply)."""


class SimResponse(NamedTuple):
    """`sent_at`: when the question left. `by`: the machine that answered, if its process still runs."""

    outcome: Done | Refused
    sent_at: float
    host: SimHost | None


ResponseCallback = Callable[[SimResponse], None]


class SimRequester:
    """Of one program. `via`: the peer it asks first, and then whoever has answered."""

    def __init__(
        self, host: ClientHost, record: ClientRecord, via: str, patience_s: float, draw: SeededEntropy
    ) -> None:
        self.host = host
        self.record = record
        self.via = via
        self.peer_timeout_s = patience_s
        self.rng = draw

    def call(self, what: str, command: Command, told: ResponseCallback) -> None:
        """`what`: in words."""
        _RetriedRequest(self, what, lambda peer, deadline, reply: peer.propose(command, deadline, reply), told).send()

    def send(self, what: str, how: SendRequest, told: ResponseCallback) -> None:
        _RetriedRequest(self, what, how, told).send()


class _RetriedRequest:
    __slots__ = ("_description", "_is_answered", "_on_response", "_requester", "_send", "_tries")

    def __init__(self, asking: SimRequester, what: str, how: SendRequest, told: ResponseCallback) -> None:
        self._requester = asking
        self._description = what
        self._send = how
        self._on_response = told
        self._tries = 0
        self._is_answered = False

    def send(self) -> None:
        asking = self._requester
        host, world = asking.host, asking.host.world
        if self._is_answered:
            return
        machine = pick_live_host(world, asking.via, asking.rng)
        if machine is None or machine.peer is None:
            host.after(RETRY_DELAY_S, self.send)
            return
        self._tries += 1
        deadline = machine.peer.now() + world.conditions.deadline_s
        world.wake(machine.id)
        host.after(asking.peer_timeout_s * self._tries, self._on_timeout, self._tries)
        self._send(machine.peer, deadline, self._reply(machine, deadline))

    def _reply(self, machine: SimHost, deadline: float) -> Reply:
        host, record, life, sent_at = (
            self._requester.host,
            self._requester.record,
            machine.boot_id,
            self._requester.host.now(),
        )
        asked = record.add_request(machine.id, life, self._description, "", deadline)

        def reply(outcome: Outcome, index: int) -> None:
            record.add_response(asked, outcome, index)
            host.deliver(self._on_outcome, outcome, sent_at, machine, life)

        return reply

    def _on_timeout(self, tries: int) -> None:
        if not self._is_answered and tries == self._tries:
            self._requester.via = "any"
            self.send()

    def _on_outcome(self, outcome: Outcome, sent_at: float, machine: SimHost, life: int) -> None:
        asking = self._requester
        if self._is_answered:
            return
        if not isinstance(outcome, Done | Refused) or (
            isinstance(outcome, Refused) and outcome.reason in TRANSIENT_REJECTIONS
        ):
            asking.host.after(RETRY_DELAY_S, self.send)
            return
        self._is_answered = True
        asking.via = machine.id
        self._on_response(SimResponse(outcome, sent_at, machine if machine.boot_id == life else None))
