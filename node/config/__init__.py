"""The cluster file: a YAML description of the whole cluster, shared by all peers.

The file is validated before anything starts. All problems are reported together, each with its line, key and a
suggested fix.
"""

from quorate.consensus.protocol.config import LimitsConfig, TimeoutsConfig
from quorate.node.config.loader import load, validate
from quorate.node.config.model import (
    Address,
    ClusterConfig,
    PeerConfig,
    PlacementConfig,
    ShardConfig,
    TlsConfig,
    TokensConfig,
)
from quorate.node.config.source import ConfigError, ConfigProblem
from quorate.node.system.host import WorkersConfig

__all__ = [
    "Address",
    "ClusterConfig",
    "ConfigError",
    "ConfigProblem",
    "LimitsConfig",
    "PeerConfig",
    "PlacementConfig",
    "ShardConfig",
    "TimeoutsConfig",
    "TlsConfig",
    "TokensConfig",
    "WorkersConfig",
    "load",
    "validate",
]
