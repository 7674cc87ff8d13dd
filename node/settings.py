"""Derive the settings of each peer component from the cluster file.

Invariant: every key in `limits` and `timeouts` reaches a component, directly or through `replicated_limits`.
"""

import math
import ssl
from collections.abc import Callable, Iterable, Mapping

from quorate.api.shards import ShardPeerInfo
from quorate.consensus.protocol.commands import MAX_SLOTS, PeerDescriptor
from quorate.consensus.replica.settings import LeadershipSettings, PeerSettings
from quorate.node.admin.join_bundle import JoinBundleIssuer
from quorate.node.config import ClusterConfig, ConfigError
from quorate.node.config.model import PrincipalConfig
from quorate.node.handlers.effects import StagingSettings
from quorate.node.handlers.registry import HandlerManifest
from quorate.node.http import HttpLimits, HttpSettings
from quorate.node.http.settings import UNSHARDED, ShardSettings
from quorate.node.security.authorization import PERMISSIONS, Permissions
from quorate.node.system.host import HostResources, default_max_threads, detect_resources
from quorate.node.system.logs import DEFAULT_LOGGING, LogSettings
from quorate.node.system.open_files import FileBudget
from quorate.node.system.version import VERSION
from quorate.node.task_logs.files import DIRECTORY_NAME, TaskLogSettings
from quorate.node.transport import TransportSettings
from quorate.node.workers.ipc import WorkerSettings
from quorate.scheduling.cron.declared import ClusterDefaults
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.placement.resources import CPU, MEMORY, SCALE, parse_amount
from quorate.scheduling.placement.score import Weights
from quorate.scheduling.placement.strategies import PlacementPolicy, Strategy
from quorate.scheduling.policy.priority import PriorityPolicy
from quorate.scheduling.policy.recovery import FAILURE_TYPES, RecoveryStrategy


def peer_settings(
    config: ClusterConfig,
    peer_id: str,
    placement: PlacementPolicy,
    policy: PriorityPolicy | None,
    policies: Mapping[str, PriorityPolicy],
    recoveries: Mapping[str, RecoveryStrategy],
) -> PeerSettings:
    """Build the consensus settings.

    `policy` is the configured priority policy, and `policies` are all installed ones.
    """
    peer, timeouts = config.peer(peer_id), config.timeouts
    return PeerSettings(
        me=peer_id,
        voters=tuple(member.id for member in config.group_of(peer_id)),
        address=str(config.peer(peer_id).raft),
        cluster=config.cluster,
        shard=config.shard_of(peer_id),
        shard_map=config.shard_map,
        http=f"{config.http_scheme}://{peer.http}",
        region=peer.region,
        capabilities=peer.capabilities,
        version=VERSION,
        auto_raise_level=config.feature_level == "automatic",
        heartbeat_s=timeouts.heartbeat_ms / 1000,
        election_min_s=timeouts.election_min_ms / 1000,
        election_max_s=timeouts.election_max_ms / 1000,
        session_ttl_s=timeouts.session_ttl_s,
        session_renew_s=timeouts.session_renew_s,
        clock_rate_bound=timeouts.clock_rate_percent / 100,
        max_skew_ms=int(timeouts.max_skew_s * 1000),
        leadership=LeadershipSettings(
            regions=config.leader.regions,
            slow_flush_ms=config.leader.max_fsync_ms,
            loop_lag_ms=config.leader.max_loop_lag_ms,
            min_tenure_s=config.leader.min_tenure_s,
        ),
        replace_voter_after_s=config.voters.replace_after_s,
        limits=config.replicated_limits,
        task_defaults=ClusterDefaults(round(timeouts.attempt_s * 1000), config.failures.retry.rule, config.queues),
        placement=placement,
        policy=policy,
        policies=policies,
        recoveries=recoveries,
        free_space_floor_bytes=config.limits.free_disk_bytes,
    )


def resolve_recoveries(config: ClusterConfig, installed: Mapping[str, RecoveryStrategy]) -> dict[str, RecoveryStrategy]:
    """Map failure types to their configured recovery plugins. Raises ConfigError if one is not installed."""
    chosen: dict[str, RecoveryStrategy] = {}
    for failure in FAILURE_TYPES:
        name = getattr(config.failures.recovery, failure)
        if name and name not in installed:
            message = f"unknown recovery plugin {name!r} (installed: {', '.join(installed) or 'none'})"
            fix = "install the plugin, or remove the key to use the built-in behavior"
            raise ConfigError([config.source.problem(f"failures.recovery.{failure}", message, fix)])
        if name:
            chosen[failure] = installed[name]
    return chosen


def resolve_policy(config: ClusterConfig, installed: Mapping[str, PriorityPolicy]) -> PriorityPolicy | None:
    """Return the configured priority policy, if any. Raises ConfigError if it is not installed."""
    if config.priority_policy is None:
        return None
    found = installed.get(config.priority_policy)
    if found is not None:
        return found
    message = f"unknown priority policy {config.priority_policy!r} (installed: {', '.join(installed) or 'none'})"
    fix = "install the plugin, or remove the key to use the built-in policy"
    raise ConfigError([config.source.problem("priority_policy", message, fix)])


def resolve_placement(config: ClusterConfig, plugins: Mapping[str, Strategy]) -> PlacementPolicy:
    """Build the placement settings. Raises ConfigError if the default strategy is unknown."""
    strategy, weights = config.placement.strategy, config.placement.weights
    placement = PlacementPolicy(
        strategy, Weights(weights.capability, weights.performance, weights.availability), dict(plugins)
    )
    if placement.has_strategy(strategy):
        return placement
    message = f"unknown placement strategy: got {strategy!r}, expected one of {', '.join(placement.names)}"
    fix = "choose one of these strategies or install the plugin"
    raise ConfigError([config.source.problem("placement.strategy", message, fix)])


def peer_descriptor(
    config: ClusterConfig,
    peer_id: str,
    host: HostResources,
    manifest: HandlerManifest,
    threads: int,
    strategies: Iterable[str],
) -> PeerDescriptor:
    """Build the information that the peer advertises. `cpu` and `memory` default to the host's resources."""
    peer = config.peer(peer_id)
    resources = {CPU: int(host.cpus * SCALE), MEMORY: host.memory_bytes * SCALE}
    resources |= {name: parse_amount(name, amount) for name, amount in peer.resources.items()}
    async_slots = min(config.workers_of(peer_id).max_async, MAX_SLOTS - threads) if manifest.has_async else 0
    return PeerDescriptor(
        http=f"{config.http_scheme}://{peer.http}",
        slots=threads + async_slots,
        handlers=manifest.names(),
        region=peer.region,
        capabilities=peer.capabilities,
        version=VERSION,
        declared=manifest.declarations,
        resources=resources,
        labels=peer.labels,
        cost=round(peer.cost * SCALE),
        strategies=tuple(sorted(strategies)),
        threads=threads,
        async_slots=async_slots,
        versions=manifest.versions(),
    )


def http_settings(
    config: ClusterConfig,
    peer: PeerSettings,
    tokens: Mapping[str, str],
    handlers: Mapping[str, Declaration],
    shards: ShardSettings = UNSHARDED,
) -> HttpSettings:
    limits = config.limits
    return HttpSettings(
        region=peer.region,
        peer_regions={other.id: other.region for other in config.group_of(peer.me)},
        peer_urls={other.id: f"{config.http_scheme}://{other.http}" for other in config.group_of(peer.me)},
        placement=peer.placement,
        request_timeout_s=config.timeouts.request_s,
        attempt_timeout_s=config.timeouts.attempt_s,
        retry=config.failures.retry.rule,
        queues=config.queues,
        handlers=handlers,
        host_names=frozenset([*config.host_names, *(peer.http.host.lower() for peer in config.peers)]),
        requires_auth=config.http_requires_auth,
        tokens=tokens,
        principals=principal_permissions(config),
        join_issuer=JoinBundleIssuer(config, peer.me),
        shards=shards,
        limits=HttpLimits(
            args_bytes=limits.args_bytes,
            request_bytes=limits.request_bytes,
            request_tasks=limits.request_tasks,
            connections=limits.connections,
            files=file_budget(config, peer.me),
            pending_per_address=limits.connections_per_address,
            pre_auth_s=limits.pre_auth_s,
            header_bytes=limits.header_bytes,
        ),
    )


def shard_settings(
    config: ClusterConfig, peer_id: str, tls: Callable[[], ssl.SSLContext] | None, *, bootstrap: bool
) -> ShardSettings:
    peers = {
        shard: tuple(ShardPeerInfo(peer.id, f"{config.http_scheme}://{peer.http}") for peer in config.peers_in(shard))
        for shard in config.shards
    }
    return ShardSettings(
        local=config.shard_of(peer_id), map=config.shard_map, peers=peers, tls=tls, bootstrap=bootstrap
    )


def file_budget(config: ClusterConfig, peer_id: str) -> FileBudget:
    """Count the links and processes that a peer may need. Each worker thread can have a process of its own."""
    workers = worker_settings(config, peer_id, detect_resources(), DEFAULT_LOGGING)
    return FileBudget(len(config.group_of(peer_id)), workers.max_workers)


def transport_settings(config: ClusterConfig, peer_id: str) -> TransportSettings:
    peer = config.peer(peer_id)
    raft = peer.bind_address(peer.raft)
    return TransportSettings(me=peer_id, listen=(raft.host, raft.port), handshake_timeout_s=config.limits.pre_auth_s)


def worker_settings(config: ClusterConfig, peer_id: str, host: HostResources, logging: LogSettings) -> WorkerSettings:
    workers = config.workers_of(peer_id)
    return WorkerSettings(
        min_threads=workers.min,
        max_threads=workers.effective_max(default_max_threads(host)),
        max_async=workers.max_async,
        max_processes=workers.processes or math.ceil(host.cpus),
        recycle_after_tasks=workers.recycle_after_tasks,
        recycle_above_bytes=workers.recycle_above_bytes,
        unresponsive_s=workers.unresponsive_s,
        result_max_bytes=config.limits.result_bytes,
        staging=staging_settings(config),
        logging=logging,
        task_logs=task_log_settings(config, peer_id),
        endpoints=local_endpoints(config, peer_id),
        ca=None if config.tls is None else str(config.tls.ca.absolute()),
    )


def local_endpoints(config: ClusterConfig, peer_id: str) -> tuple[str, ...]:
    """Return the URLs of the peers in the cluster file, starting with the given one."""
    peers = sorted(config.peers, key=lambda peer: peer.id != peer_id)
    return tuple(f"{config.http_scheme}://{peer.http}" for peer in peers)


def task_log_settings(config: ClusterConfig, peer_id: str) -> TaskLogSettings:
    limits = config.limits
    return TaskLogSettings(
        directory=str(config.peer(peer_id).data.absolute() / DIRECTORY_NAME),
        line_bytes=limits.task_log_line_bytes,
        attempt_bytes=min(limits.task_log_attempt_bytes, limits.task_log_total_bytes),
        total_bytes=limits.task_log_total_bytes,
    )


def staging_settings(config: ClusterConfig) -> StagingSettings:
    """Build the limits and defaults for the tasks that handlers submit and the values that they write.

    Handlers get the same limits and defaults as HTTP clients.
    """
    return StagingSettings(
        args_max_bytes=config.limits.args_bytes,
        attempt_timeout_ms=round(config.timeouts.attempt_s * 1000),
        value_max_bytes=config.limits.kv_value_bytes,
        checkpoint_max_bytes=config.limits.checkpoint_bytes,
        principals=principal_permissions(config),
        retry=config.failures.retry.rule,
        queues=config.queues,
    )


def principal_permissions(config: ClusterConfig) -> dict[str, Permissions]:
    """Return the permissions of each principal in the cluster file."""
    return {name: _to_permissions(principal) for name, principal in config.principals.items()}


def _to_permissions(principal: PrincipalConfig) -> Permissions:
    return Permissions(
        None if principal.namespaces is None else frozenset(principal.namespaces),
        PERMISSIONS
        if principal.permissions is None
        else frozenset(permission for permission in PERMISSIONS if permission in principal.permissions),
    )
