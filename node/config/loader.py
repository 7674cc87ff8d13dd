"""Load a cluster file into a `ClusterConfig`.

Invariant: a single pass collects all problems. No value is guessed or ignored, and only a file without errors produces
a configuration.
"""

import difflib
import os
import re
import typing
from pathlib import Path
from types import NoneType

import msgspec
from msgspec import structs

from quorate.conversion.strict_yaml import YamlValue
from quorate.node.config import files, validation
from quorate.node.config.errors import ConfigError, ConfigProblem
from quorate.node.config.model import Address, ClusterConfig
from quorate.node.config.source import ConfigSource, read

INTERNAL_FIELDS = frozenset({"source", "warnings"})
"""Fields of `ClusterConfig` that the loader sets. They are not keys of the file."""

_INVALID = object()
"""Sentinel that replaces an invalid value after its error has been recorded."""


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
    converter = _Converter(source, path.parent)
    config = converter.convert_struct(ClusterConfig, data, "")
    if converter.problems or not isinstance(config, ClusterConfig):
        raise ConfigError(_sort_by_line([*converter.problems, *_check_valid_sections(config, converter, source)]))
    return validate(structs.replace(config, source=source), peer_id)


def validate(config: ClusterConfig, peer_id: str | None = None) -> ClusterConfig:
    """Validate a configuration and return a copy with `warnings` set. Raises ConfigError if it is invalid."""
    problems, warnings = validation.check_config(config)
    if peer_id is not None:
        file_problems, file_warnings = files.check_files(config, peer_id)
        problems, warnings = [*problems, *file_problems], [*warnings, *file_warnings]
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
    invalid_sections = {_section(problem.key) for problem in converter.problems}
    if "tls" in invalid_sections:
        config = structs.replace(config, insecure=True)  # TLS is configured, so do not also report it as missing.
    if invalid_sections & {"peers", "shards", "default_shard"}:
        invalid_sections |= {"shards", "default_shard"}  # These sections refer to each other.
    problems, _ = validation.check_config(
        structs.replace(config, source=_renumber_peers(source, converter.valid_peers))
    )
    relevant = [
        problem
        for problem in problems
        if _section(problem.key) not in invalid_sections - {"peers"} and problem.key != "peers"
    ]
    return [
        structs.replace(problem, key=_restore_peer_index(problem.key, converter.valid_peers)) for problem in relevant
    ]


def _renumber_peers(source: ConfigSource, valid_peers: list[int]) -> ConfigSource:
    """Adjust the line numbers of the `peers[n]` keys after invalid entries have been dropped from the peer list."""
    lines = {key: line for key, line in source.lines.items() if not key.startswith("peers[")}
    for new, old in enumerate(valid_peers):
        prefix = f"peers[{old}]"
        lines |= {
            f"peers[{new}]{key.removeprefix(prefix)}": line
            for key, line in source.lines.items()
            if key.startswith(prefix)
        }
    return ConfigSource(source.file, lines)


def _restore_peer_index(key: str, valid_peers: list[int]) -> str:
    return re.sub(r"^peers\[(\d+)\]", lambda match: f"peers[{valid_peers[int(match[1])]}]", key)


def _section(key: str) -> str:
    return re.split(r"[.\[]", key, maxsplit=1)[0]


def _sort_by_line(problems: list[ConfigProblem]) -> list[ConfigProblem]:
    return sorted(problems, key=lambda problem: problem.line)


class _Converter:
    def __init__(self, source: ConfigSource, directory: Path) -> None:
        self.problems: list[ConfigProblem] = []
        self.valid_peers: list[int] = []
        """Indexes of the entries in the file's `peers` list that are valid."""
        self._source = source
        self._directory = directory

    def convert_struct(self, kind: type[msgspec.Struct], data: YamlValue, key_path: str) -> object:
        if not isinstance(data, dict):
            return self._report(
                key_path,
                f"got {_format_value(data)}, expected `key: value` lines",
                f"use the keys {_format_keys(kind)}",
            )
        fields = {field.name: field for field in structs.fields(kind) if field.name not in INTERNAL_FIELDS}
        values: dict[str, object] = {}
        for name, value in data.items():
            key = f"{key_path}.{name}" if key_path else name
            field = fields.get(name)
            if field is None:
                self._report_unknown_key(key, name, list(fields))
            elif value is None and not field.required:
                continue  # An empty value selects the default.
            else:
                values[name] = self._convert(field.type, value, key)
        for name, field in fields.items():
            key = f"{key_path}.{name}" if key_path else name
            if field.required and name not in data:
                values[name] = self._report(
                    key, "required key is missing", f"add `{name}: ...` as shown in cluster.example.yaml"
                )
            elif values.get(name) is _INVALID and not field.required:
                del values[name]
        return _INVALID if _INVALID in values.values() else kind(**values)

    def _convert(self, kind: object, data: YamlValue, key: str) -> object:
        kind = _without_none(kind)
        if kind is Address:
            return self._convert_address(data, key)
        if kind is Path:
            return self._convert_path(data, key)
        if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
            return self.convert_struct(kind, data, key)
        if typing.get_origin(kind) is tuple:
            return self._convert_list(typing.get_args(kind)[0], data, key)
        if typing.get_origin(kind) is dict:
            name_kind, item_kind = typing.get_args(kind)
            return self._convert_mapping(name_kind, item_kind, data, key)
        try:
            return msgspec.convert(data, kind)
        except msgspec.ValidationError:
            return self._report(
                key, f"got {_format_value(data)}, expected {_describe_type(kind)}", f"write {_describe_type(kind)}"
            )

    def _convert_list(self, kind: object, data: YamlValue, key: str) -> object:
        if not isinstance(data, list):
            return self._report(key, f"got {_format_value(data)}, expected a list", "write one `- item` per line")
        items = [self._convert(kind, item, f"{key}[{index}]") for index, item in enumerate(data)]
        if key == "peers":
            self.valid_peers = [index for index, item in enumerate(items) if item is not _INVALID]
        return tuple(item for item in items if item is not _INVALID)

    def _convert_mapping(self, name_kind: object, kind: object, data: YamlValue, key: str) -> object:
        if not isinstance(data, dict):
            return self._report(
                key, f"got {_format_value(data)}, expected `name: value` lines", "write one entry per line"
            )
        items: dict[object, object] = {}
        for name, item in data.items():
            key_path = f"{key}.{name}"
            items[self._convert(name_kind, name, key_path)] = self._convert(
                kind, {} if item is None else item, key_path
            )
        return {name: item for name, item in items.items() if name is not _INVALID and item is not _INVALID}

    def _convert_address(self, data: YamlValue, key: str) -> object:
        match = (
            re.fullmatch(r"(\[[0-9a-fA-F:.]+\]|[A-Za-z0-9._-]+):([0-9]{1,5})", data) if isinstance(data, str) else None
        )
        if match is None or not 1 <= int(match[2]) <= 65535:
            fix = "write a host and a port from 1 to 65535, such as 127.0.0.1:7101"
            return self._report(key, f"got {_format_value(data)}, expected host:port", fix)
        return Address(match[1].strip("[]"), int(match[2]))

    def _convert_path(self, data: YamlValue, key: str) -> object:
        try:
            if isinstance(data, str) and data and b"\0" not in os.fsencode(data):
                return self._directory / Path(data).expanduser()
        except (RuntimeError, UnicodeEncodeError):
            pass  # An unknown `~user` or a lone surrogate.
        fix = "write a path, either absolute or relative to this file"
        return self._report(key, f"got {_format_value(data)}, expected a path", fix)

    def _report_unknown_key(self, key: str, name: str, known: list[str]) -> None:
        suggestions = difflib.get_close_matches(name, known, n=1)
        fix = (
            f"did you mean `{suggestions[0]}`? Otherwise remove the line"
            if suggestions
            else f"remove it; valid keys: {', '.join(known)}"
        )
        self._report(key, f"unknown key `{name}`", fix)

    def _report(self, key: str, message: str, fix: str) -> object:
        self.problems.append(self._source.problem(key, message, fix))
        return _INVALID


def _without_none(kind: object) -> object:
    rest = [part for part in typing.get_args(kind) if part is not NoneType]
    return rest[0] if NoneType in typing.get_args(kind) and len(rest) == 1 else kind


def _describe_type(kind: object) -> str:
    for meta in getattr(kind, "__metadata__", ()):
        if isinstance(meta, msgspec.Meta) and meta.description:
            return meta.description
    return "true or false" if kind is bool else f"a {getattr(kind, '__name__', kind)}"


def _format_keys(kind: type[msgspec.Struct]) -> str:
    return ", ".join(f"`{field.name}`" for field in structs.fields(kind) if field.name not in INTERNAL_FIELDS)


def _format_value(data: YamlValue) -> str:
    """Format a value for an error message, abbreviated and in YAML notation."""
    if data is None:
        return "nothing"
    if isinstance(data, bool):
        return str(data).lower()
    if isinstance(data, dict):
        return "a mapping"
    if isinstance(data, list):
        return "a list"
    shown = repr(data)
    return shown if len(shown) <= 60 else shown[:57] + "..."
