"""The configuration of a worker (a temporary peer), which has no cluster file.

Invariants:
- A worker gets the settings that all peers must share from the peer through which it joins, and cannot change them.
- Its own settings are validated like those of a cluster file.
- The settings that it receives name no file, address or credential of another peer.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec
import yaml
from msgspec.structs import replace

from quorate.consensus.protocol.commands import Limits
from quorate.node.config.loader import convert, dump_config
from quorate.node.config.lone_peer import PEER_KEYS, SOURCE, assign
from quorate.node.config.model import ClusterConfig, ShardConfig
from quorate.node.config.source import ConfigError

OWN_SETTINGS = (
    *sorted(PEER_KEYS),
    "workers",
    "limits",
    "queues",
    "timeouts.shutdown_s",
    "http_allow",
    "builtin_shell",
    "insecure",
)
"""The keys and sections that a worker may set."""
_CLUSTER_LIMITS = frozenset({*Limits.__struct_fields__, "history_days", "failure_days"})
_PLACEHOLDER_ID = "worker"
"""Stands for the worker during validation, because a cluster file cannot list the ID of a temporary peer."""


def dump_shared_settings(config: ClusterConfig) -> str:
    """Return the part of a cluster file that workers need."""
    shared = ClusterConfig(
        cluster=config.cluster,
        peers=(),
        shards=config.shards,
        default_shard=config.default_shard,
        workers=config.workers,
        placement=config.placement,
        failures=config.failures,
        queues=config.queues,
        priority_policy=config.priority_policy,
        limits=config.limits,
        timeouts=config.effective_timeouts,
        builtin_shell=config.builtin_shell,
        http_allow=config.http_allow,
        principals=config.principals,
    )
    return dump_config(shared)


def configure(modules: Sequence[str], settings: Mapping[str, str], shared: str = "cluster: unknown") -> ClusterConfig:
    """Build and validate a configuration whose only peer is the worker. Raises ConfigError.

    Args:
        modules: The modules that define handlers.
        settings: Values in YAML notation, by the dotted path of their key in a cluster file.
        shared: The result of `dump_shared_settings`. Without it, this checks the options before the worker joins.
    """
    peer: dict[str, Any] = {"id": _PLACEHOLDER_ID, "data": "."}
    document = yaml.safe_load(shared) | {"peers": [peer], "modules": list(modules), "feature_level": "manual"}
    for key, text in settings.items():
        _check_key(key)
        assign(peer if key.partition(".")[0] in PEER_KEYS else document, key, text)
    # The validation would require the peers of every shard.
    shards = msgspec.convert(document.pop("shards", {}), dict[str, ShardConfig])
    default_shard = document.pop("default_shard", None)
    config = convert(document, SOURCE, Path.cwd(), None)
    return replace(config, shards=shards, default_shard=default_shard, warnings=())


def _check_key(key: str) -> None:
    is_own = any(key == own or key.startswith(f"{own}.") for own in OWN_SETTINGS)
    if key == "limits" or (key.startswith("limits.") and key.removeprefix("limits.") in _CLUSTER_LIMITS):
        raise ConfigError([SOURCE.problem(key, "this limit applies to the whole cluster", "set it on the voters")])
    if not is_own:
        fix = f"use a key in {', '.join(OWN_SETTINGS)}, such as `workers.max`; all others come from the voters"
        raise ConfigError([SOURCE.problem(key, "a worker does not have this setting", fix)])


def identify(config: ClusterConfig, peer_id: str, shard: str, data: Path) -> ClusterConfig:
    """Give the worker in a result of `configure` its ID, its shard and its data directory."""
    (peer,) = config.peers
    return replace(config, peers=(replace(peer, id=peer_id, shard=shard or None, data=data),))
