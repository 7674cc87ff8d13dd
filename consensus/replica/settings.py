"""The settings that a peer receives at startup."""

from collections.abc import Mapping
from functools import cached_property
from types import MappingProxyType

from quorate.consensus.protocol.commands import Limits, ShardIdentity
from quorate.consensus.protocol.config import LeaderConfig
from quorate.consensus.protocol.levels import NEWEST, OLDEST
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft import RaftSettings
from quorate.scheduling.model.declaration import ClusterDefaults
from quorate.scheduling.model.effects import ATOMIC_MAX
from quorate.scheduling.model.shards import ShardMap
from quorate.scheduling.placement.strategies import PlacementPolicy
from quorate.scheduling.policy.priority import PriorityPolicy
from quorate.scheduling.policy.recovery import RecoveryStrategy


class PeerSettings(RaftSettings, frozen=True, kw_only=True):
    me: PeerId
    voters: tuple[PeerId, ...]
    """The peers in the cluster file, used for bootstrap. Afterwards the Raft log defines the membership."""
    cluster: str
    shard: str = ""
    """This peer's shard, or "" if the cluster is not sharded."""
    shard_map: ShardMap | None = None
    """The shards according to the cluster file. The log decides which namespaces this shard actually owns."""
    address: str = ""
    """This peer's Raft address, as `host:port`."""
    http: str = ""
    region: str = ""
    version: str = ""
    build: str = ""
    """The version and a digest of the code, as in `0.1.0+3f9a1c0b7d2e`. Equal versions can be different builds."""
    runtime: str = ""
    """The versions of Python and msgspec, which could also affect how the log is applied."""
    levels: tuple[int, int] = (OLDEST, NEWEST)
    """The lowest and highest feature level that this version supports."""
    auto_raise_level: bool = False
    """Whether to raise the feature level as soon as all voters support it, without waiting for an operator."""

    steal_delay_s: float = 0.05
    """How long each peer defers to the next better-ranked peer before it claims a task.

    The peer at rank k may claim a task once the task has been ready for k times this delay.
    """
    placement: PlacementPolicy = PlacementPolicy()
    """The strategies that rank the peers for a task."""
    policy: PriorityPolicy | None = None
    policies: Mapping[str, PriorityPolicy] = MappingProxyType({})
    """The installed priority plugins by name. A rollout can select one of them instead of the default, `policy`."""
    leadership: LeaderConfig = LeaderConfig()
    replace_voter_after_s: float = 0.0
    """The time after which an offline voter is replaced by a nonvoter. 0 disables replacement."""
    limits: Limits = Limits()
    task_defaults: ClusterDefaults = ClusterDefaults()
    """The default options for the tasks of schedules that are declared in code."""
    recoveries: Mapping[str, RecoveryStrategy] = MappingProxyType({})
    """Recovery strategies by failure type. Other failure types use the built-in rule."""

    @cached_property
    def max_skew_ms(self) -> int:
        return int(self.max_skew_s * 1000)

    def shard_identity(self, group_id: str) -> ShardIdentity | None:
        return None if self.shard_map is None else ShardIdentity(self.shard, self.shard_map.default, group_id)

    @property
    def shard_tag(self) -> str:
        """The tag in the IDs that this peer generates."""
        return "" if self.shard_map is None else self.shard_map.tag_of_shard(self.shard)

    @property
    def group_name(self) -> str:
        """The name of the Raft group in data directories, backups and handshakes."""
        return f"{self.cluster}/{self.shard}" if self.shard_tag else self.cluster

    @property
    def island_after_s(self) -> float:
        """The time without a quorum after which a peer concludes that it is in a minority partition.

        It is half the session TTL, but at least two election timeouts.
        """
        return max(self.session_ttl_s / 2, 2 * self.election_max_s)

    atomic_tasks: int = ATOMIC_MAX
    """The number of staged tasks above which they are sent in batches before the result."""
    pending_ops: int = 6_000
    """The maximum number of unanswered proposals. Further ones are rejected as `overloaded`."""
    pending_reads: int = 16_384
    events_kept: int = 10_000
    events_kept_bytes: int = 8 * 1024 * 1024
    """The maximum total payload of the buffered events, such as values, labels and custom event data."""
    history_backlog_rows: int = 50_000
    """The number of unwritten history rows at which this peer pauses applying entries."""
    history_backlog_bytes: int = 32 * 1024 * 1024
    """The size of the unwritten history rows at which this peer pauses applying entries."""
    history_page_bytes: int = 1024 * 1024
    """The size of the pages in which the history is copied to another peer."""
    free_space_floor_bytes: int = 64 * 1024 * 1024
    """The free disk space below which submissions, signals and key-value puts are rejected as `disk_full`."""
    scrub_max_pause_s: float = 86_400.0
    """The longest pause between two passes of the background check of the blobs."""
