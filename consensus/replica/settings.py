"""What a peer is told about itself and its cluster at start. Seconds and milliseconds as the names say; defaults are
the contract's.
"""

from collections.abc import Mapping
from types import MappingProxyType

import msgspec

from quorate.consensus.protocol.commands import Limits
from quorate.consensus.protocol.levels import NEWEST, OLDEST
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft import RaftSettings
from quorate.scheduling.placement.strategies import PlacementPolicy
from quorate.scheduling.policy.priority import PriorityPolicy
from quorate.scheduling.policy.recovery import RecoveryStrategy


class LeadershipSettings(msgspec.Struct, frozen=True, kw_only=True):
    """When a leader hands on of his own accord (`succession.py`)."""

    regions: tuple[str, ...] = ()
    """Where the leader should be, the best first; others come after them."""
    slow_flush_ms: int = 100
    loop_lag_ms: int = 200
    """A disk of which every flush takes this long, or a loop that is this late, is slow."""
    min_tenure_s: float = 30.0
    """Between two changes, at least."""


class PeerSettings(msgspec.Struct, frozen=True, kw_only=True):
    me: PeerId
    voters: tuple[PeerId, ...]
    """The peers of the cluster file, who found the cluster together. Later its log says who is a member."""
    cluster: str
    address: str = ""
    """Where the other peers reach this one, `host:port`."""
    http: str = ""
    region: str = ""
    capabilities: tuple[str, ...] = ()
    version: str = ""
    levels: tuple[int, int] = (OLDEST, NEWEST)
    """The lowest and highest feature level that this version knows."""
    auto_raise_level: bool = True
    """The cluster's level rises as soon as all voters know the next one; otherwise when an operator says so."""

    heartbeat_s: float = 0.1
    election_min_s: float = 0.6
    election_max_s: float = 1.2
    session_ttl_s: float = 5.0
    session_renew_s: float = 1.0
    clock_rate_bound: float = 0.05
    """Two clocks of the cluster differ in rate by less than this share; a session is distrusted that much earlier."""
    steal_delay_s: float = 0.05
    """A ready task unclaimed for k times this is open to the peer ranked k-th for it."""
    placement: PlacementPolicy = PlacementPolicy()
    """How this peer ranks the peers for a task."""
    policy: PriorityPolicy | None = None
    policies: Mapping[str, PriorityPolicy] = MappingProxyType({})
    """All that are installed, by name: a rollout may give one of them to some tasks."""
    """Decides the head starts of the tasks that this peer takes in; None: the built-in rule, in the state."""
    max_skew_ms: int = 2_000
    """A leader whose wall clock is further than this from the voters' median hands leadership on."""
    leadership: LeadershipSettings = LeadershipSettings()
    replace_voter_after_s: float = 0.0
    """A voter that has been away for so long gives its vote to a peer that follows without one; 0: never."""
    limits: Limits = Limits()
    recoveries: Mapping[str, RecoveryStrategy] = MappingProxyType({})
    """Strategies by failure type, asked on this peer about the attempts it ran; otherwise the built-in rule holds."""

    @property
    def island_after_s(self) -> float:
        """Without a majority for so long a peer is on an island: half of a session, but longer than two elections."""
        return max(self.session_ttl_s / 2, 2 * self.election_max_s)

    pending_ops: int = 6_000
    """Operations of this peer that may be unanswered at once; more are refused as `overloaded`."""
    waiting_reads: int = 16_384
    events_kept: int = 10_000
    history_backlog_rows: int = 50_000
    """Ended tasks not yet durable in history beyond which this peer stops applying until the writer has caught up."""
    free_space_floor_bytes: int = 64 * 1024 * 1024
    """Below this much free space on the data disk submissions are refused as `disk_full` while everything else goes
    on.
    """
    snapshot_entries: int = 50_000
    snapshot_bytes: int = 16 * 1024 * 1024
    segment_bytes: int = 2 * 1024 * 1024
    """Of one file of the journal."""
    keep_entries: int = 10_000
    """Log entries kept before a snapshot: a peer that missed no more than these needs no snapshot."""

    @property
    def raft(self) -> RaftSettings:
        """What of this is Raft's."""
        return RaftSettings(
            heartbeat_s=self.heartbeat_s,
            election_min_s=self.election_min_s,
            election_max_s=self.election_max_s,
            snapshot_entries=self.snapshot_entries,
            snapshot_bytes=self.snapshot_bytes,
            keep_entries=self.keep_entries,
            segment_bytes=self.segment_bytes,
        )
