"""What one Raft has counted since it was opened, for metrics and for tests.

What one Raft knows at this moment: the state of the paper's figure 2, as far as others look at it.

Laws:
- These are plain attributes, because everybody asks for them, many times in every step. They are kept where they
  change: by the engine and the log. For all others they are there to be read.
- `commit_index` is committed by the cluster *and* flushed here.
"""

import msgspec

from quorate.consensus.protocol.members import RaftConfig
from quorate.consensus.protocol.ports import PeerId


class RaftCounters(msgspec.Struct):
    elections: int = 0
    """Times it became leader."""
    stale_terms: int = 0
    rejects: int = 0
    cuts: int = 0
    """Times a real conflict cut the log."""
    contradictions: int = 0
    """Appends that contradict what is committed here; must stay 0."""
    two_leaders: int = 0
    """Appends of a second leader in one term; must stay 0."""
    malformed: int = 0
    strangers: int = 0
    """Messages from peers that are not in the cluster."""
    stale_epochs: int = 0
    corrections: int = 0
    snapshots_taken: int = 0
    snapshots_sent: int = 0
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
        """`leader`, `candidate`, `follower`, or `learner` while this disk has no vote."""
        self.leading = False
        self.leader: PeerId | None = None
        self.term = 0
        self.election_at = 0.0
        """Monotonic second at which this peer has waited for a leader long enough."""
        self.first_of_term = 0
        """Index of the entry with which this leader began."""
        self.config = RaftConfig(0, {})
        """Who is a member and who votes, by the newest entry of the log that says so."""
        self.busy = True
        """Something takes several steps here: the founding, a handover, a snapshot, somebody who leaves."""
        self.last_index = 0
        self.flushed_index = 0
        """The last index that is durable here: a cut lowers it at once, a flush raises it."""
        self.committed = 0
        """As far as this process knows; not all of it need be durable here."""
        self.commit_index = 0
        self.applied_index = 0

    def flushed_to(self, index: int) -> None:
        self.flushed_index = index
        self.commit_index = min(self.committed, self.flushed_index)

    def committed_to(self, index: int) -> None:
        self.committed = index
        self.commit_index = min(self.committed, self.flushed_index)

    @property
    def ready_to_serve(self) -> bool:
        """It leads, and an entry of its own term is committed."""
        return self.leading and self.commit_index >= self.first_of_term

    @property
    def unapplied(self) -> int:
        return max(0, self.commit_index - self.applied_index)
