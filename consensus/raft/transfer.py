"""Leadership transfer (Raft thesis, section 3.10).

Invariant: the target of a transfer receives `TimeoutNow` only once it has the whole log. Proposals pause for at most
one election timeout so that it can catch up, plus the time that a write takes on the leader's disk.
"""

from math import inf

from quorate.consensus.protocol.messages import TimeoutNow
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.core.context import RaftComponent, RaftCore
from quorate.consensus.raft.replication import Replication


class LeadershipTransfer(RaftComponent):
    def __init__(self, core: RaftCore, replication: Replication) -> None:
        super().__init__(core)
        self._replication = replication
        self.target: PeerId | None = None
        """The successor, while a transfer is in progress."""
        self._began_at = 0.0

    def begin(self, to: PeerId | None, now: float) -> bool:
        """Start a transfer to `to`, or to the most up-to-date voter if it is None. Return whether it started."""
        if not self._state.leading or self.target is not None:
            return False
        candidates = [
            peer
            for peer, progress in self._replication.progress.items()
            if progress.connected and self._replication.counts(peer) and to in (None, peer)
        ]
        if not candidates:
            return False
        self._failpoints.hit("transfer.begin")
        self.target = max(candidates, key=lambda peer: self._replication.progress[peer].match)
        self._state.busy = True
        self._replication.expedite(None)
        self._began_at = now
        return True

    def step(self, now: float) -> None:
        if self.target is None:
            return
        if now > self.wake_at():
            self.target = None
        elif self._replication.progress[self.target].match == self._state.last_index:
            self._failpoints.hit("transfer.send")
            self._wire.send(self.target, TimeoutNow(self._state.term))

    def on_quorum_lost(self, now: float) -> None:
        """Ask a silent voter to campaign, after check-quorum has made this leader step down.

        If only the responses are lost, the followers have received heartbeats until now, and would wait for another
        election timeout. A voter that still responds may be cut off together with this peer.
        """
        progress = self._replication.progress
        heard_at = self._engine.response_times
        silent = [
            peer
            for peer in self._roster.others
            if self._replication.counts(peer) and now - heard_at[peer] > self._settings.election_min_s
        ]
        if len(silent) >= self._roster.majority:
            self._wire.send(max(silent, key=lambda peer: progress[peer].match), TimeoutNow(self._state.term))

    def wake_at(self) -> float:
        """Return the time at which the transfer is abandoned."""
        if self.target is None:
            return inf
        return self._began_at + self._settings.election_min_s + self._state.flush_allowance_s
