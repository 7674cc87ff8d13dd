"""The handlers that a peer serves, loaded from the cluster file's `modules` or passed by an application.

Invariants:
- Each name and version identifies one handler.
- A module that fails to import or has no handlers fails the whole worker, so no worker runs with handlers missing.
"""

import importlib
import sys
import traceback
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from operator import attrgetter
from pathlib import Path
from types import ModuleType
from typing import TypeVar

import msgspec
from msgspec.structs import replace

from quorate.connections.django_settings import find_default_zone
from quorate.errors import QuorateError
from quorate.node.handlers.builtin import builtin_handlers
from quorate.node.handlers.discovery import find_members
from quorate.scheduling.model.declaration import Declaration, declare
from quorate.scheduling.model.handler import Handler, HandlerDefinition, describe_wrapper
from quorate.scheduling.model.hooks import Hook, Hooks
from quorate.scheduling.model.rollout import FIRST_VERSION, oldest_version
from quorate.scheduling.model.schedules import MAX_DECLARED
from quorate.scheduling.model.signals import SignalFinder, SignalTypes, describe_signals

T = TypeVar("T")

Definition = Handler | HandlerDefinition | Hook
"""An object that can be registered: a handler or a hook."""

DJANGO_MODULE = "quorate.contrib.django"
_PACKAGE_ROOT = str(Path(__file__).parents[2])
"""Traceback frames under this directory belong to Quorate, not to user code."""


class HandlerModuleError(QuorateError):
    """A handler module cannot be imported or has no handlers, or one of its start hooks failed."""


class DuplicateHandlerError(QuorateError, ValueError):
    """Two handlers have the same name and version."""


class HandlerSources(msgspec.Struct, frozen=True):
    """Where a peer's handlers and hooks come from.

    Attributes:
        modules: Modules to import and scan.
        references: The module and attribute name of each definition that an application passed to `quorate.Peer`.
        http_allow: The URL prefixes that `builtin.http` may call.
        builtin_shell: Whether `builtin.shell` is available.
    """

    modules: tuple[str, ...] = ()
    references: tuple[tuple[str, str], ...] = ()
    http_allow: tuple[str, ...] = ()
    builtin_shell: bool = False


class HandlerTraits(msgspec.Struct, frozen=True):
    """How one version of a handler runs."""

    is_async: bool = False
    isolated: bool = False
    is_workflow: bool = False


class HandlerManifest(msgspec.Struct, frozen=True):
    """What a peer knows about its handlers without importing them.

    Attributes:
        declarations: The options that the peer advertises, sorted by handler name.
        traits: The traits of each handler, by name and then by version.
        has_outbox_hooks: Whether there is an `on_outbox_delivery` hook.
        has_start_hooks: Whether there is an `on_worker_start` hook.
    """

    declarations: tuple[Declaration, ...] = ()
    traits: dict[str, dict[str, HandlerTraits]] = {}
    has_outbox_hooks: bool = False
    has_start_hooks: bool = False

    def find(self, name: str, version: str = "") -> HandlerTraits | None:
        """Look up a handler. An empty `version` selects the oldest version."""
        return _find_version(self.traits.get(name), version)

    @property
    def has_async(self) -> bool:
        """Whether any handler counts against `max_async`."""
        return any(each.is_async and not each.isolated for named in self.traits.values() for each in named.values())

    def names(self) -> tuple[str, ...]:
        return tuple(sorted(self.traits))

    def versions(self) -> dict[str, tuple[str, ...]]:
        """Return the versions of each handler, omitting handlers that have only the default version."""
        by_name = {name: tuple(sorted(self.traits[name])) for name in self.names()}
        return {name: versions for name, versions in by_name.items() if versions != (FIRST_VERSION,)}


def _find_version(versions: Mapping[str, T] | None, version: str) -> T | None:
    if versions is None:
        return None
    # Every attempt looks up its handler several times, and comparing versions is slow.
    return versions.get(version or (next(iter(versions)) if len(versions) == 1 else oldest_version(versions)))


class HandlerRegistry:
    def __init__(self, handlers: Iterable[Definition] = ()) -> None:
        self.hooks = Hooks()
        self._handlers: dict[str, dict[str, Handler]] = {}
        """Handlers by name and then by version."""
        for handler in handlers:
            self.add(handler)

    def add(self, handler: Definition) -> None:
        """Register a handler or a hook. Registering the same object twice has no effect.

        Raises:
            DuplicateHandlerError: Another handler has the same name and version.
            TypeError: The object is not a handler.
        """
        if isinstance(handler, Hook):
            self.hooks.add(handler)
            return
        # A proxy passes `isinstance`, but its own code would never run.
        added = handler.handler if issubclass(type(handler), HandlerDefinition) else handler  # type: ignore[union-attr]
        if not isinstance(added, Handler):
            raise TypeError(
                f"cannot register the handler: got {added!r}, expected a function decorated with `@quorate.task(...)`"
                + describe_wrapper(added)
            )
        if added.schedules:
            self._check_schedules(added)
        existing = self._handlers.setdefault(added.name, {}).setdefault(added.version, added)
        if existing is not added:
            raise DuplicateHandlerError(
                f"two handlers are named {added.name!r}: at {existing.source_location} and at "
                f"{added.source_location}; rename one or give it a different `version`"
            )

    def remove(self, name: str) -> None:
        """Unregister all versions of a handler, if there are any."""
        self._handlers.pop(name, None)

    def _check_schedules(self, added: Handler) -> None:
        owners = {schedule.full_name: handler for handler in self for schedule in handler.schedules}
        for schedule in added.schedules:
            owner = owners.setdefault(schedule.full_name, added)
            if owner.name != added.name:
                raise DuplicateHandlerError(
                    f"two handlers declare the schedule {schedule.full_name!r}: at {owner.source_location} and at "
                    f"{added.source_location}; rename one of the schedules"
                )
        if len(owners) > MAX_DECLARED:
            raise ValueError(f"the handlers declare {len(owners):,} schedules, expected at most {MAX_DECLARED:,}")

    def load(self, module: str, *, may_be_empty: bool = False) -> None:
        """Import a module and register the handlers and hooks that it declares, or any module that it imports.

        If the module defines a function `__quorate_discover__`, the handlers and hooks that it returns are registered
        first. Framework integrations use this to import the modules of a project.

        Raises:
            HandlerModuleError: The import failed, or no handlers or hooks were found and `may_be_empty` is false.
            DuplicateHandlerError: Two handlers have the same name and version.
        """
        found = _import(module, partial(_find_definitions, set(sys.modules)))
        if not found and not may_be_empty:
            advice = (
                "decorate a function with `@quorate.task(...)` or remove the module from the cluster file's `modules`"
            )
            raise HandlerModuleError(f"cannot load handler module {module!r}: no handlers found; {advice}")
        for declared in found:
            self.add(declared)

    def load_sources(self, sources: HandlerSources, on_step: Callable[[str], None] = lambda _step: None) -> None:
        """Register the built-in handlers and everything that `sources` names. Raises the same errors as `load`.

        `on_step` receives a description of each import before it begins.
        """
        for handler in builtin_handlers(sources.http_allow, shell=sources.builtin_shell):
            self.add(handler)
        for module, name in sources.references:
            on_step(f"importing the module {module!r}")
            self.add(_import(module, attrgetter(name)))
        for module in sources.modules:
            on_step(f"importing the module {module!r}")
            self.load(module)

    def get(self, name: str, version: str = "") -> Handler | None:
        """Look up a handler. An empty `version` selects the oldest registered version."""
        return _find_version(self._handlers.get(name), version)

    def names(self) -> tuple[str, ...]:
        """Return the sorted handler names."""
        return tuple(sorted(self._handlers))

    def declarations(self) -> tuple[Declaration, ...]:
        """Return the `@quorate.task` options that the peer advertises, from the oldest version of each handler."""
        finder = SignalFinder()
        return tuple(self._declare(name, finder) for name in self.names())

    def _declare(self, name: str, finder: SignalFinder) -> Declaration:
        """Declare the oldest version of a handler, and add the schedules that only its other versions declare."""
        versions = self._handlers[name]
        oldest = versions[oldest_version(versions)]
        handlers = [*(versions[version] for version in sorted(versions)), oldest]
        schedules = {schedule.full_name: schedule for handler in handlers for schedule in handler.schedules}
        signals = _declare_signals([versions[version] for version in sorted(versions)], finder)
        zoned = tuple(replace(each, zone=each.zone or find_default_zone()) for each in schedules.values())
        return replace(declare(oldest, versions.values(), signals), schedules=zoned)

    def manifest(self) -> HandlerManifest:
        traits: dict[str, dict[str, HandlerTraits]] = {name: {} for name in self._handlers}
        for each in self:
            isolated = each.isolation == "process"
            traits[each.name][each.version] = HandlerTraits(each.is_async, isolated, each.is_workflow)
        return HandlerManifest(
            self.declarations(),
            traits,
            has_outbox_hooks=bool(self.hooks.on_outbox_delivery),
            has_start_hooks=bool(self.hooks.on_worker_start),
        )

    def __iter__(self) -> Iterator[Handler]:
        return (handler for versions in self._handlers.values() for handler in versions.values())


def _declare_signals(versions: Iterable[Handler], finder: SignalFinder) -> SignalTypes | None:
    """Describe the signals of all versions of a workflow, and let each version know which of them are published."""
    workflows = [handler for handler in versions if handler.is_workflow]
    signals = [signal for handler in workflows for group in finder.search_workflow(handler) for signal in group]
    for handler in workflows:
        handler.declared_signals = frozenset(signals)
    return describe_signals(signals) if workflows else None


def find_reference(definition: Definition) -> tuple[str, str]:
    """Return the module and attribute name through which a worker process can import a handler or hook.

    Raises:
        ValueError: The definition is not at the top level of an importable module.
    """
    source = definition.function if isinstance(definition, Handler) else definition
    module = getattr(source, "__module__", "__main__")
    if module != "__main__" and module in sys.modules:
        for name, value in vars(sys.modules[module]).items():
            if value is definition or (issubclass(type(value), HandlerDefinition) and value.handler is definition):
                return module, name
    raise ValueError(
        f"a worker process cannot import {getattr(source, '__qualname__', source)} from the module {module!r}; "
        "define it at the top level of a module other than the main script"
    )


def _import(module: str, read: Callable[[ModuleType], T]) -> T:
    try:
        return read(importlib.import_module(module))
    # Report any failure in user code with its location, including a call to `sys.exit()`.
    except (Exception, SystemExit) as error:
        raise HandlerModuleError(f"cannot load handler module {module!r}: {_describe_error(module, error)}") from error


def _describe_error(module: str, error: BaseException) -> str:
    if isinstance(error, ModuleNotFoundError) and error.name is not None and f"{module}.".startswith(f"{error.name}."):
        where = "next to the cluster file (without one, in the working directory)"
        return f"no module {error.name!r} on the import path; put it {where} or add it to PYTHONPATH"
    if type(error).__name__ == "AppRegistryNotReady" and module != DJANGO_MODULE:
        return f"Django has not been set up; list the module {DJANGO_MODULE!r} first, which finds the project's tasks"
    # Point to the last frame in user code, skipping Quorate and importlib.
    own = (_PACKAGE_ROOT, importlib.__file__, "<frozen importlib")
    frames = [frame for frame in traceback.extract_tb(error.__traceback__) if not frame.filename.startswith(own)]
    place = error if isinstance(error, SyntaxError) else frames[-1] if frames else None
    location = f" ({place.filename}, line {place.lineno or 0})" if place is not None and place.filename else ""
    return f"{type(error).__name__}: {error}{location}"


def _find_definitions(imported_before: set[str], module: ModuleType) -> list[Definition]:
    discover = vars(module).get("__quorate_discover__")
    discovered = [] if discover is None else list(discover())
    roots = [module.__name__] if discover is None else []
    members = find_members(roots, sys.modules.keys() - imported_before)
    # `isinstance` would evaluate lazy proxy objects, such as Django's settings.
    return discovered + [value for value in members if issubclass(type(value), HandlerDefinition | Hook)]
