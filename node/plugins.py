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

from quorate.scheduling.handler import signature_of
from quorate.scheduling.strategies import BUILT_IN

NAME_FORM: Final = re.compile(r"[a-z0-9][a-z0-9._-]{0,62}", re.ASCII)
NAME_IN_WORDS: Final = "1 to 63 of a-z, 0-9, `.`, `_` and `-`, beginning with a letter or digit"
MOST: Final = 100
"""Of one group; their names travel with a peer's session."""


class BadPlugin(Exception):
    """A plug-in cannot be used; says whose it is, what is wrong and what to do."""


class Kind(NamedTuple):
    """What the plug-ins of a group are."""

    group: str
    what: str
    """In words, for errors: `a placement strategy`."""
    takes: tuple[str, ...]
    """What it is called with, in words."""
    taken: frozenset[str]
    """Names of the built-in ones."""
    method: str = ""
    """Called on an object of this method; "": the object itself is called."""


STRATEGIES: Final = Kind(
    group="quorate.strategies",
    what="a placement strategy",
    takes=("the task wanted", "the candidates", "the weights"),
    taken=frozenset(BUILT_IN),
)
"""See `scheduling.strategies.Strategy`."""


POLICIES: Final = Kind(
    group="quorate.policies",
    what="a policy of order",
    takes=("the facts of a task",),
    taken=frozenset({"built-in"}),
    method="head_start_ms",
)
"""See `scheduling.priority.Policy`."""


RECOVERIES: Final = Kind(
    group="quorate.recoveries",
    what="a recovery strategy",
    takes=("the case of a failed attempt",),
    taken=frozenset({"built-in"}),
    method="decide",
)
"""See `scheduling.recovery.Recovery`."""


STORAGES: Final = Kind(
    group="quorate.storages",
    what="a storage",
    takes=("the data folder", "the event loop", "what to call when tickets are durable", "what to call when it fails"),
    taken=frozenset({"folder"}),
)
"""See `node.storage.Opens`."""


KINDS: Final = (STRATEGIES, POLICIES, RECOVERIES, STORAGES)


def load(kind: Kind) -> dict[str, Any]:
    """The installed plug-ins of a group, by name in order. Raises BadPlugin."""
    return loaded(kind, entry_points(group=kind.group))


def loaded(kind: Kind, found: Iterable[EntryPoint]) -> dict[str, Any]:
    """Raises BadPlugin."""
    by_name: dict[str, EntryPoint] = {}
    for point in found:
        _check_name(kind, point)
        first = by_name.setdefault(point.name, point)
        if first is not point and first.value != point.value:
            raise BadPlugin(
                f"{kind.group} {point.name!r} is offered by {_owner(first)} ({first.value}) and by {_owner(point)} "
                f"({point.value}); uninstall one of them"
            )
    if len(by_name) > MOST:
        raise BadPlugin(f"{kind.group}: got {len(by_name)} plug-ins, expected at most {MOST}; uninstall some")
    return {name: _loaded(kind, by_name[name]) for name in sorted(by_name)}


def _check_name(kind: Kind, point: EntryPoint) -> None:
    if not NAME_FORM.fullmatch(point.name):
        raise BadPlugin(f"{kind.group}: {_owner(point)} offers {point.name!r}; a name is {NAME_IN_WORDS}")
    if point.name in kind.taken:
        raise BadPlugin(
            f"{kind.group}: {_owner(point)} offers {point.name!r}, which is built in; it needs another name"
        )


def _loaded(kind: Kind, point: EntryPoint) -> Any:
    whose = f"{kind.group} {point.name!r} of {_owner(point)} ({point.value})"
    try:
        plugin = point.load()
    except Exception as error:
        raise BadPlugin(f"{whose} cannot be loaded: {type(error).__name__}: {error}; mend or uninstall it") from error
    called = getattr(plugin, kind.method, None) if kind.method else plugin
    if not callable(called):
        expected = f"an object with the method {kind.method!r}" if kind.method else "a function"
        raise BadPlugin(f"{whose} is {type(plugin).__name__}; {kind.what} is {expected}")
    if not _can_take(called, len(kind.takes)):
        raise BadPlugin(f"{whose} cannot be called with {len(kind.takes)} arguments: {', '.join(kind.takes)}")
    return plugin


def _can_take(called: Any, count: int) -> bool:
    try:
        signature = signature_of(called)
    except (TypeError, ValueError):
        return True  # written in C: it does not say
    try:
        signature.bind(*[None] * count)
    except TypeError:
        return False
    return True


def _owner(point: EntryPoint) -> str:
    return point.dist.name if point.dist is not None else "an unnamed package"
