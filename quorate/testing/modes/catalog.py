"""Find the handlers and hooks of a test mode, which the test does not register.

A test registers only the handlers that it uses, so its cost does not depend on the size of the project.
"""

import contextvars
import functools
import sys
import warnings
from collections.abc import Iterable, Mapping
from types import ModuleType
from typing import Any

from quorate.node.handlers.registry import HandlerRegistry
from quorate.scheduling.model.handler import Handler, HandlerDefinition, list_recorded
from quorate.scheduling.model.hooks import Hook
from quorate.testing.cluster import list_builtin_handlers
from quorate.testing.modes.django_connections import is_django_configured

DJANGO_INTEGRATION = "quorate.contrib.django"


class HandlerCatalog:
    """Looks up handlers by name.

    Args:
        modules: The modules that a peer would load. Django's integration is added if the project uses it.
        used: The latest handler of each name for which the test has built a task request.
    """

    def __init__(self, modules: Iterable[str], used: Mapping[str, Handler]) -> None:
        uses_django = DJANGO_INTEGRATION in sys.modules and is_django_configured()
        self._modules = tuple(dict.fromkeys([DJANGO_INTEGRATION] * uses_django + [*modules]))
        self._used = used

    def list_hooks(self) -> list[Hook]:
        """Return the hooks of the listed modules."""
        hooks = _load_modules(self._modules).hooks
        return [*hooks.on_worker_start, *hooks.on_worker_stop, *hooks.attempt_middleware, *hooks.submit_middleware]

    def find(self, name: str) -> list[Handler]:
        """Return each version of a handler, or nothing if no imported module declares it."""
        if (used := self._used.get(name)) is not None:
            others = _select(name, _list_declared(_module_of(used)))
            return list({each.version: each for each in (*others, used)}.values())
        if name.startswith("builtin."):
            return [each for each in _list_builtins() if each.name == name]
        if found := [each for each in _load_modules(self._modules) if each.name == name]:
            return found
        declared = (each for module in sys.modules.copy().values() for each in _list_declared(module))
        if found := list({each.version: each for each in _select(name, declared)}.values()):
            return found
        _load_modules.cache_clear()  # A Django task may have been declared since the modules were loaded.
        return [each for each in _load_modules(self._modules) if each.name == name]


def list_module_hooks(handler: Handler) -> list[Hook]:
    """Return the hooks that the module of a handler declares or imports."""
    module = _module_of(handler)
    if module is None or module.__name__.startswith("quorate."):
        return []
    return [each for each in (*vars(module).values(), *_list_declared(module)) if issubclass(type(each), Hook)]


@functools.lru_cache(maxsize=1)
def _load_modules(modules: tuple[str, ...]) -> HandlerRegistry:
    registry = HandlerRegistry()
    with warnings.catch_warnings():
        # Discovery would mistake a mock that replaces a task function for a decorator.
        warnings.filterwarnings("ignore", ".* has a decorator above that of Quorate", RuntimeWarning)
        for module in modules:
            # A module may push the context of a Flask application, whose database would then replace the test's.
            contextvars.copy_context().run(registry.load, module)
    return registry


_list_builtins = functools.cache(list_builtin_handlers)


def _module_of(handler: Handler) -> ModuleType | None:
    return sys.modules.get(getattr(handler.function, "__module__", ""))


def _list_declared(module: object) -> list[Any]:
    # `vars` would load a module that is imported lazily.
    return list_recorded(object.__getattribute__(module, "__dict__")) if issubclass(type(module), ModuleType) else []


def _select(name: str, declared: Iterable[Any]) -> list[Handler]:
    return [each.handler for each in declared if isinstance(each, HandlerDefinition) and each.handler.name == name]
