"""Notice when this peer's disk stops completing writes, and move the leadership away from it.

A leader commits only entries that it has flushed, and its heartbeats keep the followers from electing another one. A
hung disk on the leader would therefore stop the whole cluster.

Invariants:

- The disk counts as hung once a write has been outstanding for `HUNG_TIMEOUTS` maximum election timeouts, and until
  that write completes. A peer with a hung disk does not campaign.
- A leader steps down after one maximum election timeout, but only if a majority of the voters has much faster disks.
  Otherwise no other leader could commit either, so slow disks on all peers cause no elections.
- A write counts as outstanding only up to the previous check, and not before a long gap between two checks, so a frozen
  process does not blame its disk.
"""

from collections.abc import Callable
from math import inf

from quorate.consensus.protocol.messages import TimeoutNow
from quorate.consensus.raft.core.context import RaftComponent, RaftCore
from quorate.consensus.raft.replication import Replication

HUNG_TIMEOUTS = 2
MIN_SPEEDUP = 4
"""How many times faster than the leader's disk a follower's must be to count as healthy."""


class DiskWatchdog(RaftComponent):
    def __init__(self, core: RaftCore, replication: Replication) -> None:
        super().__init__(core)
        self._replication = replication
        self._checked_at = self._resumed_at = -inf
        self.other_write_due_at: Callable[[], float] = lambda: inf
        """Returns the time from which an unfinished write outside Raft counts as outstanding, or infinity."""

    def check(self, now: float) -> None:
        state = self._state
        timeout_s = self._settings.election_max_s
        since = min(self._gate.flushing_since, self.other_write_due_at())
        if now - self._checked_at > timeout_s and not state.is_disk_hung:
            self._resumed_at = now
        stalled_s = self._checked_at - max(since, self._resumed_at)
        self._checked_at = now
        state.flush_ms = int(max(self._gate.recent_flushes_s[-1], now - since) * 1000)
        if stalled_s < timeout_s:
            state.is_disk_hung = False
        elif (state.leading and self._hand_over(stalled_s, now)) or stalled_s >= HUNG_TIMEOUTS * timeout_s:
            state.is_disk_hung = True

    def _hand_over(self, stalled_s: float, now: float) -> bool:
        """Step down if the healthy followers are a majority, and return whether they are."""
        progress = self._replication.progress
        healthy = [
            peer
            for peer in self._roster.others
            if self._replication.counts(peer)
            and progress[peer].flush_ms * MIN_SPEEDUP <= stalled_s * 1000
            and now - self._engine.response_times[peer] < self._settings.election_max_s
        ]
        if len(healthy) < self._roster.majority:
            return False
        # If this message is lost, the followers elect a leader after their timeouts.
        self._wire.send(max(healthy, key=lambda peer: progress[peer].match), TimeoutNow(self._state.term))
        self._engine.step_down()
        return True
