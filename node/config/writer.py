"""Serialize a configuration as a cluster file, omitting default values.

Invariant: loading the output yields the same configuration.
"""

import re
from pathlib import Path

import yaml
from msgspec import NODEFAULT, Struct, structs

from quorate.node.config.loader import INTERNAL_FIELDS
from quorate.node.config.model import Address, ClusterConfig

_UNQUOTED = re.compile(r"[A-Za-z/][A-Za-z0-9/._-]*")
"""Strings outside this pattern are always quoted, because YAML 1.1 and 1.2 may parse them differently."""


class _Dumper(yaml.SafeDumper):
    pass


def _represent_string(dumper: yaml.SafeDumper, text: str) -> yaml.ScalarNode:
    style = None if _UNQUOTED.fullmatch(text) else '"'
    return dumper.represent_scalar("tag:yaml.org,2002:str", text, style=style)


_Dumper.add_representer(str, _represent_string)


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
