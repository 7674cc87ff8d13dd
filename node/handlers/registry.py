"""The handlers that a peer serves, loaded from the cluster file's `modules` or passed by an application.

Invariants:
- Each name and version identifies one handler.
- A module that fails to import or has no handlers prevents startup, so a peer never runs with handlers missing.
"""

import importlib
import sys
import traceback
from collections.abc import Iterable, Iterator
from pathlib import Path
from types import ModuleType

from msgspec.structs import replace

from quorate.errors import QuorateError
from quorate.scheduling.model.declaration import Declaration, declare
from quorate.scheduling.model.handler import Handler, HandlerDefinition
from quorate.scheduling.model.hooks import Hook, Hooks
from quorate.scheduling.model.rollout import FIRST_VERSION, oldest_version
from quorate.scheduling.model.schedules import MAX_DECLARED

Definition = Handler | HandlerDefinition | Hook
"""An object that can be registered: a handler or a hook."""

_PACKAGE_ROOT = str(Path(__file__).parents[2])
"""Traceback frames under this directory belong to Quorate, not to user code."""


class HandlerModuleError(QuorateError):
    """A handler module cannot be imported or has no handlers. `file` and `line` locate the error, if known."""

    def __init__(self, module: str, problem: str, file: str = "", line: int = 0) -> None:
        location = f" ({file}, line {line})" if file else ""
        super().__init__(f"cannot load handler module {module!r}: {problem}{location}")
        self.module = module
        self.file = file
        self.line = line


class DuplicateHandlerError(QuorateError, ValueError):
    """Two handlers have the same name and version."""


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
            ValueError: The handler uses process isolation but is not importable.
            TypeError: The object is not a handler.
        """
        if isinstance(handler, Hook):
            self.hooks.add(handler)
            return
        added = handler.handler if isinstance(handler, HandlerDefinition) else handler
        if not isinstance(added, Handler):
            raise TypeError(
                f"cannot register the handler: got {added!r}, expected a function decorated with `@quorate.task(...)`"
            )
        _check_importable(added)
        if added.schedules:
            self._check_schedules(added)
        existing = self._handlers.setdefault(added.name, {}).setdefault(added.version, added)
        if existing is not added:
            raise DuplicateHandlerError(
                f"two handlers are named {added.name!r}: at {existing.source_location} and at "
                f"{added.source_location}; rename one or give it a different `version`"
            )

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

    def load(self, module: str) -> None:
        """Import a module and register the handlers and hooks in it and in the submodules that it imports.

        If the module defines a function `__quorate_discover__`, the handlers and hooks that it returns are registered
        instead. Framework integrations use this to find tasks in other modules.

        Raises:
            HandlerModuleError: The import failed, or no handlers or hooks were found.
            DuplicateHandlerError: Two handlers have the same name and version.
        """
        found = _load_definitions(module)
        if not found:
            raise HandlerModuleError(
                module,
                (
                    "no handlers found; decorate a function with `@quorate.task(...)` or remove the module "
                    "from `modules` in the cluster file"
                ),
            )
        for declared in found:
            self.add(declared)

    def get(self, name: str, version: str = "") -> Handler | None:
        """Look up a handler. An empty `version` selects the oldest registered version."""
        versions = self._handlers.get(name)
        return None if versions is None else versions.get(version or oldest_version(versions))

    def names(self) -> tuple[str, ...]:
        """Return the sorted handler names."""
        return tuple(sorted(self._handlers))

    def declarations(self) -> tuple[Declaration, ...]:
        """Return the `@quorate.task` options that the peer advertises, from the oldest version of each handler."""
        return tuple(_declare_versions(versions) for _, versions in sorted(self._handlers.items()))

    def versions(self) -> dict[str, tuple[str, ...]]:
        """Return the versions of each handler, omitting handlers that have only the default version."""
        by_name = {name: tuple(sorted(self._handlers[name])) for name in self.names()}
        return {name: versions for name, versions in by_name.items() if versions != (FIRST_VERSION,)}

    def __iter__(self) -> Iterator[Handler]:
        return (handler for versions in self._handlers.values() for handler in versions.values())

    def __len__(self) -> int:
        return len(self._handlers)


def _declare_versions(versions: dict[str, Handler]) -> Declaration:
    """Declare the oldest version of a handler, and add the schedules that only its other versions declare."""
    oldest = versions[oldest_version(versions)]
    handlers = [*(versions[version] for version in sorted(versions)), oldest]
    schedules = {schedule.full_name: schedule for handler in handlers for schedule in handler.schedules}
    return replace(declare(oldest, versions.values()), schedules=tuple(schedules.values()))


def _check_importable(handler: Handler) -> None:
    """Check that a child process can import a handler that uses process isolation."""
    if handler.isolation != "process":
        return
    function = handler.function
    if function.__module__ == "__main__" or "<locals>" in function.__qualname__:
        raise ValueError(
            f"handler {handler.name!r} at {handler.source_location} uses isolation='process', but a child "
            "process cannot import it; define it at the top level of an importable module"
        )


def _load_definitions(module: str) -> list[Definition]:
    try:
        imported = importlib.import_module(module)
        discover = vars(imported).get("__quorate_discover__")
        return list(_find_handlers(imported) if discover is None else discover())
    # Report any failure in user code with its location, including a call to `sys.exit()`.
    except (Exception, SystemExit) as error:
        raise _module_error(module, error) from error


def _module_error(module: str, error: BaseException) -> HandlerModuleError:
    problem = f"{type(error).__name__}: {error}"
    if isinstance(error, ModuleNotFoundError) and error.name is not None and f"{module}.".startswith(f"{error.name}."):
        return HandlerModuleError(
            module,
            f"no module {error.name!r} on the import path; put it next to the cluster file or add it to PYTHONPATH",
        )
    if isinstance(error, SyntaxError):
        return HandlerModuleError(module, problem, error.filename or "", error.lineno or 0)
    frames = [
        frame
        for frame in traceback.extract_tb(error.__traceback__)
        if not frame.filename.startswith("<frozen importlib")
    ]
    # Point to the last frame in user code, skipping Quorate and importlib.
    user_frames = [frame for frame in frames if not frame.filename.startswith((_PACKAGE_ROOT, importlib.__file__))]
    if not user_frames:
        return HandlerModuleError(module, problem)
    return HandlerModuleError(module, problem, user_frames[-1].filename, user_frames[-1].lineno or 0)


def _find_handlers(module: ModuleType) -> Iterator[HandlerDefinition | Hook]:
    prefix = f"{module.__name__}."
    for name, loaded in sorted(sys.modules.items()):
        if name != module.__name__ and not name.startswith(prefix):
            continue
        for value in vars(loaded).values():
            # `isinstance` would evaluate lazy proxy objects, such as Django's settings.
            if issubclass(type(value), HandlerDefinition | Hook):
                yield value
