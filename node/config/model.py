"""The schema and defaults of the cluster file.

The configuration reference is generated from the docstrings in this module, and a test keeps `cluster.example.yaml` in
sync with it.

Invariants:
- Unknown keys are rejected, and every key has an effect.
- Key names end in their unit. Paths are absolute after loading.
"""

from ipaddress import ip_address
from pathlib import Path
from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from quorate.consensus.protocol import commands
from quorate.consensus.protocol.ports import MAX_FRAME_BYTES
from quorate.node.config.errors import ConfigProblem
from quorate.node.config.failures import FailuresConfig, breaker_rule
from quorate.node.config.source import ConfigSource
from quorate.scheduling.model.islands import PartitionRule
from quorate.scheduling.model.shards import ShardMap
from quorate.scheduling.placement import resources

KIB = 1024
MIB = 1024 * KIB

Name = Annotated[
    str,
    Meta(
        pattern=r"^[a-z0-9][a-z0-9-]{0,30}\Z",
        description="1 to 31 lowercase letters, digits or `-`, not starting with `-`",
    ),
]
ModuleName = Annotated[
    str, Meta(pattern=r"^[A-Za-z_]\w*(\.[A-Za-z_]\w*)*\Z", description="a module name, such as shop.handlers")
]
Identifier = Annotated[
    str, Meta(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,62}\Z", description="1 to 63 letters, digits, `.`, `_` and `-`")
]
Region = Annotated[
    str,
    Meta(pattern=r"^([A-Za-z0-9][A-Za-z0-9._-]{0,62})?\Z", description="up to 63 letters, digits, `.`, `_` and `-`"),
]
UrlPrefix = Annotated[
    str,
    Meta(pattern=r"^https?://[^\s/?#@]+/[^\s?#]*\Z", description="a URL with a path, e.g. https://api.example.com/v1/"),
]
Principal = Annotated[
    str,
    Meta(
        pattern=r"^(\*|anonymous|((client|peer)/)?[a-z0-9][a-z0-9-]{0,30})\Z",
        description="a token name, `client/NAME`, `peer/ID`, `anonymous` or `*`",
    ),
]
PermissionName = Annotated[
    str,
    Meta(pattern=r"^(submit|read|operate|admin|metrics)\Z", description="one of submit, read, operate, admin, metrics"),
]
Count = Annotated[int, Meta(ge=1, le=1_000_000_000, description="a whole number from 1 to 1,000,000,000")]
Threads = Annotated[int, Meta(ge=1, le=1_024, description="a whole number from 1 to 1,024")]
AsyncAttempts = Annotated[int, Meta(ge=1, le=5_000, description="a whole number from 1 to 5,000")]
Bytes = Annotated[int, Meta(ge=1 * KIB, le=1 << 40, description="a number of bytes, at least 1024")]
Seconds = Annotated[float, Meta(gt=0, le=86_400, description="seconds, more than 0 and at most 86,400")]
SecondsOrNone = Annotated[float, Meta(ge=0, le=31_536_000, description="seconds, at most 31,536,000; 0 for no limit")]
Milliseconds = Annotated[int, Meta(ge=1, le=60_000, description="a whole number of milliseconds from 1 to 60,000")]


ResourceName = Annotated[
    str, Meta(pattern=rf"^{resources.NAME_PATTERN.pattern}\Z", description=resources.NAME_DESCRIPTION)
]
ResourceAmount = Annotated[float | str, Meta(description=resources.AMOUNT_DESCRIPTION)]
LabelText = Annotated[
    str, Meta(max_length=256, description="a string of at most 256 characters (numbers must be quoted)")
]
Cost = Annotated[float, Meta(ge=0, le=1_000_000_000, description="a number from 0 to 1,000,000,000")]
Weight = Annotated[float, Meta(ge=0, le=1_000_000, description="a number from 0 to 1,000,000")]
PluginName = Annotated[str, Meta(pattern=r"^[a-z0-9][a-z0-9._-]{0,62}\Z", description="the name of a plugin")]
StrategyName = Annotated[
    str,
    Meta(
        pattern=r"^[a-z0-9][a-z0-9._-]{0,62}\Z",
        description="spread, round-robin, load, capability, geographic, cost, or the name of a plugin",
    ),
]


HostName = Annotated[
    str,
    Meta(
        pattern=r"^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?(\.[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?)*\Z",
        max_length=253,
        description="a lowercase DNS name or an IPv4 address, without a port",
    ),
]
BindHost = Annotated[
    str, Meta(pattern=r"^([0-9.]{7,15}|[0-9a-fA-F:.]{2,45})?\Z", description="a local IP address, or 0.0.0.0")
]


class Address(msgspec.Struct, frozen=True):
    """A `host:port` address. IPv6 hosts are written in brackets."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def is_loopback(self) -> bool:
        """Whether the host is `localhost` or a loopback IP address. Other names are not resolved."""
        if self.host == "localhost":
            return True
        try:
            return ip_address(self.host).is_loopback
        except ValueError:
            return False


class WorkersConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The worker processes and threads that run handlers. Their number grows and shrinks with the load."""

    min: Threads = 1
    """Number of idle threads that each worker keeps."""
    max: Threads | None = None
    """Maximum number of synchronous attempts that the peer runs at once, over all of its workers.

    Defaults to 8 per CPU and at least 16, limited by the available memory.
    """
    max_async: AsyncAttempts = 1_000
    """Maximum number of attempts of `async def` handlers that the peer runs at once."""
    processes: Threads | None = None
    """Maximum number of shared worker processes, which the peer adds under CPU load. Defaults to the number of CPUs."""
    recycle_after_tasks: Count | None = None
    """Replace a worker process after it has run this many attempts. By default, there is no limit."""
    recycle_above_bytes: Bytes | None = None
    """Replace a worker process when its resident memory exceeds this size. By default, there is no limit."""
    unresponsive_s: Annotated[float, Meta(ge=1, le=86_400, description="seconds from 1 to 86,400")] = 5.0
    """Replace a shared worker process in which a handler holds the GIL or blocks the event loop for this long."""

    def effective_max(self, host_default: int) -> int:
        return max(self.min, host_default) if self.max is None else self.max


class PeerConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One member of the cluster."""

    id: Name
    """Unique peer ID. It is stored in the data directory and cannot change later."""
    raft: Address
    """Address (`host:port`) that other peers connect to."""
    http: Address
    """Address (`host:port`) that clients connect to."""
    data: Path
    """Directory for this peer's write-ahead log, snapshots and task history."""
    bind: BindHost = ""
    """IP address to listen on, such as 0.0.0.0 in a container. Defaults to the hosts in `raft` and `http`."""
    region: Region = ""
    """Region name, used for task placement and by `leader.regions`."""
    capabilities: tuple[Identifier, ...] = ()
    """Free-form tags that tasks can require, such as `gpu`."""
    workers: WorkersConfig | None = None
    """Overrides the top-level `workers` section for this peer."""
    resources: dict[ResourceName, ResourceAmount] = {}
    """Amounts of resources that tasks can reserve. `cpu` (cores) and `memory` (bytes) default to the host's."""
    labels: dict[Identifier, LabelText] = {}
    """Key-value labels that placement constraints can match."""
    cost: Cost = 0.0
    """Relative cost of running a task on this peer, used by the `cost` strategy."""
    shard: Name | None = None
    """The shard that this peer belongs to. Defaults to `default_shard`. It cannot change later."""

    def bind_address(self, address: Address) -> Address:
        """Return the local address to listen on for an advertised address."""
        return Address(self.bind or address.host, address.port)


class ShardConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One Raft group of a sharded cluster. Its peers are those that name it in their `shard` key."""

    namespaces: tuple[Identifier, ...] = ()
    """The namespaces whose tasks, locks, schedules and keys this shard stores."""


class WeightsConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Relative weights of the components of a peer's placement score."""

    capability: Weight = 0.5
    """Weight of how well the peer matches the task's preferences."""
    performance: Weight = 0.3
    """Weight of the peer's success rate and speed."""
    availability: Weight = 0.2
    """Weight of the peer's free capacity."""


class PlacementConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Default placement for tasks that do not choose a strategy."""

    strategy: StrategyName = "spread"
    """Default placement strategy."""
    weights: WeightsConfig = WeightsConfig()
    """Weights of the placement score."""


class LeaderConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Conditions for automatic leadership transfer."""

    regions: tuple[Identifier, ...] = ()
    """Preferred regions for the leader, best first. By default, the leader can be in any region."""
    max_fsync_ms: Milliseconds = 100
    """Sustained fsync latency, in milliseconds, at which leadership moves to a healthier peer."""
    max_loop_lag_ms: Milliseconds = 200
    """Sustained event-loop lag, in milliseconds, at which leadership moves to a healthier peer."""
    min_tenure_s: Annotated[float, Meta(ge=5, le=86_400, description="seconds from 5 to 86,400")] = 30.0
    """Minimum seconds that a peer leads before it transfers leadership because of its health or region."""


class VotersConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Automatic replacement of offline voters."""

    replace_after_s: Annotated[float, Meta(ge=0, le=31_536_000, description="seconds, 0 for never")] = 0.0
    """Seconds after which an offline voter is demoted and a non-voter is promoted. 0 disables this."""


class LimitsConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Size and count limits. For limits on replicated state, the leader's values apply to the whole cluster."""

    args_bytes: Bytes = 256 * KIB
    """Maximum size of a task's JSON arguments, in bytes."""
    result_bytes: Bytes = 256 * KIB
    """Maximum size of a task's JSON result, in bytes."""
    request_bytes: Annotated[
        int,
        Meta(
            ge=KIB,
            le=MAX_FRAME_BYTES // 2,
            description=f"bytes from 1024 to {MAX_FRAME_BYTES // 2:,}",
        ),
    ] = 4 * MIB
    """Maximum size of an HTTP request body, in bytes. Larger requests get status 413."""
    request_tasks: Annotated[int, Meta(ge=1, le=100_000, description="a whole number from 1 to 100,000")] = 10_000
    """Maximum number of tasks in one atomic request. Larger requests get status 413."""
    live_tasks: Count = 1_000_000
    """Maximum number of unfinished tasks. Further submissions get status 429."""
    live_bytes: Bytes = 1024 * MIB
    """Maximum total bytes of unfinished tasks' arguments, labels and constraints, and of recent or awaited results."""
    kv_value_bytes: Bytes = 256 * KIB
    """Maximum size of one JSON value in the key-value store, in bytes."""
    kv_keys: Count = 100_000
    """Maximum number of keys per namespace in the key-value store."""
    kv_total_bytes: Bytes = 256 * MIB
    """Maximum total size of the key-value store, in bytes."""
    checkpoint_bytes: Bytes = 256 * KIB
    """Maximum size of one JSON checkpoint, in bytes."""
    checkpoints_per_task: Annotated[int, Meta(ge=1, le=100, description="a whole number from 1 to 100")] = 3
    """Number of recent checkpoints retained for each task."""
    checkpoint_total_bytes: Bytes = 256 * MIB
    """Maximum total size of all checkpoints, in bytes. Those of finished tasks are evicted first."""
    journal_entries: Count = 20_000
    """Number of entries at which a workflow's journal is full. It is then held, and signals get status 429."""
    journal_bytes: Bytes = 16 * MIB
    """Size in bytes at which a workflow's journal is full."""
    poison_limit: Annotated[int, Meta(ge=1, le=1_000, description="a whole number from 1 to 1,000")] = 5
    """Number of peer failures during a task's attempts after which the task is suspected of causing them.

    By default, such a task does not run again until an operator makes it ready.
    """
    history_rows: Count = 1_000_000
    """Maximum number of finished tasks to retain. Once a task is removed, its idempotency key can be reused."""
    history_bytes: Annotated[int, Meta(ge=MIB, le=1 << 46, description="a number of bytes, at least 1,048,576")] = (
        1024 * MIB
    )
    """Maximum disk space of the finished tasks on each peer, in bytes. The oldest tasks are removed first."""
    history_days: Annotated[float, Meta(gt=0, le=3_650, description="days, more than 0 and at most 3,650")] = 7.0
    """Days for which finished tasks are retained."""
    task_log_line_bytes: Annotated[int, Meta(ge=128, le=32 * KIB, description="bytes from 128 to 32,768")] = 8 * KIB
    """Maximum size of one line in a task's log, in bytes. It is capped at a tenth of `task_log_attempt_bytes`."""
    task_log_attempt_bytes: Annotated[
        int, Meta(ge=16 * KIB, le=4 * MIB, description="bytes from 16,384 to 4,194,304")
    ] = 512 * KIB
    """Maximum disk space of one attempt's log, in bytes. The beginning and the end of a longer log are kept."""
    task_log_total_bytes: Annotated[
        int, Meta(ge=64 * KIB, le=4096 * MIB, description="bytes from 65,536 to 4,294,967,296")
    ] = 128 * MIB
    """Maximum disk space of all task logs on each peer, in bytes. The oldest logs are removed first."""
    connections: Annotated[int, Meta(ge=16, le=1_000_000, description="a whole number from 16 to 1,000,000")] = 2_000
    """Maximum number of open HTTP connections per peer."""
    connections_per_address: Count = 100
    """Maximum number of HTTP connections from one IP address that have not yet authenticated."""
    pre_auth_s: Annotated[float, Meta(gt=0, le=60, description="seconds, more than 0 and at most 60")] = 5.0
    """Seconds that a new connection on either port has to authenticate before it is closed."""
    header_bytes: Annotated[int, Meta(ge=KIB, le=MIB, description="bytes from 1024 to 1,048,576")] = 32 * KIB
    """Maximum size of an HTTP request's headers, in bytes."""
    free_disk_bytes: Annotated[int, Meta(ge=0, le=1 << 50, description="a whole number of bytes")] = 64 * MIB
    """Minimum free space on the data disk, in bytes. Below it, the peer rejects new tasks."""


class TimeoutsConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Raft, session, attempt and request timing."""

    heartbeat_ms: Milliseconds = 100
    """Milliseconds between the leader's heartbeats."""
    election_min_ms: Milliseconds = 600
    """Minimum election timeout, in milliseconds. It must be longer than three heartbeats."""
    election_max_ms: Milliseconds = 1_200
    """Maximum election timeout, in milliseconds. Twice the minimum is recommended."""
    session_ttl_s: Seconds = 5.0
    """Seconds without a keepalive after which a peer's session expires and its tasks are reassigned."""
    session_renew_s: Seconds = 1.0
    """Seconds between a peer's session keepalives. It must be less than half of `session_ttl_s`."""
    clock_rate_percent: Annotated[float, Meta(gt=0, le=50, description="percent, more than 0 and at most 50")] = 5.0
    """Maximum drift between the clock rates of two hosts, in percent. Lease safety depends on it."""
    max_skew_s: Seconds = 2.0
    """Maximum seconds by which the leader's wall clock may differ from the other peers' before it steps down."""
    attempt_s: SecondsOrNone = 300.0
    """Default timeout of one task attempt, in seconds. 0 disables it."""
    attempt_grace_s: Seconds = 5.0
    """Extra seconds that a peer has to report a timed-out attempt before the cluster ends the attempt itself."""
    request_s: Seconds = 10.0
    """Timeout in seconds for HTTP requests without a `Quorate-Timeout` header."""
    shutdown_s: Seconds = 10.0
    """Seconds that running handlers get to finish at shutdown. The peer exits at most five seconds after that."""


class TlsConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Mutual TLS for the Raft and HTTP ports. `quorate certs create` generates the files."""

    ca: Path
    """Path of the CA certificate (PEM)."""
    cert: Path
    """Path of the peer's certificate (PEM). `{id}` is replaced by the peer ID."""
    key: Path
    """Path of the peer's unencrypted private key (PEM). `{id}` is replaced by the peer ID."""

    @classmethod
    def in_directory(cls, directory: Path) -> "TlsConfig":
        """Return the paths of the files that `quorate certs create` writes into `directory`."""
        return cls(directory / "ca.pem", directory / "{id}.pem", directory / "{id}.key")

    def for_peer(self, peer_id: str) -> "TlsConfig":
        """Return a copy with `{id}` replaced by the peer ID."""
        return TlsConfig(self.ca, _substitute_id(self.cert, peer_id), _substitute_id(self.key, peer_id))


class TokensConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Bearer token authentication for the HTTP API."""

    file: Path
    """Path of the file with the token hashes, which `quorate tokens create` writes."""


class PrincipalConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Access rules for one principal (an authenticated caller)."""

    namespaces: tuple[Identifier, ...] | None = None
    """Namespaces that the principal can access. Defaults to all."""
    permissions: tuple[PermissionName, ...] | None = None
    """Permissions that the principal has. Defaults to all."""


class DrillsConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Fault injection that `quorate netsim live --cluster` may perform on this cluster. Peers ignore this section."""

    allowed: bool = False
    """Allow fault-injection tests (drills), which submit test tasks and temporarily freeze peers."""
    auto_restart: bool = False
    """Set this if a supervisor such as systemd restarts peers that exit. Fault-injection tests may then kill peers."""


class ClusterConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The contents of a cluster file. A configuration built in code must be passed through `validate` before use."""

    cluster: Name
    """Cluster name. It is stored in certificates and data directories and cannot change later."""
    peers: tuple[PeerConfig, ...]
    """The initial members, at most 15 per shard. Three peers tolerate one failure, and five tolerate two."""
    shards: dict[Name, ShardConfig] = {}
    """The Raft groups of the cluster, by name. Without this section, all peers form one group."""
    default_shard: Name | None = None
    """The shard of every namespace that no shard lists. It is required with `shards` and cannot change later."""
    modules: tuple[ModuleName, ...] = ()
    """Modules whose `@quorate.task` functions become handlers. The cluster file's directory is searched first."""
    workers: WorkersConfig = WorkersConfig()
    """Size of each peer's handler thread pool."""
    placement: PlacementConfig = PlacementConfig()
    """Default task placement."""
    leader: LeaderConfig = LeaderConfig()
    """Automatic leadership transfer."""
    voters: VotersConfig = VotersConfig()
    """Automatic replacement of offline voters."""
    failures: FailuresConfig = FailuresConfig()
    """Default retry policy, circuit breakers and recovery plugins."""
    queues: dict[Identifier, PartitionRule] = {}
    """Default behavior of tasks in a minority partition, by queue name."""
    priority_policy: PluginName | None = None
    """Name of a plugin that orders ready tasks. Defaults to the built-in policy."""
    storage: PluginName | None = None
    """Name of a plugin that stores the write-ahead log and snapshots. Defaults to the data directory."""
    limits: LimitsConfig = LimitsConfig()
    """Size and count limits."""
    timeouts: TimeoutsConfig = TimeoutsConfig()
    """Raft, session, attempt and request timing."""
    host_names: tuple[HostName, ...] = ()
    """Further names under which clients reach any peer, such as that of a load balancer or a Kubernetes Service.

    Peers accept them in the `Host` header, and `quorate certs` adds them to every peer's certificate.
    """
    tls: TlsConfig | None = None
    """Mutual TLS. It is required if any address is not a loopback address."""
    tokens: TokensConfig | None = None
    """Bearer tokens for HTTP clients that have no certificate."""
    insecure: bool = False
    """Allow non-loopback addresses without TLS. Any host that can reach a peer then has full access."""
    builtin_shell: bool = False
    """Enable the `builtin.shell` handler, which runs arbitrary commands as the peer's user."""
    http_allow: tuple[UrlPrefix, ...] = ()
    """URL prefixes that the `builtin.http` handler may call."""
    feature_level: Annotated[Literal["automatic", "manual"], Meta(description="`automatic` or `manual`")] = "automatic"
    """When to enable the features of a new Quorate version after an upgrade.

    `automatic` enables them once all voters are upgraded. `manual` waits for `quorate cluster level raise`.
    """
    drills: DrillsConfig = DrillsConfig()
    """Fault injection allowed on this cluster."""
    principals: dict[Principal, PrincipalConfig] = {}
    """Access rules by principal. Unlisted principals use the `*` entry, or have no access without one.

    If there are no entries at all, every authenticated caller has full access.
    """
    source: ConfigSource = ConfigSource()
    """The file and line numbers that this configuration came from. Set by the loader."""
    warnings: tuple[ConfigProblem, ...] = ()
    """Warnings to log at every start. Set by the loader."""

    def peer(self, peer_id: str) -> PeerConfig:
        """Return a peer's entry. Raises KeyError if the ID is not listed."""
        for peer in self.peers:
            if peer.id == peer_id:
                return peer
        raise KeyError(peer_id)

    @property
    def shard_map(self) -> ShardMap | None:
        """The assignment of namespaces to shards, or None if the cluster is not sharded."""
        if self.default_shard is None:
            return None
        namespaces = {namespace: name for name, shard in self.shards.items() for namespace in shard.namespaces}
        return ShardMap(self.default_shard, tuple(self.shards), namespaces)

    def shard_of(self, peer_id: str) -> str:
        """Return a peer's shard, or "" if the cluster is not sharded. Raises KeyError if the ID is not listed."""
        return self.peer(peer_id).shard or self.default_shard or ""

    def peers_in(self, shard: str) -> tuple[PeerConfig, ...]:
        """Return the peers of a shard. The peers of an unsharded cluster are in the shard ""."""
        return tuple(peer for peer in self.peers if (peer.shard or self.default_shard or "") == shard)

    def group_of(self, peer_id: str) -> tuple[PeerConfig, ...]:
        """Return the peers of the Raft group that a peer belongs to, including that peer."""
        return self.peers_in(self.shard_of(peer_id))

    def group_name(self, peer_id: str) -> str:
        """Return the name of a peer's Raft group, as stored in data directories and backups and sent in handshakes.

        The default shard has the name of the cluster, so an unsharded cluster can become the default shard.
        """
        shard = self.shard_of(peer_id)
        return self.cluster if shard == (self.default_shard or "") else f"{self.cluster}/{shard}"

    def workers_of(self, peer_id: str) -> WorkersConfig:
        return self.peer(peer_id).workers or self.workers

    @property
    def http_scheme(self) -> str:
        return "http" if self.tls is None else "https"

    @property
    def http_requires_auth(self) -> bool:
        """Whether HTTP requests need a client certificate or a bearer token.

        `insecure` makes certificates optional, but authentication is still required if tokens are configured.
        """
        return self.tokens is not None or (self.tls is not None and not self.insecure)

    @property
    def replicated_limits(self) -> commands.Limits:
        """The limits from this file that the replicated state machine enforces.

        If they differ from the limits currently in effect, the leader applies its own through the Raft log.
        """
        return commands.Limits(
            live_tasks=self.limits.live_tasks,
            journal_entries=self.limits.journal_entries,
            journal_bytes=self.limits.journal_bytes,
            live_bytes=self.limits.live_bytes,
            poison_limit=self.limits.poison_limit,
            history_rows=self.limits.history_rows,
            history_bytes=self.limits.history_bytes,
            history_ms=round(self.limits.history_days * 24 * 3600 * 1000),
            kv_value_bytes=self.limits.kv_value_bytes,
            kv_keys=self.limits.kv_keys,
            kv_total_bytes=self.limits.kv_total_bytes,
            checkpoint_bytes=self.limits.checkpoint_bytes,
            checkpoints_per_task=self.limits.checkpoints_per_task,
            checkpoint_total_bytes=self.limits.checkpoint_total_bytes,
            attempt_grace_ms=round(self.timeouts.attempt_grace_s * 1000),
            handler_breaker=breaker_rule(self.failures.handler_breaker),
            peer_breaker=breaker_rule(self.failures.peer_breaker),
        )


def _substitute_id(path: Path, peer_id: str) -> Path:
    return Path(str(path).replace("{id}", peer_id))
