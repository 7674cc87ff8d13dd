"""The timers and size limits of Raft. Define new replication limits here instead of in the code that uses them."""

from quorate.consensus.protocol.config import MIB, TimeoutsConfig


class RaftSettings(TimeoutsConfig, frozen=True, kw_only=True):
    """The `timeouts` of the cluster file and the internal limits of Raft. Inconsistent timers raise `ValueError`."""

    snapshot_entries: int = 6_000
    """The number of entries that triggers a snapshot, and thus limits the replay after a restart.

    An entry that does much work counts as several. The threshold is higher after a large snapshot.
    """
    snapshot_bytes: int = 16 * MIB
    """The log growth that triggers a snapshot. The threshold is at least the size of the previous snapshot."""
    keep_entries: int = 10_000
    keep_bytes: int = 16 * MIB
    """The maximum bytes of log that compaction keeps for lagging followers. `keep_entries` limits the entry count."""
    snapshot_step_bytes: int = 64 * 1024
    """The amount of snapshot data encoded per step, which takes less than a millisecond."""

    segment_bytes: int = 2 * MIB
    """The size of a write-ahead log segment.

    It is small because all peers preallocate the next segment at the same time, which blocks commits (about 25 ms for 8
    MiB).
    """
    append_bytes: int = 256 * 1024
    inflight_bytes: int = 4 * MIB
    inflight_messages: int = 64
    """The maximum number of unacknowledged appends per follower."""
    hedge_s: float = 0.005
    """How long the leader waits for the fastest quorum before it sends an entry to the other followers as well."""
    chunk_bytes: int = 256 * 1024
    inflight_chunks: int = 4

    apply_entries: int = 256
    apply_bytes: int = 256 * 1024
    """The amount of log applied per step, so that a peer stays responsive while it catches up.

    Applying also stops after one heartbeat interval, because a small entry can be expensive.
    """
    waiting_reads: int = 65_536
    bootstrap_wait_s: float = 3.0
    """How long a forced bootstrap waits for all peers before it proceeds with a majority."""

    def __post_init__(self) -> None:
        if not 0 < 3 * self.heartbeat_s < self.election_min_s < self.election_max_s:
            raise ValueError(
                "timers must satisfy 3 * heartbeat < election_min < election_max, got "
                f"heartbeat {self.heartbeat_s:g} s, election {self.election_min_s:g} to {self.election_max_s:g} s"
            )
