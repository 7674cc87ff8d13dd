"""Find the `Signal` objects with which a workflow may read the signals that its replay has not reached."""

from collections.abc import Iterable
from itertools import chain
from typing import Any, cast

from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.signals import SignalFinder
from quorate.workflows import Signal


class DeclaredSignals:
    """The signals that the given modules, and the modules of the given workflows, declare or import."""

    def __init__(self, modules: Iterable[str], workflows: Iterable[Handler]) -> None:
        self._modules = [*modules, *(getattr(each.function, "__module__", "") for each in workflows)]
        self._finder = SignalFinder()

    def find(self, workflow: Handler, name: str) -> list[Signal[Any]]:
        """Return the signals of a name. Those that are closest to the workflow's own module take precedence."""
        for signals in chain(self._finder.search_workflow(workflow), self._finder.search_modules(self._modules)):
            found = [cast(Signal[Any], signal) for signal in signals if signal.name == name]
            if found:
                return list(dict.fromkeys(found))
        return []
