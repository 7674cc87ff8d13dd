"""The cluster file: one YAML file that describes the whole cluster, the same on every peer.

Law: it is validated as a whole before anything starts, and every problem is told at once with file, line, key and fix.
"""

from quorate.node.config.errors import ConfigError, ConfigProblem
from quorate.node.config.loader import load, validate
from quorate.node.config.model import (
    Address,
    ClusterConfig,
    LimitsConfig,
    PeerConfig,
    PlacementConfig,
    TimeoutsConfig,
    TlsConfig,
    TokensConfig,
    WeightsConfig,
    WorkersConfig,
)

__all__ = [
    "Address",
    "ClusterConfig",
    "ConfigError",
    "ConfigProblem",
    "LimitsConfig",
    "PeerConfig",
    "PlacementConfig",
    "TimeoutsConfig",
    "TlsConfig",
    "TokensConfig",
    "WeightsConfig",
    "WorkersConfig",
    "load",
    "validate",
]
