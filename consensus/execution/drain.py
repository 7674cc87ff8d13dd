"""Drain a peer: it stops claiming tasks, gives up leadership and holds no attempts after a deadline.

Invariants:

- The drain is replicated state. It survives restarts and lasts until an operator resumes the peer.
- Running attempts may finish until the deadline. They are then requeued without counting as failures.
"""

from quorate.consensus.execution.attempts import AttemptManager
from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.replica import Replica


def is_drained(machine: StateMachine, peer: PeerId) -> bool:
    """Return whether a peer is draining or drained."""
    paused = machine.pauses.get(("peer", peer)) if machine.pauses else None
    return paused is not None and paused.drain_deadline is not None


def enforce_drain_deadline(replica: Replica, attempts: AttemptManager) -> None:
    """Requeue this peer's attempts if its drain deadline has passed."""
    paused = replica.machine.pauses.get(("peer", replica.settings.me))
    if paused is not None and paused.drain_deadline is not None and replica.machine.elapsed >= paused.drain_deadline:
        attempts.requeue_all("the peer is drained")


def peer_state(machine: StateMachine, peer: PeerId, leader: PeerId | None) -> str:
    """Return `serving`, `paused`, `draining`, `drained` or `offline` for a peer."""
    session = machine.sessions.get(peer)
    if is_drained(machine, peer):
        return "draining" if peer == leader or (session is not None and session.running) else "drained"
    if session is None:
        return "offline"
    return "paused" if ("peer", peer) in machine.pauses else "serving"
