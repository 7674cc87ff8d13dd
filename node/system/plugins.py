"""Discover and validate plugins, which packages register as entry points.

    [project.entry-points."quorate.strategies"]
    nearest-cache = "shop.placement:nearest_cache"

Invariants:
- The state machine never calls a plugin, so peers with different plugins still have identical state. Plugin output is
  either advisory or stored in a command.
- All plugins load at startup. An invalid plugin prevents startup instead of silently changing behavior.
"""

import re
import sys
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import lru_cache
from importlib.metadata import EntryPoint, entry_points
from typing import Any, Final, NamedTuple

from quorate.errors import QuorateError
from quorate.scheduling.model.handler import signature_of
from quorate.scheduling.placement.strategies import BUILT_IN

NAME_PATTERN: Final = re.compile(r"[a-z0-9][a-z0-9._-]{0,62}", re.ASCII)
NAME_DESCRIPTION: Final = "1 to 63 lowercase letters, digits, `.`, `_` or `-`, starting with a letter or digit"
MAX_PLUGINS: Final = 100
"""Maximum number of plugins of each kind. Peers publish plugin names in the Raft log, so the list must be bounded."""


class PluginError(QuorateError):
    """A plugin is invalid. The message names its package and suggests a fix."""


class PluginKind(NamedTuple):
    """The interface that plugins in one entry point group must implement."""

    group: str
    description: str
    """Description for error messages, such as "a placement strategy"."""
    parameters: tuple[str, ...]
    """Descriptions of the positional arguments that the plugin must accept."""
    reserved_names: frozenset[str]
    """Names of the built-in implementations."""
    method: str = ""
    """Name of the required method, or "" if the plugin itself must be callable."""


STRATEGIES: Final = PluginKind(
    group="quorate.strategies",
    description="a placement strategy",
    parameters=("request", "candidates", "weights"),
    reserved_names=frozenset(BUILT_IN),
)


POLICIES: Final = PluginKind(
    group="quorate.policies",
    description="a priority policy",
    parameters=("priority inputs",),
    reserved_names=frozenset({"built-in"}),
    method="priority_offset_ms",
)


RECOVERIES: Final = PluginKind(
    group="quorate.recoveries",
    description="a recovery strategy",
    parameters=("failure context",),
    reserved_names=frozenset({"built-in"}),
    method="decide",
)


STORAGES: Final = PluginKind(
    group="quorate.storages",
    description="a storage backend",
    parameters=("directory", "loop", "on_flushed", "on_failed"),
    reserved_names=frozenset({"directory"}),
)


KINDS: Final = (STRATEGIES, POLICIES, RECOVERIES, STORAGES)
Installed = Mapping[PluginKind, dict[str, Any]]
"""The plugins of each kind, by name."""


def any_installed() -> bool:
    return bool(_find_installed(tuple(sys.path)))


@lru_cache(maxsize=1)
def _find_installed(_search_path: tuple[str, ...]) -> list[EntryPoint]:
    """Return the plugins of all kinds. Each search reads the metadata of every installed package, which is slow."""
    found = entry_points()
    return [entry_point for kind in KINDS for entry_point in found.select(group=kind.group)]


def load() -> Installed:
    """Load the installed plugins, sorted by name. Raises PluginError."""
    found = _find_installed(tuple(sys.path))
    return {kind: load_entry_points(kind, [each for each in found if each.group == kind.group]) for kind in KINDS}


def load_entry_points(kind: PluginKind, candidates: Iterable[EntryPoint]) -> dict[str, Any]:
    """Validate and load the given entry points. Raises PluginError."""
    by_name: dict[str, EntryPoint] = {}
    for entry_point in candidates:
        first = by_name.setdefault(entry_point.name, entry_point)
        if first.value != entry_point.value:
            raise PluginError(
                f"{_describe(kind, entry_point)} conflicts with {_describe(kind, first)}; uninstall one of them"
            )
    if len(by_name) > MAX_PLUGINS:
        raise PluginError(f"{kind.group}: got {len(by_name)} plugins, expected at most {MAX_PLUGINS}; uninstall some")
    return {name: _load_plugin(kind, by_name[name]) for name in sorted(by_name)}


def _load_plugin(kind: PluginKind, entry_point: EntryPoint) -> Any:
    label = _describe(kind, entry_point)
    if not NAME_PATTERN.fullmatch(entry_point.name):
        raise PluginError(f"{label} has an invalid name; use {NAME_DESCRIPTION}")
    if entry_point.name in kind.reserved_names:
        raise PluginError(f"{label} has a name which is built in; rename the plugin")
    try:
        plugin = entry_point.load()
    except Exception as error:
        raise PluginError(f"{label} cannot be loaded: {type(error).__name__}: {error}; fix or uninstall it") from error
    function = getattr(plugin, kind.method, None) if kind.method else plugin
    if not callable(function):
        expected = f"an object with the method {kind.method!r}" if kind.method else "a function"
        raise PluginError(f"{label} has type {type(plugin).__name__}; {kind.description} must be {expected}")
    with suppress(TypeError, ValueError):  # C functions may not expose a signature.
        signature = signature_of(function)
        try:
            signature.bind(*kind.parameters)
        except TypeError:
            arguments = ", ".join(kind.parameters)
            raise PluginError(f"{label} cannot be called with {len(kind.parameters)} arguments: {arguments}") from None
    return plugin


def _describe(kind: PluginKind, entry_point: EntryPoint) -> str:
    package = entry_point.dist.name if entry_point.dist is not None else "an unnamed package"
    return f"{kind.group} {entry_point.name!r} of {package} ({entry_point.value})"
