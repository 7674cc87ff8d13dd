"""The cluster file: a YAML description of the whole cluster, shared by all peers.

The file is validated before anything starts. All problems are reported together, each with its line, key and a
suggested fix.
"""

from quorate.node.config.loader import load, validate
from quorate.node.config.model import Address, ClusterConfig, PeerConfig, TlsConfig
from quorate.node.config.source import ConfigError

__all__ = ["Address", "ClusterConfig", "ConfigError", "PeerConfig", "TlsConfig", "load", "validate"]
