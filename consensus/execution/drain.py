"""A peer that is drained: it claims nothing, does not lead, and by a given moment holds nothing.

Laws:
- That it is drained stands in the replicated state: it holds across restarts, until somebody resumes the peer.
- What runs may end until the moment that was given; then it goes back, and another peer runs it, without counting as a
  failure.
"""

from typing import Protocol

from quorate.consensus.execution.attempts import AttemptManager
from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.settings import PeerSettings


class Surroundings(Protocol):
    """What this needs of a peer."""

    settings: PeerSettings
    machine: StateMachine
    attempts: AttemptManager


def is_drained(machine: StateMachine, peer: PeerId) -> bool:
    """Or about to be."""
    paused = machine.pauses.get(("peer", peer)) if machine.pauses else None
    return paused is not None and paused.drain_deadline is not None


def enforce_drain_deadline(peer: Surroundings) -> None:
    """Give back what still runs here when the time to end is over."""
    paused = peer.machine.pauses.get(("peer", peer.settings.me))
    if paused is not None and paused.drain_deadline is not None and peer.machine.elapsed >= paused.drain_deadline:
        peer.attempts.requeue_all("the peer is drained")


def peer_state(machine: StateMachine, peer: PeerId, leader: PeerId | None) -> str:
    """What a peer takes on, in a word (`status.MemberStatus`)."""
    session = machine.sessions.get(peer)
    if is_drained(machine, peer):
        return "draining" if peer == leader or (session is not None and session.running) else "drained"
    if session is None:
        return "away"
    return "paused" if ("peer", peer) in machine.pauses else "serving"
