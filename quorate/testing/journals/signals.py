"""Find the `Signal` objects with which a workflow may read the signals that its replay has not reached."""

import inspect
import sys
from collections.abc import Iterable, Iterator
from types import ModuleType
from typing import Any

from quorate.scheduling.model.handler import Handler
from quorate.workflows import Signal


class DeclaredSignals:
    """The signals that the given modules, and the modules of the given workflows, declare or import."""

    def __init__(self, modules: Iterable[str], workflows: Iterable[Handler]) -> None:
        self._modules = [*modules, *map(_module_of, workflows)]
        self._by_module: dict[str, list[Signal[Any]]] = {}

    def find(self, workflow: Handler, name: str) -> list[Signal[Any]]:
        """Return the signals of a name. Those in the workflow's own module take precedence over all others."""
        own = _list_signals(_members_of(_module_of(workflow)))
        imported = self._search(_module_of(workflow))
        others = (signal for module in self._modules for signal in self._search(module))
        for signals in (own, imported, others):
            if found := [signal for signal in signals if signal.name == name]:
                return list(dict.fromkeys(found))
        return []

    def _search(self, module: str) -> list[Signal[Any]]:
        """Return the signals in a module, in the modules that it has imported, and in the submodules of both."""
        if module not in self._by_module:
            imported = [each.__name__ for each in _members_of(module) if issubclass(type(each), ModuleType)]
            prefixes = tuple(f"{name}." for name in (module, *imported))
            names = [name for name in sorted(sys.modules) if f"{name}.".startswith(prefixes)]
            self._by_module[module] = [signal for name in names for signal in _list_signals(_members_of(name))]
        return self._by_module[module]


def _module_of(handler: Handler) -> str:
    return str(getattr(inspect.unwrap(handler.function), "__module__", ""))


def _members_of(module: str) -> list[Any]:
    return list(getattr(sys.modules.get(module), "__dict__", {}).values())


def _list_signals(members: Iterable[Any]) -> Iterator[Signal[Any]]:
    """Yield the members that are signals, and the signals that are attributes of the classes among them."""
    for member in members:
        # `isinstance` would evaluate lazy proxy objects, such as Django's settings.
        values = list(vars(member).values()) if issubclass(type(member), type) else [member]
        yield from (value for value in values if issubclass(type(value), Signal))
