"""The configuration of a lone peer, which `quorate peer --data` builds from its options instead of a cluster file.

The peer records that configuration in its data directory, so that other commands need only the directory.

Invariants:
- The options are a shorthand for a cluster file, and are validated like one.
- The configuration has a token file, so a TCP port never serves a caller without a token.
- The peer never reads the record. Only its options determine its settings.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from quorate.connections.unix import SOCKET_NAME
from quorate.conversion.strict_yaml import StrictYamlError, parse
from quorate.node.config.loader import convert, dump_config, load
from quorate.node.config.model import ClusterConfig, TokensConfig
from quorate.node.config.source import ConfigError, ConfigSource
from quorate.node.system.private_files import write_file

CLUSTER, PEER_ID = "local", "a"
SOURCE = ConfigSource("command line")
"""This source has no directory, so modules are searched in the working directory."""
RECORD_NAME = "generated-cluster.yaml"
TOKENS_NAME = "tokens.yaml"
_HEADER = "# The settings of the last start, for other commands. `quorate peer --data` overwrites this file.\n"
PEER_KEYS = frozenset({"capabilities", "cost", "labels", "region", "resources"})
_CLUSTER_ONLY_KEYS = frozenset({"peers", "shards", "default_shard"})
_LOOPBACK_OF_WILDCARD = {"0.0.0.0": "127.0.0.1", "[::]": "[::1]"}


def configure(
    data: Path,
    modules: Sequence[str] = (),
    settings: Mapping[str, str] = {},
    *,
    socket: Path | None = None,
    http: str = "",
) -> ClusterConfig:
    """Build and validate the configuration of a lone peer. Raises ConfigError.

    Args:
        data: The data directory.
        modules: The modules that define handlers.
        settings: Values in YAML notation, by the dotted path of their key in a cluster file.
        socket: The path of the Unix socket, which is in the data directory by default.
        http: The `host:port` of a TCP port to listen on as well.
    """
    peer: dict[str, Any] = {"id": PEER_ID, "data": str(data), "socket": str(socket or data / SOCKET_NAME)}
    host, _, port = http.rpartition(":")
    if host in _LOOPBACK_OF_WILDCARD:
        peer |= {"http": f"{_LOOPBACK_OF_WILDCARD[host]}:{port}", "bind": host.strip("[]")}
    elif http:
        peer["http"] = http
    document: dict[str, Any] = {"cluster": CLUSTER, "peers": [peer], "modules": list(modules)}
    for key, text in settings.items():
        assign(peer if key.partition(".")[0] in PEER_KEYS else document, key, text)
    document["tokens"] = document.get("tokens") or {"file": str(data / TOKENS_NAME)}
    return convert(document, SOURCE, Path.cwd(), PEER_ID)


def assign(section: dict[str, Any], key: str, text: str) -> None:
    """Set a key, given as a dotted path, to a value in YAML notation. Raises ConfigError."""
    *parents, name = path = key.split(".")
    if path[0] in _CLUSTER_ONLY_KEYS:
        raise ConfigError([SOURCE.problem(key, "a lone peer does not have this setting", "write a cluster file")])
    if path[0] == "modules":
        raise ConfigError([SOURCE.problem(key, "this setting has its own option", "use --module")])
    for parent in parents:
        if not isinstance(section.setdefault(parent, {}), dict):
            raise ConfigError([SOURCE.problem(key, f"`{parent}` is not a section", "correct the key")])
        section = section[parent]
    try:
        section[name] = parse(f"value: {text}", example="")[0]["value"]
    except StrictYamlError as error:
        raise ConfigError([SOURCE.problem(key, message, fix) for _, _, message, fix in error.problems]) from error


def record(config: ClusterConfig) -> None:
    """Write a lone peer's configuration to its locked data directory, in a form that stays valid if that is moved."""
    (peer,) = config.peers

    def shorten(path: Path) -> Path:
        return path.relative_to(peer.data) if path.is_relative_to(peer.data) else path

    portable = replace(
        config,
        peers=(replace(peer, data=Path(), socket=peer.socket and shorten(peer.socket)),),
        tokens=config.tokens and TokensConfig(shorten(config.tokens.file)),
    )
    write_file(peer.data / RECORD_NAME, (_HEADER + dump_config(portable)).encode())


def load_file_or_directory(path: Path) -> ClusterConfig:
    """Load a cluster file, or the configuration of the lone peer whose data directory is `path`.

    A directory in which no lone peer has started yet has the default configuration. Raises ConfigError.
    """
    if not path.is_dir():
        return load(path)
    if not (path / RECORD_NAME).exists():
        return configure(path)
    return replace(load(path / RECORD_NAME), source=SOURCE)
