"""The schema and defaults of the cluster file. A section that a lower layer uses is defined in that layer.

The configuration reference is generated from the docstrings of the keys, and a test keeps the example file in
sync with them.

Invariants:
- Unknown keys are rejected, and every key has an effect.
- Key names end in their unit. Paths are absolute after loading.
"""

from ipaddress import ip_address
from pathlib import Path
from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from quorate.api.endpoint import Permission
from quorate.connections import unix
from quorate.consensus.protocol import commands
from quorate.consensus.protocol.config import Identifier, LeaderConfig, LimitsConfig, TimeoutsConfig
from quorate.node.config.source import ConfigProblem, ConfigSource
from quorate.node.system.host import WorkersConfig
from quorate.scheduling.model.breaker import DEFAULT_PEER_RULE, BreakerRule, Failures, Percent, Probes
from quorate.scheduling.model.declaration import ClusterDefaults
from quorate.scheduling.model.islands import PartitionRule
from quorate.scheduling.model.shards import ShardMap
from quorate.scheduling.model.task import Retry
from quorate.scheduling.placement import resources
from quorate.scheduling.placement.score import Weights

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
        pattern=r"^(\*|anonymous|unix/socket|((client|peer)/)?[a-z0-9][a-z0-9-]{0,30})\Z",
        description="a token name, `client/NAME`, `peer/ID`, `unix/socket`, `anonymous` or `*`",
    ),
]
PermissionName = Annotated[Permission, Meta(description="one of submit, read, operate, admin, metrics")]


ResourceName = Annotated[
    str, Meta(pattern=rf"^{resources.NAME_PATTERN.pattern}\Z", description=resources.NAME_DESCRIPTION)
]
ResourceAmount = Annotated[float | str, Meta(description=resources.AMOUNT_DESCRIPTION)]
LabelText = Annotated[
    str, Meta(max_length=256, description="a string of at most 256 characters (numbers must be quoted)")
]
Cost = Annotated[float, Meta(ge=0, le=1_000_000_000, description="a number from 0 to 1,000,000,000")]
PLUGIN_NAME = r"^[a-z0-9][a-z0-9._-]{0,62}\Z"
PluginName = Annotated[str, Meta(pattern=PLUGIN_NAME, description="the name of a plugin")]
StrategyName = Annotated[
    str, Meta(pattern=PLUGIN_NAME, description="spread, round-robin, load, capability, geographic, cost, or a plugin")
]


BreakerSeconds = Annotated[float, Meta(ge=0.1, le=86_400, description="seconds, from 0.1 to 86,400")]
RecoveryName = Annotated[str, Meta(pattern=rf"^\Z|{PLUGIN_NAME}", description="a plugin name or an empty string")]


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
LevelPolicy = Annotated[Literal["automatic", "manual"], Meta(description="`automatic` or `manual`")]


class Address(msgspec.Struct, frozen=True):
    """A `host:port` address. IPv6 hosts are written in brackets."""

    host: str
    port: int

    @classmethod
    def parse(cls, text: str) -> "Address":
        """Split `host:port` without checking either part. Raises ValueError if the port is not a number."""
        host, _, port = text.rpartition(":")
        return cls(host.strip("[]"), int(port))

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def is_loopback(self) -> bool:
        """Whether the host is `localhost` or a loopback IP address. Other names are not resolved."""
        try:
            return ip_address(self.host).is_loopback
        except ValueError:
            return self.host == "localhost"


class PeerConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One member of the cluster."""

    id: Name
    """Unique peer ID. It is stored in the data directory and cannot change later."""
    data: Path
    """Directory for this peer's write-ahead log, snapshots and task history."""
    raft: Address | None = None
    """Address (`host:port`) that other peers connect to. A lone peer, which is the whole cluster, has none."""
    http: Address | None = None
    """Address (`host:port`) that clients connect to. It is optional only for a lone peer."""
    socket: Path | None = None
    """Path of a Unix socket for clients on this host. Without `http`, it defaults to `quorate.sock` in `data`.

    The peer's user and group can connect to it, and need no credentials. Their principal is `unix/socket`.
    """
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
    """The shard that this peer belongs to (provisional). Defaults to `default_shard`. It cannot change later."""

    @property
    def socket_path(self) -> Path | None:
        """The Unix socket on which the peer listens, if any."""
        return self.data / unix.SOCKET_NAME if self.socket is None and self.http is None else self.socket

    @property
    def api_address(self) -> Address | Path:
        """The address that the peer announces to clients: its HTTP port or, if it has none, its socket."""
        return self.http or self.socket or self.data / unix.SOCKET_NAME

    def bind_address(self, address: Address) -> Address:
        """Return the local address to listen on for an advertised address."""
        return Address(self.bind or address.host, address.port)


class ShardConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One Raft group of a sharded cluster. Its peers are those that name it in their `shard` key."""

    namespaces: tuple[Identifier, ...] = ()
    """The namespaces whose tasks, locks, schedules and keys this shard stores."""


class PlacementConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Default placement for tasks that do not choose a strategy."""

    strategy: StrategyName = "spread"
    """Default placement strategy."""
    weights: Weights = Weights()
    """Weights of the placement score."""


class VotersConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Automatic replacement of offline voters."""

    replace_after_s: Annotated[float, Meta(ge=0, le=31_536_000, description="seconds, 0 for never")] = 0.0
    """Seconds after which an offline voter is demoted and a non-voter is promoted. 0 disables this."""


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
        return TlsConfig(self.ca, *(Path(str(path).replace("{id}", peer_id)) for path in (self.cert, self.key)))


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


class HandlerBreakerConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Default circuit breaker for handlers that do not declare their own."""

    enabled: bool = False
    """Whether the circuit breaker is active."""
    failures: Failures = 5
    """Minimum number of failed attempts in the window for the circuit to open."""
    percent: Percent = 50
    """Minimum percentage of failed attempts in the window for the circuit to open."""
    window_s: BreakerSeconds = 60.0
    """Length of the window in which attempts are counted, in seconds."""
    open_s: BreakerSeconds = 30.0
    """Seconds that the circuit stays open before it allows probe attempts."""
    probes: Probes = 1
    """Number of successful probe attempts that close the circuit."""

    @property
    def rule(self) -> BreakerRule | None:
        """The breaker's policy, or None if it is disabled."""
        window_ms = round(self.window_s * 1000)
        open_ms = round(self.open_s * 1000)
        return BreakerRule(self.failures, self.percent, window_ms, open_ms, self.probes) if self.enabled else None


class PeerBreakerConfig(HandlerBreakerConfig, frozen=True):
    """Circuit breaker that stops assigning tasks to a peer where attempts fail more often than on other peers."""

    enabled: bool = True
    failures: Failures = DEFAULT_PEER_RULE.failures
    percent: Percent = DEFAULT_PEER_RULE.percent


class RecoveryConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Recovery plugin for each failure type. An empty name selects the built-in behavior."""

    handler_error: RecoveryName = ""
    """Plugin for exceptions raised by a handler."""
    timeout: RecoveryName = ""
    """Plugin for attempts that time out."""
    resources: RecoveryName = ""
    """Plugin for attempts that run out of resources."""
    peer_lost: RecoveryName = ""
    """Recovery plugin that decides what happens to a task if the peer running it fails.

    The plugin is called in advance, when the task is submitted, and its decision is stored with the task.
    """
    dependency: RecoveryName = ""
    """Recovery plugin that decides what happens to a task if one of its dependencies fails.

    The plugin is called in advance, when the task is submitted, and its decision is stored with the task.
    """
    poison: RecoveryName = ""
    """Recovery plugin that decides what happens to a task suspected of crashing peers (see `limits.poison_limit`).

    The plugin is called in advance, when the task is submitted, and its decision is stored with the task.
    """
    deadline: RecoveryName = ""
    """Recovery plugin that decides what happens to a task if it misses its deadline.

    The plugin is called in advance, when the task is submitted, and its decision is stored with the task.
    """


class FailuresConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Cluster-wide defaults for failure handling."""

    retry: Retry = Retry()
    """Default retry policy, used when neither the task, its handler nor its namespace sets one."""
    handler_breaker: HandlerBreakerConfig = HandlerBreakerConfig()
    """Default circuit breaker for each handler."""
    peer_breaker: PeerBreakerConfig = PeerBreakerConfig()
    """Circuit breaker for each peer."""
    recovery: RecoveryConfig = RecoveryConfig()
    """Recovery plugins by failure type."""


SMALL_DEVICE_TIMEOUTS = TimeoutsConfig(
    heartbeat_ms=1_000, election_min_ms=4_000, election_max_ms=8_000, session_ttl_s=25.0, session_renew_s=5.0
)


class ClusterConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The contents of a cluster file. A configuration built in code must be passed through `validate` before use."""

    cluster: Name
    """Cluster name. It is stored in certificates and data directories and cannot change later."""
    peers: tuple[PeerConfig, ...]
    """The initial members, at most 15 per shard. Three peers tolerate one failure, and five tolerate two."""
    shards: dict[Name, ShardConfig] = {}
    """The Raft groups of the cluster, by name (provisional). Without this section, all peers form one group."""
    default_shard: Name | None = None
    """The shard of every namespace that no shard lists. It is required with `shards` and cannot change later."""
    modules: tuple[ModuleName, ...] = ()
    """Modules whose `@quorate.task` functions become handlers. The cluster file's directory is searched first."""
    workers: WorkersConfig = WorkersConfig()
    """Size of each peer's handler thread pool."""
    small_device: bool = False
    """Use less memory and CPU while idle, at the cost of a slower failover and a slower first task.

    The peer stops its last worker after 30 seconds without work, unless a schedule is due within five minutes. The
    heartbeat, election and session settings in `timeouts` get slower defaults. All peers must have the same value.
    """
    placement: PlacementConfig = PlacementConfig()
    """Default task placement."""
    leader: LeaderConfig = LeaderConfig()
    """Automatic leadership transfer."""
    voters: VotersConfig = VotersConfig()
    """Automatic replacement of offline voters."""
    failures: FailuresConfig = FailuresConfig()
    """Default retry policy, circuit breakers and recovery plugins."""
    queues: dict[Identifier, PartitionRule] = {}
    """Default behavior of tasks in a minority partition, by queue name (provisional)."""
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
    feature_level: LevelPolicy | None = None
    """When to enable the features of a new Quorate version after an upgrade.

    `automatic` enables them once all voters are upgraded. `manual` waits for `quorate cluster level raise`. The default
    is `automatic` for a lone peer, which then keeps a copy for a rollback, and otherwise `manual`.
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
        return {peer.id: peer for peer in self.peers}[peer_id]

    @property
    def is_lone(self) -> bool:
        """Whether the cluster is deliberately one peer, which has no Raft address."""
        return len(self.peers) == 1 and self.peers[0].raft is None

    @property
    def raises_level(self) -> bool:
        """Whether the feature level rises without an operator."""
        return self.feature_level == "automatic" or self.upgrades_unattended

    @property
    def upgrades_unattended(self) -> bool:
        """Whether the peer keeps a copy for a rollback, and then raises its level. It cannot copy a plugin's data."""
        return self.is_lone and self.storage is None and self.feature_level != "manual"

    @property
    def shard_map(self) -> ShardMap | None:
        """The assignment of namespaces to shards, or None if the cluster is not sharded."""
        namespaces = {namespace: name for name, shard in self.shards.items() for namespace in shard.namespaces}
        return None if self.default_shard is None else ShardMap(self.default_shard, tuple(self.shards), namespaces)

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

    @property
    def effective_timeouts(self) -> TimeoutsConfig:
        """The `timeouts` section. With `small_device`, the keys that it does not set have slower values."""
        if not self.small_device:
            return self.timeouts
        defaults = TimeoutsConfig()
        chosen = {
            name: value
            for name, value in msgspec.structs.asdict(self.timeouts).items()
            if value != getattr(defaults, name) or f"timeouts.{name}" in self.source.lines
        }
        return msgspec.structs.replace(SMALL_DEVICE_TIMEOUTS, **chosen)

    def workers_of(self, peer_id: str) -> WorkersConfig:
        return self.peer(peer_id).workers or self.workers

    def url_of(self, peer: PeerConfig) -> str:
        """Return the base URL of a peer's HTTP API, or the endpoint of its socket if it has no port."""
        address = peer.api_address
        return unix.format_endpoint(address) if isinstance(address, Path) else f"{self.http_scheme}://{address}"

    def local_url_of(self, peer: PeerConfig) -> str:
        """Return the endpoint for clients on the peer's own host, which prefer its socket."""
        return self.url_of(peer) if peer.socket is None else unix.format_endpoint(peer.socket)

    @property
    def http_scheme(self) -> str:
        return "http" if self.tls is None else "https"

    @property
    def http_requires_auth(self) -> bool:
        """Whether requests to an HTTP port need a client certificate or a bearer token.

        `insecure` makes certificates optional, but authentication is still required if tokens are configured.
        """
        return self.tokens is not None or (self.tls is not None and not self.insecure)

    @property
    def replicated_limits(self) -> commands.Limits:
        """The limits from this file that the replicated state machine enforces.

        If they differ from the limits currently in effect, the leader applies its own through the Raft log.
        """
        keys = msgspec.structs.asdict(self.limits)
        return commands.Limits(
            **{name: value for name, value in keys.items() if name in commands.Limits.__struct_fields__},
            history_ms=round(self.limits.history_days * 24 * 3600 * 1000),
            failure_ms=round(self.limits.failure_days * 24 * 3600 * 1000),
            attempt_grace_ms=round(self.timeouts.attempt_grace_s * 1000),
            handler_breaker=self.failures.handler_breaker.rule,
            peer_breaker=self.failures.peer_breaker.rule,
        )

    @property
    def task_defaults(self) -> ClusterDefaults:
        retry = self.failures.retry if self.failures.retry.max else None
        return ClusterDefaults(round(self.timeouts.attempt_s * 1000), retry, self.queues)
