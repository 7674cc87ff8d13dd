"""Drain a peer: it stops claiming tasks, gives up leadership and holds no attempts after a deadline.

Invariants:

- The drain is replicated state. It survives restarts and lasts until an operator resumes the peer.
- Running attempts may finish until the deadline. They are then requeued without counting as failures.
"""

from quorate.consensus.execution.attempts import AttemptManager
from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.replica import Replica
from quorate.consensus.replica.ticker import Tickable


def is_drained(machine: StateMachine, peer: PeerId) -> bool:
    """Return whether a peer is draining or drained."""
    paused = machine.pauses.get(("peer", peer)) if machine.pauses else None
    return paused is not None and paused.drain_deadline is not None


class DrainDeadline(Tickable):
    """Requeues this peer's attempts once its drain deadline has passed. Status reports cause a tick every second."""

    def __init__(self, replica: Replica, attempts: AttemptManager) -> None:
        self._replica = replica
        self._attempts = attempts

    def step(self, _now: float) -> None:
        replica = self._replica
        paused = replica.machine.pauses.get(("peer", replica.settings.me))
        deadline = None if paused is None else paused.drain_deadline
        if deadline is not None and replica.cluster_time.elapsed() >= deadline:
            self._attempts.requeue_all("the peer is drained")


def peer_state(machine: StateMachine, peer: PeerId, leader: PeerId | None) -> str:
    """Return `serving`, `paused`, `draining`, `drained` or `offline` for a peer."""
    session = machine.sessions.get(peer)
    if is_drained(machine, peer):
        return "draining" if peer == leader or (session is not None and session.running) else "drained"
    if session is None:
        return "offline"
    return "paused" if ("peer", peer) in machine.pauses else "serving"
