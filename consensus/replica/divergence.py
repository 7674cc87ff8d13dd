"""Detect diverged replicas by comparing state hashes at the same log index.

Invariants:

- A peer whose hash differs from the majority's quarantines itself and gives up leadership. If no majority agrees, all
  peers reject writes.
"""

from collections import Counter
from collections.abc import Mapping
from typing import TYPE_CHECKING

from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.members import majority_of
from quorate.consensus.protocol.messages import HashVerdict
from quorate.consensus.protocol.ports import PeerId

if TYPE_CHECKING:
    from quorate.consensus.replica.replica import Replica

COMPARE_INTERVAL = 1_000
"""The number of log entries between comparisons."""


class DivergenceDetector:
    def __init__(self, replica: "Replica") -> None:
        self._replica = replica
        self.latest: tuple[int, bytes] = (0, b"")
        """The log index at which the state was last hashed for comparison with other peers, and that hash.

        The index is a multiple of `COMPARE_INTERVAL`.
        """
        self.quarantined = ""
        self._compared = 0

    def on_applied(self, before: int, index: int, machine: StateMachine) -> None:
        """Record the state hash if the applied index passed a multiple of `COMPARE_INTERVAL` since `before`."""
        mark = index - index % COMPARE_INTERVAL
        if before < mark:
            self.latest = (mark, machine.state_hash)

    def compare(self, index: int, hashes: Mapping[PeerId, bytes]) -> None:
        """On the leader, compare the hashes that a majority reported for `index`, including the leader's own."""
        if index <= self._compared:
            return
        winner, votes = Counter(hashes.values()).most_common(1)[0]
        voters = self._replica.raft.config.voters
        if votes >= majority_of(voters):
            self._announce(HashVerdict(index, winner))
        elif len(hashes) == len(voters):
            self._announce(HashVerdict(index, b""))

    def _announce(self, verdict: HashVerdict) -> None:
        self._compared = verdict.index
        self._replica.ports.failpoints.hit("divergence.verdict")
        for peer in self._replica.raft.config.members:
            if peer != self._replica.settings.me:
                self._replica.send(peer, verdict)
        self._act_on(verdict)

    def on_verdict(self, sender: PeerId, verdict: HashVerdict) -> None:
        """Handle the leader's verdict. It can only concern an index at which this peer has computed a hash."""
        if sender == self._replica.raft.leader and 0 < verdict.index <= self.latest[0]:
            self._act_on(verdict)

    def _act_on(self, verdict: HashVerdict) -> None:
        if not verdict.state_hash:
            self._quarantine(f"no majority agrees on the state at log index {verdict.index}; writes are disabled")
            return
        index, own = self.latest
        if index == verdict.index and own != verdict.state_hash:
            self._quarantine(f"the state of this peer differs from the majority's at log index {verdict.index}")

    def _quarantine(self, reason: str) -> None:
        self.quarantined = reason
        self._replica.raft.stand_down()
