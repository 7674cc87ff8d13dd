"""Plug-ins: code of other packages that a peer finds by entry point and asks for advice.

Law: what a plug-in says is advice, or data of one operation; the replicated state never calls any, so peers with
different plug-ins never differ in state. All of a group are loaded when a peer starts, and one that cannot be used
keeps it from starting: better than placing, ordering or recovering in silence otherwise than was meant.

A package offers one so:

    [project.entry-points."quorate.strategies"]
    nearest-cache = "shop.placement:nearest_cache"
"""

import re
from collections.abc import Iterable
from importlib.metadata import EntryPoint, entry_points
from typing import Any, Final, NamedTuple

from quorate.scheduling.model.handler import signature_of
from quorate.scheduling.placement.strategies import BUILT_IN

NAME_PATTERN: Final = re.compile(r"[a-z0-9][a-z0-9._-]{0,62}", re.ASCII)
NAME_DESCRIPTION: Final = "1 to 63 of a-z, 0-9, `.`, `_` and `-`, beginning with a letter or digit"
MAX_PLUGINS: Final = 100
"""Of one group; their names travel with a peer's session."""


class PluginError(Exception):
    """A plug-in cannot be used; says whose it is, what is wrong and what to do."""


class PluginKind(NamedTuple):
    """What the plug-ins of a group are."""

    group: str
    description: str
    """In words, for errors: `a placement strategy`."""
    parameters: tuple[str, ...]
    """What it is called with, in words."""
    reserved_names: frozenset[str]
    """Names of the built-in ones."""
    method: str = ""
    """Called on an object of this method; "": the object itself is called."""


STRATEGIES: Final = PluginKind(
    group="quorate.strategies",
    description="a placement strategy",
    parameters=("the task wanted", "the candidates", "the weights"),
    reserved_names=frozenset(BUILT_IN),
)
"""See `scheduling.strategies.Strategy`."""


POLICIES: Final = PluginKind(
    group="quorate.policies",
    description="a policy of order",
    parameters=("the facts of a task",),
    reserved_names=frozenset({"built-in"}),
    method="head_start_ms",
)
"""See `scheduling.priority.Policy`."""


RECOVERIES: Final = PluginKind(
    group="quorate.recoveries",
    description="a recovery strategy",
    parameters=("the case of a failed attempt",),
    reserved_names=frozenset({"built-in"}),
    method="decide",
)
"""See `scheduling.recovery.Recovery`."""


STORAGES: Final = PluginKind(
    group="quorate.storages",
    description="a storage",
    parameters=(
        "the data folder",
        "the event loop",
        "what to call when tickets are durable",
        "what to call when it fails",
    ),
    reserved_names=frozenset({"folder"}),
)
"""See `node.storage.Opens`."""


KINDS: Final = (STRATEGIES, POLICIES, RECOVERIES, STORAGES)


def load(kind: PluginKind) -> dict[str, Any]:
    """The installed plug-ins of a group, by name in order. Raises BadPlugin."""
    return load_entry_points(kind, entry_points(group=kind.group))


def load_entry_points(kind: PluginKind, found: Iterable[EntryPoint]) -> dict[str, Any]:
    """Raises BadPlugin."""
    by_name: dict[str, EntryPoint] = {}
    for point in found:
        _check_name(kind, point)
        first = by_name.setdefault(point.name, point)
        if first is not point and first.value != point.value:
            raise PluginError(
                f"{kind.group} {point.name!r} is offered by {_package_name(first)} ({first.value}) and by {_package_name(point)} "
                f"({point.value}); uninstall one of them"
            )
    if len(by_name) > MAX_PLUGINS:
        raise PluginError(f"{kind.group}: got {len(by_name)} plug-ins, expected at most {MAX_PLUGINS}; uninstall some")
    return {name: _load_plugin(kind, by_name[name]) for name in sorted(by_name)}


def _check_name(kind: PluginKind, point: EntryPoint) -> None:
    if not NAME_PATTERN.fullmatch(point.name):
        raise PluginError(f"{kind.group}: {_package_name(point)} offers {point.name!r}; a name is {NAME_DESCRIPTION}")
    if point.name in kind.reserved_names:
        raise PluginError(
            f"{kind.group}: {_package_name(point)} offers {point.name!r}, which is built in; it needs another name"
        )


def _load_plugin(kind: PluginKind, point: EntryPoint) -> Any:
    whose = f"{kind.group} {point.name!r} of {_package_name(point)} ({point.value})"
    try:
        plugin = point.load()
    except Exception as error:
        raise PluginError(f"{whose} cannot be loaded: {type(error).__name__}: {error}; mend or uninstall it") from error
    called = getattr(plugin, kind.method, None) if kind.method else plugin
    if not callable(called):
        expected = f"an object with the method {kind.method!r}" if kind.method else "a function"
        raise PluginError(f"{whose} is {type(plugin).__name__}; {kind.description} is {expected}")
    if not _accepts_arguments(called, len(kind.parameters)):
        raise PluginError(
            f"{whose} cannot be called with {len(kind.parameters)} arguments: {', '.join(kind.parameters)}"
        )
    return plugin


def _accepts_arguments(called: Any, count: int) -> bool:
    try:
        signature = signature_of(called)
    except (TypeError, ValueError):
        return True  # written in C: it does not say
    try:
        signature.bind(*[None] * count)
    except TypeError:
        return False
    return True


def _package_name(point: EntryPoint) -> str:
    return point.dist.name if point.dist is not None else "an unnamed package"
