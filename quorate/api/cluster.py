"""Schemas and endpoints for cluster status, membership, maintenance, health checks and monitoring."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from quorate.api.endpoint import (
    ANY_PERMISSION,
    IDEMPOTENT,
    Endpoint,
    Resource,
    ResponseVariant,
    post,
    read,
    read_local,
)
from quorate.api.parameters import Query
from quorate.api.shards import ShardStatusInfo
from quorate.api.types import PATTERN_END, Reason, integer_range
from quorate.scheduling.model.task import State

CLUSTER_HEADER: Final = "Quorate-Cluster"
"""The name of the cluster for which a request is meant. A peer of another cluster rejects the request."""

PEER_ID_PATTERN = r"^[a-z0-9][a-z0-9-]{0,30}" + PATTERN_END
PORT = "([1-9][0-9]{0,3}|[1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}|655[0-2][0-9]|6553[0-5])"
ADDRESS = f"^((\\[[0-9a-fA-F:.]+\\]|[A-Za-z0-9._-]+):{PORT})?{PATTERN_END}"
DRAIN_S = 60.0
ERASURE_WAIT_S = 600.0
RELOAD_S = 60.0
RELOAD_LIMIT_S = 1_200


class MemberRequest(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Adds a peer to the cluster, or changes an existing member.

    Attributes:
        id: Peer ID.
        role: A `voter` joins as a learner and is promoted once it has caught up. A `nonvoter` replicates the log and
            runs tasks.
        raft: Address for peer traffic. Defaults to the address in the cluster file or the one that the peer announces.
    """

    id: Annotated[str, Meta(pattern=PEER_ID_PATTERN, description="1 to 31 of a-z, 0-9 and `-`, not beginning with `-`")]
    role: Literal["voter", "nonvoter"] = "voter"
    raft: Annotated[str, Meta(pattern=ADDRESS, max_length=260, description="host:port")] = ""


class LeaderTransferRequest(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """The target of a leadership transfer.

    Attributes:
        to: Peer ID. Defaults to the healthiest voter.
    """

    to: str | None = None


class DrainRequest(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Options for draining a peer.

    Attributes:
        grace_period: Seconds that running attempts have to finish before they are requeued.
        reason: Free-text reason, recorded for operators.
    """

    grace_period: Annotated[float, Meta(ge=0, le=86400, description="seconds from 0 to 86,400")] = DRAIN_S
    reason: Reason = ""


class ReloadRequest(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Options for reloading the application.

    Attributes:
        timeout: Seconds in which the new code must have been imported, and must have run its start hooks.
    """

    timeout: Annotated[float, Meta(ge=1, le=RELOAD_LIMIT_S, description="seconds from 1 to 1,200")] = RELOAD_S


class FeatureLevelRequest(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """A request to raise the cluster's feature level, which enables new features after an upgrade.

    Attributes:
        to: New level. Defaults to the highest level that all voters support.
    """

    to: Annotated[int, integer_range(1, 1000000)] | None = None


class MemberInfo(msgspec.Struct):
    """A cluster member, as seen by the responding peer.

    Attributes:
        id: Peer ID.
        role: `voter`, `learner`, `nonvoter` or `worker`.
        voter: Whether the peer counts toward the quorum.
        connected: Whether the responding peer can reach it.
        session: Whether it holds the lease that a peer needs to run tasks.
        incarnation: Number that increases each time the peer restarts.
        http: Address for clients. For an offline peer, this is its last known address. A worker has none.
        slots: Number of worker slots.
        running: Number of running attempts.
        version: Software version.
        raft: Address for peer traffic.
        lag: Missing or unapplied log entries. Null if the peer has not responded to the current leader.
        state: `serving`, `paused`, `draining`, `drained` or `offline`.
        levels: Lowest and highest feature level (cluster-wide compatibility version) that its software supports.
    """

    id: str
    role: str | None
    voter: bool
    connected: bool
    session: bool
    incarnation: int
    http: str | None
    region: str | None
    slots: int
    running: int
    version: str | None
    raft: str | None
    lag: int | None
    state: str
    levels: tuple[int, int] | None


class RegionInfo(msgspec.Struct):
    """The connectivity and replication lag of a region.

    Attributes:
        peers: Number of members in the region.
        connected: Number of them that the responding peer can reach.
        lag: Largest replication lag in log entries, if known.
    """

    region: str
    peers: int
    connected: int
    lag: int | None


class ClusterInfo(msgspec.Struct, omit_defaults=True):
    """The status of the cluster, as seen by the responding peer.

    Attributes:
        peer: ID of the responding peer.
        role: Its Raft role.
        leader: ID of the leader, if known.
        term: Current Raft term.
        commit_index: Index of the last log entry known to be committed.
        applied_index: Index of the last log entry that this peer applied.
        peers: All members.
        versions: Software version of each member.
        skew_ms: This peer's wall clock minus the median of the voters' clocks.
        stale_s: Seconds since this peer last knew that its state was current, or None if it never has.
        unreachable: Members that this peer cannot reach.
        quarantined: Why this peer stopped serving, if its state diverged from that of the other peers.
        incarnation: Restart counter of the responding peer.
        disk_id: ID of this peer's data directory.
        state_hash: Hash of the replicated state, used to detect divergence.
        live_tasks: Number of unfinished tasks in the caller's namespaces.
        accepted: Number of tasks accepted since the cluster was created.
        ended: Number of task completions since the cluster was created. A manually retried task counts again.
        tasks: Number of unfinished tasks in each state. Empty if the caller is restricted to some namespaces.
        ready: Whether this peer passes its consensus readiness checks. `/readyz` also checks the host.
        island: Peers on this peer's side of a network partition. Empty while it has a quorum.
        level: Feature level of the cluster.
        next_level: Highest feature level that all voters support, or 0 if a voter is disconnected.
        regions: Connectivity and replication lag by region.
        shard: The responding peer's shard, which all of the above describes. Empty if the cluster is not sharded.
        shards: The status of every shard, or only of this one if the request selects it. A caller that is restricted
            to some namespaces sees their shards and this one.
        lost_values: Number of large values in the caller's namespaces of which no member of this shard has an intact
            copy. `/v1/health` names the affected tasks.
        retention_problems: Sentences about the history of the caller's namespaces in this shard, if it is almost
            full or has recently lost tasks before the end of their retention.
        missing_voters: A warning if the cluster tolerates no failure although its file lists further peers, or "".
        dropped_signals: Number of signals in the caller's namespaces that no run has read, and that wait in failed
            workflows for a retry.
        build: The responding peer's version of Quorate with a digest of its code, as in `0.1.0+3f9a1c0b7d2e`.
    """

    cluster: str
    peer: str
    role: str
    leader: str | None
    term: int
    commit_index: int
    applied_index: int
    peers: Sequence[MemberInfo]
    versions: Mapping[str, str]
    skew_ms: int
    stale_s: float | None
    unreachable: Sequence[str]
    quarantined: str | None
    incarnation: int
    disk_id: str
    state_hash: str
    live_tasks: int
    accepted: int
    ended: int
    tasks: Mapping[State, int]
    ready: bool
    island: Sequence[str]
    level: int
    next_level: int
    regions: Sequence[RegionInfo]
    shard: str = ""
    shards: Sequence[ShardStatusInfo] = ()
    lost_values: int = 0
    retention_problems: Sequence[str] = ()
    missing_voters: str = ""
    dropped_signals: int = 0
    build: str = ""


class ClusterEventInfo(msgspec.Struct):
    """An election, restart or change of connectivity.

    Attributes:
        at: When it happened.
        kind: `elected` or `leader_lost` for the leader. `started`, `restarted`, `stopped`, `failed` (its lease expired)
            or `rejoined` for any peer. `connected` or `disconnected` for a link of the responding peer.
        peer: The peer that it happened to.
        term: The Raft term, if the event concerns the leader.
    """

    at: datetime
    kind: str
    peer: str
    term: int | None


class ClusterActivityInfo(msgspec.Struct):
    """The broken links and the recent history of the cluster, as seen by the responding peer.

    Attributes:
        unreachable: For each peer, the members to which it has no connection. Other peers report through the leader, so
            a peer is missing if the leader cannot reach it.
        events: Up to 200 events, newest first.
    """

    unreachable: Mapping[str, Sequence[str]]
    events: Sequence[ClusterEventInfo]


class MemberChangeInfo(msgspec.Struct):
    """The role of a peer after a membership change. The role is null if the peer was removed.

    Attributes:
        id: Peer ID.
        role: Membership role: `voter`, `learner`, `nonvoter` or `worker`.
        pending: After a removal, the members that have not stored it yet.
        pending_shards: After a removal, the other shards that have not been reached yet and still trust the peer.
    """

    id: str
    role: str | None
    pending: list[str] = []
    pending_shards: list[str] = []


class PeerAddressInfo(msgspec.Struct):
    """The HTTP address that a cluster member announced.

    Attributes:
        http: The address as `host:port`.
        incarnation: The peer's restart counter when it announced the address. A higher value means a newer address.
    """

    id: str
    http: str
    incarnation: int


class PeerListInfo(msgspec.Struct):
    """The HTTP addresses of the members, for endpoint discovery.

    Attributes:
        peer: ID of the responding peer.
        incarnation: Restart counter of the responding peer.
        ready: Whether the responding peer passes its consensus readiness checks. If not, the list may be outdated.
        peers: Members that have announced an HTTP address.
    """

    cluster: str
    peer: str
    incarnation: int
    ready: bool
    peers: Sequence[PeerAddressInfo]


class LeaderInfo(msgspec.Struct):
    """The leader and the Raft term after a leadership transfer.

    Attributes:
        term: Current Raft term.
    """

    leader: str
    term: int


class DrainInfo(msgspec.Struct):
    """The progress of a drain.

    Attributes:
        id: Peer ID.
        state: `draining`, or `drained` once the peer runs no attempts and is not the leader.
        running: Number of attempts that are still running.
    """

    id: str
    state: str
    running: int


class ReloadInfo(msgspec.Struct):
    """A completed reload. The peer starts all further attempts with the new code.

    Attributes:
        id: Peer ID.
        duration: Seconds that the reload has taken.
    """

    id: str
    duration: float


class FeatureLevelInfo(msgspec.Struct):
    """The cluster's feature level, a version number that determines which features the peers may use.

    Attributes:
        level: The active feature level.
    """

    level: int


class ErasureInfo(msgspec.Struct):
    """The progress of the latest erasure. All lists are empty if there has been none.

    Attributes:
        erased: The peers that have removed the purged values from their data directories.
        pending: The peers that have not finished. A voter that is offline does its part when it returns.
        absent: The non-voters that are offline and have not finished. The erasure is complete without them, but they
            have the purged values until they return. An absent worker is not listed, because it discards its data.
    """

    erased: list[str]
    pending: list[str]
    absent: list[str] = []


class HealthCheckQuery(Query, kw_only=True):
    """The options of a health check.

    Attributes:
        verbose: List the result of every readiness check.
        exclude: Name of a readiness check to ignore.
    """

    verbose: bool = False
    exclude: str | None = None


class ClusterQuery(Query, kw_only=True):
    """The options of a request for the cluster's status.

    Attributes:
        local: Do not contact other shards.
    """

    local: bool = False


PEER: Final = Resource("/v1/peers/{id}", "peer_")

STATUS: Final = read_local(
    "/v1/cluster",
    "cluster",
    "Get the cluster status as seen by this peer",
    ClusterInfo,
    ClusterQuery,
    response_headers=("Quorate-Stale-Seconds",),
    namespaced=True,
)
ACTIVITY: Final = read_local(
    "/v1/cluster/activity",
    "cluster_activity",
    "Get the broken links, and the recent elections and restarts, as seen by this peer",
    ClusterActivityInfo,
)
PEERS: Final = read_local(
    "/v1/cluster/peers", "peers", "List the HTTP addresses of the members", PeerListInfo, permission=ANY_PERMISSION
)
ADD_MEMBER: Final = post(
    "/v1/cluster/peers",
    "peer_add",
    "Add a peer, or change its role or address",
    "admin",
    MemberRequest,
    MemberChangeInfo,
    retry=IDEMPOTENT,
)
REMOVE_MEMBER: Final = Endpoint(
    "DELETE", "/v1/cluster/peers/{id}", "peer_remove", "Remove a peer", MemberChangeInfo, permission="admin"
)
TRANSFER_LEADERSHIP: Final = post(
    "/v1/cluster/leader",
    "leader_transfer",
    "Transfer leadership to another peer",
    "admin",
    LeaderTransferRequest,
    LeaderInfo,
)
RAISE_LEVEL: Final = post(
    "/v1/cluster/level",
    "level_raise",
    "Enable new features by raising the feature level; peers cannot be downgraded below it",
    "admin",
    FeatureLevelRequest,
    FeatureLevelInfo,
    retry=IDEMPOTENT,
)
ERASE: Final = post(
    "/v1/cluster/erasure",
    "erase",
    "Start removing the values of purged and expired tasks from the data directory of every peer",
    "admin",
    None,
    ErasureInfo,
    retry=IDEMPOTENT,
)
ERASURE: Final = read("/v1/cluster/erasure", "erasure", "Report which peers have completed the erasure", ErasureInfo)
DRAIN: Final = PEER.action(
    "drain",
    "Drain a peer: move its tasks and leadership to other peers, and give it no new tasks",
    "admin",
    DrainRequest,
    DrainInfo,
    retry=IDEMPOTENT,
)
RELOAD: Final = PEER.action(
    "reload",
    "Load new application code, and wait until it serves; send this request to the peer that it names",
    "admin",
    ReloadRequest,
    ReloadInfo,
    retry=IDEMPOTENT,
)
BACKUP_WAIT_S: Final = 300.0
"""How long a peer may take to write the snapshot for a backup, before it begins its response."""
BACKUP: Final = read(
    "/v1/snapshot",
    "snapshot",
    "Download a backup of the cluster",
    bytes,
    Query,
    permission="admin",
    content_type="application/octet-stream",
    response_headers=("Content-Disposition",),
)
READYZ: Final = read_local(
    "/readyz",
    "readyz",
    "Check that this peer is ready to serve requests",
    bytes,
    permission=None,
    content_type="text/plain",
    variants=(ResponseVariant(503, "text/plain", "A check failed; the body lists every check"),),
    query=HealthCheckQuery,
    public=True,
)
LIVEZ: Final = replace(
    READYZ,
    path="/livez",
    name="livez",
    summary="Check that the process is alive",
    response_headers=("Quorate-Peer-Key", "Quorate-Shard-Group"),
)
METRICS: Final = read_local(
    "/metrics",
    "metrics",
    "Get Prometheus metrics",
    bytes,
    permission="metrics",
    content_type="text/plain",
    variants=(ResponseVariant(200, "application/openmetrics-text", "OpenMetrics, if `Accept` requests it"),),
)
OPENAPI: Final = read_local("/openapi.json", "openapi", "Get this OpenAPI document", bytes, namespaced=True)
