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
from quorate.scheduling.model.islands import IslandRule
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
    str, Meta(pattern=r"^(submit|read|operate|admin)\Z", description="one of submit, read, operate, admin")
]
Count = Annotated[int, Meta(ge=1, le=1_000_000_000, description="a whole number from 1 to 1,000,000,000")]
Threads = Annotated[int, Meta(ge=1, le=1_024, description="a whole number from 1 to 1,024")]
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
StrategyName = Annotated[
    str,
    Meta(
        pattern=r"^[a-z0-9][a-z0-9._-]{0,62}\Z",
        description="spread, round-robin, load, capability, geographic, cost, or the name of a plugin",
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
    """Size of the thread pool that runs handlers. The pool grows and shrinks with the load."""

    min: Threads = 2
    max: Threads | None = None

    def effective_max(self, host_default: int) -> int:
        return max(self.min, host_default) if self.max is None else self.max


class PeerConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One member of the cluster."""

    id: Name
    raft: Address
    http: Address
    data: Path
    bind: BindHost = ""
    region: Region = ""
    capabilities: tuple[Identifier, ...] = ()
    workers: WorkersConfig | None = None
    resources: dict[ResourceName, ResourceAmount] = {}
    labels: dict[Identifier, LabelText] = {}
    cost: Cost = 0.0

    def bind_address(self, address: Address) -> Address:
        """Return the local address to listen on for an advertised address."""
        return Address(self.bind or address.host, address.port)


class WeightsConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Relative weights of the components of a peer's placement score."""

    capability: Weight = 0.5
    performance: Weight = 0.3
    availability: Weight = 0.2


class PlacementConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Default placement for tasks that do not choose a strategy."""

    strategy: StrategyName = "spread"
    weights: WeightsConfig = WeightsConfig()


class LeaderConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Conditions for automatic leadership transfer."""

    regions: tuple[Identifier, ...] = ()
    slow_disk_ms: Milliseconds = 100
    late_loop_ms: Milliseconds = 200
    rest_s: Annotated[float, Meta(ge=5, le=86_400, description="seconds from 5 to 86,400")] = 30.0


class VotersConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Automatic replacement of offline voters."""

    replace_after_s: Annotated[float, Meta(ge=0, le=31_536_000, description="seconds, 0 for never")] = 0.0


class LimitsConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Size and count limits. For limits on replicated state, the leader's values apply to the whole cluster."""

    args_bytes: Bytes = 256 * KIB
    result_bytes: Bytes = 256 * KIB
    request_bytes: Annotated[
        int,
        Meta(
            ge=KIB,
            le=MAX_FRAME_BYTES // 2,
            description=f"bytes from 1024 to {MAX_FRAME_BYTES // 2:,}",
        ),
    ] = 4 * MIB
    request_tasks: Annotated[int, Meta(ge=1, le=100_000, description="a whole number from 1 to 100,000")] = 10_000
    live_tasks: Count = 1_000_000
    live_bytes: Bytes = 1024 * MIB
    value_bytes: Bytes = 256 * KIB
    value_keys: Count = 100_000
    values_bytes: Bytes = 256 * MIB
    checkpoint_bytes: Bytes = 256 * KIB
    checkpoints_kept: Annotated[int, Meta(ge=1, le=100, description="a whole number from 1 to 100")] = 3
    checkpoints_bytes: Bytes = 256 * MIB
    poison_limit: Annotated[int, Meta(ge=1, le=1_000, description="a whole number from 1 to 1,000")] = 5
    history_rows: Count = 1_000_000
    history_days: Annotated[float, Meta(gt=0, le=3_650, description="days, more than 0 and at most 3,650")] = 7.0
    connections: Annotated[int, Meta(ge=16, le=1_000_000, description="a whole number from 16 to 1,000,000")] = 2_000
    connections_per_address: Count = 100
    pre_auth_s: Annotated[float, Meta(gt=0, le=60, description="seconds, more than 0 and at most 60")] = 5.0
    header_bytes: Annotated[int, Meta(ge=KIB, le=MIB, description="bytes from 1024 to 1,048,576")] = 32 * KIB
    free_disk_bytes: Annotated[int, Meta(ge=0, le=1 << 50, description="a whole number of bytes")] = 64 * MIB


class TimeoutsConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Raft, session, attempt and request timing."""

    heartbeat_ms: Milliseconds = 100
    election_min_ms: Milliseconds = 600
    election_max_ms: Milliseconds = 1_200
    session_ttl_s: Seconds = 5.0
    session_renew_s: Seconds = 1.0
    clock_rate_percent: Annotated[float, Meta(gt=0, le=50, description="percent, more than 0 and at most 50")] = 5.0
    max_skew_s: Seconds = 2.0
    attempt_s: SecondsOrNone = 300.0
    attempt_grace_s: Seconds = 5.0
    request_s: Seconds = 10.0
    stop_s: Seconds = 10.0


class TlsConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Mutual TLS for the Raft and HTTP ports. `quorate certs create` generates the files."""

    ca: Path
    cert: Path
    key: Path

    def for_peer(self, peer_id: str) -> "TlsConfig":
        """Return a copy with `{id}` replaced by the peer ID."""
        return TlsConfig(self.ca, _substitute_id(self.cert, peer_id), _substitute_id(self.key, peer_id))


class TokensConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Bearer token authentication for the HTTP API."""

    file: Path


class PrincipalConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Access rules for one principal (an authenticated caller)."""

    namespaces: tuple[Identifier, ...] | None = None
    may: tuple[PermissionName, ...] | None = None


class DrillsConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Fault injection that `quorate netsim live --cluster` may perform on this cluster. Peers ignore this section."""

    allowed: bool = False
    restarted: bool = False


class ClusterConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The contents of a cluster file. A configuration built in code must be passed through `validate` before use."""

    cluster: Name
    peers: tuple[PeerConfig, ...]
    modules: tuple[ModuleName, ...] = ()
    workers: WorkersConfig = WorkersConfig()
    placement: PlacementConfig = PlacementConfig()
    leader: LeaderConfig = LeaderConfig()
    voters: VotersConfig = VotersConfig()
    failing: FailuresConfig = FailuresConfig()
    queues: dict[Identifier, IslandRule] = {}
    policy: StrategyName | None = None
    storage: StrategyName | None = None
    limits: LimitsConfig = LimitsConfig()
    timeouts: TimeoutsConfig = TimeoutsConfig()
    tls: TlsConfig | None = None
    tokens: TokensConfig | None = None
    insecure: bool = False
    builtin_shell: bool = False
    http_allow: tuple[UrlPrefix, ...] = ()
    feature_level: Annotated[Literal["automatic", "by-hand"], Meta(description="`automatic` or `manual`")] = "automatic"
    drills: DrillsConfig = DrillsConfig()
    principals: dict[Principal, PrincipalConfig] = {}
    source: ConfigSource = ConfigSource()
    warnings: tuple[ConfigProblem, ...] = ()

    def peer(self, peer_id: str) -> PeerConfig:
        """Return a peer's entry. Raises KeyError if the ID is not listed."""
        for peer in self.peers:
            if peer.id == peer_id:
                return peer
        raise KeyError(peer_id)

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
        """The limits that the state machine enforces. The leader proposes them if the replicated values differ."""
        return commands.Limits(
            live_tasks=self.limits.live_tasks,
            live_bytes=self.limits.live_bytes,
            poison_limit=self.limits.poison_limit,
            history_rows=self.limits.history_rows,
            history_ms=round(self.limits.history_days * 24 * 3600 * 1000),
            value_bytes=self.limits.value_bytes,
            value_keys=self.limits.value_keys,
            values_bytes=self.limits.values_bytes,
            checkpoint_bytes=self.limits.checkpoint_bytes,
            checkpoints_kept=self.limits.checkpoints_kept,
            checkpoints_bytes=self.limits.checkpoints_bytes,
            attempt_grace_ms=round(self.timeouts.attempt_grace_s * 1000),
            handler_breaker=breaker_rule(self.failing.handler_breaker),
            peer_breaker=breaker_rule(self.failing.peer_breaker),
        )


def _substitute_id(path: Path, peer_id: str) -> Path:
    return Path(str(path).replace("{id}", peer_id))
