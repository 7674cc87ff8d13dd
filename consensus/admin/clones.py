"""Reject a second process that uses the ID of a running peer, such as a cloned virtual machine.

A handshake cannot tell a clone from a restart whose old connection has not failed yet. The newcomer is therefore
rejected while the old connection is open, and that connection is tested with a `Ping`.

Invariants:

- A process that answers is never displaced. One that does not is disconnected, which admits the newcomer.
- A newcomer is a clone only if the other process has answered after the newcomer started. It then stays rejected, so
  that it cannot take the original's place during a restart.
- A clone that is told so stops serving until it exits, unless some peer has accepted it. It would otherwise act as a
  partitioned peer, and fill an outbox that it can never deliver.
"""

from collections import deque

from quorate.consensus.protocol.bounds import MAX_MEMBERS
from quorate.consensus.protocol.messages import Hello, Ping
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.replica import Replica

ANSWER_TIMEOUTS = 2
"""The number of maximum election timeouts within which the connected process must answer."""


class CloneGuard:
    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._raft = replica.raft
        self._unanswered_since: dict[PeerId, float] = {}
        self._clones: deque[tuple[PeerId, int]] = deque(maxlen=MAX_MEMBERS)
        """The peer ID and incarnation of each process that is known to be a clone."""
        self.verdict = ""
        """The explanation if this process has learned that it is a clone, or ""."""

    def check_hello(self, hello: Hello) -> str | None:
        """Return the reason to reject a handshake from a second process with a peer's ID, or None."""
        peer = hello.peer
        now = self._replica.now()
        if self.verdict:
            return f"this copy of peer {self._raft.me!r} is out of service, because another process has the same ID"
        if (peer, hello.incarnation) in self._clones:
            return _describe_clone(peer)
        if not self._raft.is_reachable(peer) or self._raft.eligibility.identities[peer][1] == hello.incarnation:
            return None
        if now - self._unanswered_since.setdefault(peer, now) > ANSWER_TIMEOUTS * self._raft.settings.election_max_s:
            self._raft.contacts.disconnect([peer])
        else:
            self._replica.send(peer, Ping(hello.incarnation, is_reply=False))
        return f"another process is still connected as peer {peer!r}; checking whether it responds"

    def accept_verdict(self, sender: PeerId, reason: str) -> bool:
        """Examine the reason why a peer has rejected this process. Return whether the process must now stop serving."""
        raft = self._raft
        if reason != _describe_clone(raft.me) or sender not in raft.config.members:
            return False
        if self._replica.retirement or raft.connected_peers():
            return False
        self.verdict = reason
        return True

    def on_ping(self, sender: PeerId, message: Ping) -> None:
        if not message.is_reply:
            self._replica.send(sender, Ping(message.newcomer, is_reply=True))
        elif sender in self._unanswered_since and (sender, message.newcomer) not in self._clones:
            del self._unanswered_since[sender]
            self._clones.append((sender, message.newcomer))

    def on_connected(self, peer: PeerId) -> None:
        self._unanswered_since.pop(peer, None)


def _describe_clone(peer: PeerId) -> str:
    return (
        f"this process is a clone: it was started while another process was running as peer {peer!r}; stop it, and "
        "give a new peer its own ID and an empty data directory, or restart it if the other process is gone for good"
    )
