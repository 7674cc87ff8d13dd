"""The observable state of a Raft node (figure 2 of the Raft paper), its counters and its roster.

Invariants:

- Only the `raft` package writes these values. They are plain attributes because every step reads them many times.
- `commit_index` covers only entries that are both committed and flushed locally.
- The roster always reflects the latest configuration in the log, and its listeners are notified synchronously.
"""

from collections.abc import Callable

import msgspec

from quorate.consensus.protocol.members import RaftConfig, majority_of
from quorate.consensus.protocol.ports import PeerId


class RaftCounters(msgspec.Struct):
    """Event counts since startup, for metrics and tests."""

    stale_terms: int = 0
    truncations: int = 0
    """The number of log truncations caused by conflicting entries."""
    committed_conflicts: int = 0
    """The number of appends that conflicted with committed entries. It must stay 0."""
    two_leaders: int = 0
    """The number of appends from a second leader in one term. It must stay 0."""
    unknown_senders: int = 0
    """The number of messages from peers outside the cluster."""
    stale_epochs: int = 0
    corrections: int = 0
    snapshots_taken: int = 0
    snapshots_installed: int = 0
    flushes: int = 0
    reads: int = 0


class RaftState:
    def __init__(self) -> None:
        self.role = "follower"
        """One of `leader`, `candidate`, `follower`, or `learner` if this peer is not a voter."""
        self.leading = False
        self.leader: PeerId | None = None
        self.term = 0
        self.election_at = 0.0
        """The monotonic time at which the election timer expires."""
        self.first_of_term = 0
        """The index of the first entry of this leader's term."""
        self.config = RaftConfig(0, {})
        """The latest configuration in the log."""
        self.busy = True
        """Whether a bootstrap, leadership transfer, snapshot or member removal is in progress."""
        self.last_index = 0
        self.flushed_index = 0
        """The last locally durable index. A truncation lowers it immediately."""
        self.committed = 0
        """The cluster's commit index as known here. It can exceed `flushed_index`."""
        self.commit_index = 0
        self.applied_index = 0
        self.flush_ms = 0
        """The duration of the last disk flush, or the age of an unfinished write if that is greater."""
        self.is_disk_hung = False
        """Whether a write has been outstanding for too long. See `disk_watchdog.py`."""
        self.counters = RaftCounters()

    def flushed_to(self, index: int) -> None:
        self.flushed_index = index
        self.commit_index = min(self.committed, self.flushed_index)

    def committed_to(self, index: int) -> None:
        self.committed = index
        self.commit_index = min(self.committed, self.flushed_index)

    @property
    def ready_to_serve(self) -> bool:
        """Whether this peer is the leader and has committed an entry of its term."""
        return self.leading and self.commit_index >= self.first_of_term

    @property
    def unapplied(self) -> int:
        return max(0, self.commit_index - self.applied_index)


class Roster:
    """The active configuration from the perspective of peer `me` with disk ID `disk`."""

    def __init__(self, me: PeerId, disk: str, config: RaftConfig) -> None:
        self.me = me
        self._disk = disk
        self.listeners: list[Callable[[], object]] = []
        self.adopt(config)

    def adopt(self, config: RaftConfig) -> None:
        self.config = config
        self.voters = config.voters
        """The disk ID of each voter, cached because every step reads it."""
        self.is_voter = config.is_voter(self.me, self._disk)
        """Whether this peer is a voter with its current disk."""
        self.others = tuple(peer for peer in sorted(config.voters) if peer != self.me)
        """The other voters."""
        self.majority = majority_of(config.voters)

        for listener in self.listeners:
            listener()

    def change_disk(self, disk: str) -> None:
        self._disk = disk
        self.adopt(self.config)

    def is_nonvoter(self, peer: PeerId) -> bool:
        """Return whether a peer is a permanent nonvoter, as opposed to a voter or a learner awaiting promotion."""
        member = self.config.members.get(peer)
        return member is None or member.role == "nonvoter"
