"""Derive the settings of each peer component from the cluster file.

Invariant: a component receives whole sections, so a new key needs no change here.
"""

import math
import os
import ssl
from collections.abc import Callable, Mapping
from importlib.metadata import version
from typing import TYPE_CHECKING

from msgspec.structs import asdict

from quorate.api.shards import ShardPeerInfo
from quorate.consensus.protocol.commands import MAX_SLOTS, PeerDescriptor
from quorate.consensus.protocol.members import is_temporary
from quorate.consensus.replica.settings import PeerSettings
from quorate.node.admin.join_bundle import JoinBundleIssuer
from quorate.node.config import ClusterConfig, ConfigError
from quorate.node.config.model import PrincipalConfig
from quorate.node.disk import blobs
from quorate.node.handlers.effects import StagingSettings
from quorate.node.handlers.registry import DJANGO_MODULE, HandlerManifest
from quorate.node.http import HttpLimits, HttpSettings
from quorate.node.http.settings import UNSHARDED, ShardSettings
from quorate.node.security.authorization import PERMISSIONS, Permissions
from quorate.node.security.tokens import ReloadableTokens
from quorate.node.system import plugins
from quorate.node.system.build import BUILD, RUNTIME
from quorate.node.system.host import HostResources, default_max_threads, detect_resources
from quorate.node.system.logs import DEFAULT_LOGGING, LogSettings
from quorate.node.system.open_files import FileBudget
from quorate.node.task_logs.files import DIRECTORY_NAME
from quorate.node.transport.settings import TransportSettings
from quorate.node.workers.protocol.messages import WorkerSettings
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.placement.resources import CPU, MEMORY, SCALE, parse_amount
from quorate.scheduling.placement.strategies import BUILT_IN, PlacementPolicy

if TYPE_CHECKING:
    from quorate.node.security.tls import ReloadableTls

VERSION = version("quorate")


def load_plugins(config: ClusterConfig) -> plugins.Installed:
    """Load the installed plugins. Raises PluginError, or ConfigError if the cluster file names one that is missing."""
    installed = plugins.load()
    problems = []
    recoveries = asdict(config.failures.recovery)
    for key, kind, name in (
        ("placement.strategy", plugins.STRATEGIES, config.placement.strategy),
        ("priority_policy", plugins.POLICIES, config.priority_policy),
        ("storage", plugins.STORAGES, config.storage),
        *[(f"failures.recovery.{failure}", plugins.RECOVERIES, name) for failure, name in recoveries.items()],
    ):
        known = sorted([*installed[kind], *(BUILT_IN if kind is plugins.STRATEGIES else ())])
        if name and name not in known:
            message = f"got {name!r}, expected {kind.description} (installed: {', '.join(known) or 'none'})"
            fix = "install the plugin, or remove the key to use the built-in behavior"
            problems.append(config.source.problem(key, message, fix))
    if problems:
        raise ConfigError(problems)
    return installed


def peer_settings(config: ClusterConfig, peer_id: str, installed: plugins.Installed) -> PeerSettings:
    peer = config.peer(peer_id)
    recoveries = asdict(config.failures.recovery)
    return PeerSettings(
        **asdict(config.effective_timeouts),
        me=peer_id,
        voters=tuple(member.id for member in config.group_of(peer_id)),
        address=str(peer.raft or ""),
        cluster=config.cluster,
        shard=config.shard_of(peer_id),
        shard_map=config.shard_map,
        http=config.url_of(peer),
        region=peer.region,
        version=VERSION,
        build=BUILD,
        runtime=RUNTIME,
        auto_raise_level=config.raises_level,
        leadership=config.leader,
        replace_voter_after_s=config.voters.replace_after_s,
        limits=config.replicated_limits,
        task_defaults=config.task_defaults,
        placement=PlacementPolicy(config.placement.strategy, config.placement.weights, installed[plugins.STRATEGIES]),
        policy=installed[plugins.POLICIES].get(config.priority_policy or ""),
        policies=installed[plugins.POLICIES],
        recoveries={failure: installed[plugins.RECOVERIES][name] for failure, name in recoveries.items() if name},
        free_space_floor_bytes=config.limits.free_disk_bytes,
    )


def peer_descriptor(
    config: ClusterConfig, settings: PeerSettings, host: HostResources, manifest: HandlerManifest, threads: int
) -> PeerDescriptor:
    """Build the information that the peer advertises. `cpu` and `memory` default to the host's resources."""
    peer = config.peer(settings.me)
    resources = {CPU: int(host.cpus * SCALE), MEMORY: host.memory_bytes * SCALE}
    resources |= {name: parse_amount(name, amount) for name, amount in peer.resources.items()}
    async_slots = min(config.workers_of(peer.id).max_async, MAX_SLOTS - threads) if manifest.has_async else 0
    return PeerDescriptor(
        http=settings.http,
        slots=threads + async_slots,
        handlers=manifest.names(),
        region=peer.region,
        capabilities=peer.capabilities,
        version=VERSION,
        declared=manifest.declarations,
        resources=resources,
        labels=peer.labels,
        cost=round(peer.cost * SCALE),
        strategies=tuple(sorted(settings.placement.plugins)),
        threads=threads,
        async_slots=async_slots,
        versions=manifest.versions(),
        has_application=bool(config.modules) or not all(name.startswith("builtin.") for name in manifest.names()),
        application=_name_application(config.modules) if is_temporary(peer.id) else "",
    )


def _name_application(modules: tuple[str, ...]) -> str:
    """Name an application after its modules. All Django projects have the same module, but their own settings."""
    django_project = os.environ.get("DJANGO_SETTINGS_MODULE", DJANGO_MODULE)
    return " ".join(sorted({django_project if module == DJANGO_MODULE else module for module in modules}))


def http_settings(
    config: ClusterConfig, peer: PeerSettings, handlers: Mapping[str, Declaration], shards: ShardSettings = UNSHARDED
) -> HttpSettings:
    return HttpSettings(
        region=peer.region,
        peer_regions={other.id: other.region for other in config.group_of(peer.me)},
        peer_urls={other.id: config.url_of(other) for other in config.group_of(peer.me)},
        placement=peer.placement,
        request_timeout_s=config.timeouts.request_s,
        task_defaults=peer.task_defaults,
        handlers=handlers,
        host_names=frozenset([*config.host_names, *(peer.http.host.lower() for peer in config.peers if peer.http)]),
        requires_auth=config.http_requires_auth,
        tokens={} if config.tokens is None else ReloadableTokens(config.tokens.file),
        principals=principal_permissions(config),
        is_lone=config.is_lone,
        listed_peers=peer.voters,
        join_issuer=JoinBundleIssuer(config, peer.me),
        shards=shards,
        limits=HttpLimits(**asdict(config.limits), files=file_budget(config, peer.me)),
    )


def shard_settings(
    config: ClusterConfig, peer_id: str, tls: Callable[[], ssl.SSLContext] | None, *, bootstrap: bool
) -> ShardSettings:
    peers = {
        shard: tuple(ShardPeerInfo(peer.id, config.url_of(peer)) for peer in config.peers_in(shard))
        for shard in config.shards
    }
    return ShardSettings(
        local=config.shard_of(peer_id), map=config.shard_map, peers=peers, tls=tls, bootstrap=bootstrap
    )


def file_budget(config: ClusterConfig, peer_id: str) -> FileBudget:
    """Count the links and processes that a peer may need. Each worker thread can have a process of its own."""
    workers = worker_settings(config, peer_id, detect_resources(), DEFAULT_LOGGING)
    return FileBudget(len(config.group_of(peer_id)), workers.max_workers)


def transport_settings(config: ClusterConfig, peer_id: str, tls: "ReloadableTls | None") -> TransportSettings:
    peer = config.peer(peer_id)
    addresses = {other.id: other.raft for other in config.group_of(peer_id) if other != peer and other.raft}
    return TransportSettings(peer.raft and peer.bind_address(peer.raft), addresses, tls, config.limits.pre_auth_s)


def worker_settings(config: ClusterConfig, peer_id: str, host: HostResources, logging: LogSettings) -> WorkerSettings:
    workers = config.workers_of(peer_id)
    return WorkerSettings(
        **asdict(workers),
        max_threads=workers.max or max(workers.min, default_max_threads(host)),
        max_processes=workers.processes or math.ceil(host.cpus),
        staging=StagingSettings(config.limits, config.task_defaults, principal_permissions(config)),
        logging=logging,
        task_log_directory=str(config.peer(peer_id).data.absolute() / DIRECTORY_NAME),
        blob_directory=str(config.peer(peer_id).data.absolute() / blobs.DIRECTORY_NAME),
        endpoints=local_endpoints(config, peer_id),
        ca=None if config.tls is None else str(config.tls.ca.absolute()),
        stops_last_worker=config.small_device,
    )


def local_endpoints(config: ClusterConfig, peer_id: str) -> tuple[str, ...]:
    """Return the URLs of the peers in the cluster file, starting with the given one."""
    others = [config.url_of(peer) for peer in config.peers if peer.id != peer_id]
    return config.local_url_of(config.peer(peer_id)), *others


def principal_permissions(config: ClusterConfig) -> dict[str, Permissions]:
    """Return the permissions of each principal in the cluster file."""
    return {name: _to_permissions(principal) for name, principal in config.principals.items()}


def _to_permissions(principal: PrincipalConfig) -> Permissions:
    namespaces = None if principal.namespaces is None else frozenset(principal.namespaces)
    return Permissions(namespaces, PERMISSIONS if principal.permissions is None else frozenset(principal.permissions))
