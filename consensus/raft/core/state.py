"""The observable state of a Raft node (figure 2 of the Raft paper) and its counters.

Invariants:

- Only the `raft` package writes these values. They are plain attributes because every step reads them many times.
- `commit_index` covers only entries that are both committed and flushed locally.
"""

import msgspec

from quorate.consensus.protocol.members import RaftConfig
from quorate.consensus.protocol.ports import PeerId


class RaftCounters(msgspec.Struct):
    """Event counts since startup, for metrics and tests."""

    elections: int = 0
    """The number of elections that this peer won."""
    stale_terms: int = 0
    rejects: int = 0
    truncations: int = 0
    """The number of log truncations caused by conflicting entries."""
    committed_conflicts: int = 0
    """The number of appends that conflicted with committed entries. It must stay 0."""
    two_leaders: int = 0
    """The number of appends from a second leader in one term. It must stay 0."""
    malformed: int = 0
    unknown_senders: int = 0
    """The number of messages from peers outside the cluster."""
    stale_epochs: int = 0
    corrections: int = 0
    snapshots_taken: int = 0
    snapshots_installed: int = 0
    transfers_broken: int = 0
    proposed: int = 0
    applied: int = 0
    flushes: int = 0
    reads: int = 0

    def as_dict(self) -> dict[str, int]:
        return msgspec.structs.asdict(self)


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
