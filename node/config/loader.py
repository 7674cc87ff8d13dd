"""Load a cluster file into a `ClusterConfig`, and write one.

Invariants:
- Only a file without errors produces a configuration.
- Loading the output of `dump_config`, which omits default values, yields the same configuration.
"""

import os
import re
from contextlib import suppress
from pathlib import Path

import yaml
from msgspec import NODEFAULT, Struct, structs

from quorate.conversion.settings import SettingsConverter, format_value
from quorate.node.config import files, validation
from quorate.node.config.model import Address, ClusterConfig
from quorate.node.config.source import EXAMPLE, ConfigError, ConfigProblem, ConfigSource, read

INTERNAL_FIELDS = frozenset({"source", "warnings"})
"""Fields of `ClusterConfig` that the loader sets. They are not keys of the file."""
_ADDRESS = re.compile(r"(\[[0-9a-fA-F:.]+\]|[A-Za-z0-9._-]+):[0-9]{1,5}")
_PEER_KEY = re.compile(r"^peers\[(\d{1,9})\]")


def load(path: Path | str, peer_id: str | None = None) -> ClusterConfig:
    """Load and validate a cluster file.

    Args:
        path: Path of the cluster file.
        peer_id: If given, also check that this peer is listed and that its certificate, key, tokens and data directory
            are usable.

    Raises:
        ConfigError: The file is invalid. The error lists all problems.
    """
    path = Path(path).absolute()
    data, source = read(path)
    return convert(data, source, path.parent, peer_id)


def convert(data: object, source: ConfigSource, directory: Path, peer_id: str | None) -> ClusterConfig:
    """Like `load`, for the contents of a cluster file whose paths are relative to `directory`."""
    converter = _Converter(directory)
    config = converter.convert_struct(ClusterConfig, data, "")
    if converter.problems or not isinstance(config, ClusterConfig):
        problems = source.locate(converter.problems) + _check_valid_sections(config, converter, source)
        raise ConfigError(_sort_by_line(problems))
    return validate(structs.replace(config, source=source), peer_id)


def validate(config: ClusterConfig, peer_id: str | None = None) -> ClusterConfig:
    """Validate a configuration and return a copy with `warnings` set. Raises ConfigError if it is invalid."""
    problems, warnings = validation.check_config(config)
    if peer_id is not None:
        file_problems, file_warnings = files.check_files(config, peer_id)
        problems = [*problems, *file_problems]
        warnings = [*warnings, *file_warnings]
    if problems:
        raise ConfigError(_sort_by_line(problems))
    return structs.replace(config, warnings=tuple(_sort_by_line(warnings)))


def _check_valid_sections(config: object, converter: "_Converter", source: ConfigSource) -> list[ConfigProblem]:
    """Run the checks that compare several settings, even though some values in the file are invalid.

    Each invalid value has been replaced by its default. Errors in a section that contains such a value are dropped,
    because they could describe a value that the user never wrote.
    """
    if not isinstance(config, ClusterConfig):
        return []
    valid_peers = converter.valid_items.get("peers", [])
    invalid_sections = {_section(key) for key, _, _ in converter.problems}
    if "tls" in invalid_sections:
        config = structs.replace(config, insecure=True)  # TLS is configured, so do not also report it as missing.
    if invalid_sections & {"peers", "shards", "default_shard"}:
        invalid_sections |= {"shards", "default_shard"}  # These sections refer to each other.
    problems, _ = validation.check_config(structs.replace(config, source=_renumber_peers(source, valid_peers)))
    return [
        structs.replace(problem, key=_PEER_KEY.sub(lambda match: f"peers[{valid_peers[int(match[1])]}]", problem.key))
        for problem in problems
        if _section(problem.key) not in invalid_sections - {"peers"} and problem.key != "peers"
    ]


def _renumber_peers(source: ConfigSource, valid_peers: list[int]) -> ConfigSource:
    """Adjust the line numbers of the `peers[n]` keys after invalid entries have been dropped from the peer list."""
    lines = {key: line for key, line in source.lines.items() if not _PEER_KEY.match(key)}
    for key, line in source.lines.items():
        if (match := _PEER_KEY.match(key)) and int(match[1]) in valid_peers:
            lines[f"peers[{valid_peers.index(int(match[1]))}]{key[match.end() :]}"] = line
    return ConfigSource(source.file, lines)


def _section(key: str) -> str:
    return re.split(r"[.\[]", key, maxsplit=1)[0]


def _sort_by_line(problems: list[ConfigProblem]) -> list[ConfigProblem]:
    return sorted(problems, key=lambda problem: problem.line)


class _Converter(SettingsConverter):
    """Also converts addresses, and paths that are relative to the file's directory."""

    def __init__(self, directory: Path) -> None:
        super().__init__(EXAMPLE, INTERNAL_FIELDS)
        self._directory = directory

    def _convert(self, kind: object, data: object, key: str) -> object:
        if kind is Address:
            return self._convert_address(data, key)
        return self._convert_path(data, key) if kind is Path else super()._convert(kind, data, key)

    def _convert_address(self, data: object, key: str) -> object:
        if not isinstance(data, str) or not _ADDRESS.fullmatch(data) or not 1 <= Address.parse(data).port <= 65535:
            fix = "write a host and a port from 1 to 65535, such as 127.0.0.1:7101"
            return self._report(key, f"got {format_value(data)}, expected host:port", fix)
        return Address.parse(data)

    def _convert_path(self, data: object, key: str) -> object:
        with suppress(RuntimeError, UnicodeEncodeError):  # An unknown `~user` or a lone surrogate.
            if isinstance(data, str) and data and b"\0" not in os.fsencode(data):
                return self._directory / Path(data).expanduser()
        fix = "write a path, either absolute or relative to this file"
        return self._report(key, f"got {format_value(data)}, expected a path", fix)


_UNQUOTED = re.compile(r"[A-Za-z/][A-Za-z0-9/._-]*")
"""Strings outside this pattern are always quoted, because YAML 1.1 and 1.2 may parse them differently."""


class _Dumper(yaml.SafeDumper):
    def represent_scalar(self, tag: str, value: str, style: str | None = None) -> yaml.ScalarNode:
        needs_quotes = tag == "tag:yaml.org,2002:str" and not _UNQUOTED.fullmatch(value)
        return super().represent_scalar(tag, value, '"' if needs_quotes else style)


def dump_config(config: ClusterConfig) -> str:
    return yaml.dump(_to_builtins(config), Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=120)


def _to_builtins(value: object) -> object:
    if isinstance(value, Address | Path):
        return str(value)
    if isinstance(value, Struct):
        return {
            field.name: _to_builtins(getattr(value, field.name))
            for field in structs.fields(value)
            if field.name not in INTERNAL_FIELDS and getattr(value, field.name) != _default(field)
        }
    if isinstance(value, tuple):
        return [_to_builtins(item) for item in value]
    if isinstance(value, dict):
        return {name: _to_builtins(item) for name, item in value.items()}
    return value


def _default(field: structs.FieldInfo) -> object:
    return field.default if field.default_factory is NODEFAULT else field.default_factory()
