"""Leadership transfer (Raft thesis, section 3.10).

Invariant: the target receives `TimeoutNow` only once it has the whole log. Proposals pause for at most one election
timeout so that it can catch up.
"""

from quorate.consensus.protocol.messages import TimeoutNow
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.core.context import RaftContext
from quorate.consensus.raft.replication import Replication


class LeadershipTransfer:
    def __init__(self, core: RaftContext, replication: Replication) -> None:
        self._settings = core.settings
        self._state = core.state
        self._wire = core.wire
        self._failpoints = core.failpoints
        self._replication = replication
        self.in_progress = False
        self._target: PeerId | None = None
        """The successor, while a transfer is in progress."""
        self._deadline = 0.0

    def begin(self, to: PeerId | None, now: float) -> bool:
        """Start a transfer to `to`, or to the most up-to-date voter if it is None. Return whether it started."""
        if not self._state.leading or self._target is not None:
            return False
        candidates = [
            peer
            for peer, progress in self._replication.progress.items()
            if progress.connected and self._replication.counts(peer) and to in (None, peer)
        ]
        if not candidates:
            return False
        self._failpoints.hit("transfer.begin")
        self._target = max(candidates, key=lambda peer: self._replication.progress[peer].match)
        self.in_progress = self._state.busy = True
        self._replication.expedite(None)
        self._deadline = now + self._settings.election_min_s
        return True

    def step(self, now: float) -> None:
        if self._target is None:
            return
        if now > self._deadline:
            self.cancel()
        elif self._replication.progress[self._target].match == self._state.last_index:
            self._failpoints.hit("transfer.send")
            self._wire.send(self._target, TimeoutNow(self._state.term))

    def cancel(self) -> None:
        self.in_progress = False
        self._target = None

    def wake_at(self) -> float:
        return float("inf") if self._target is None else self._deadline
