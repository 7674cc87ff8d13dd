"""Find the module whose import has started a thread or opened a file, for `quorate doctor`.

Native code reports neither, so the process is inspected whenever a module's code begins or ends. This slows the imports
down, which is why workers do not do it.
"""

import contextlib
import itertools
import sys
from collections.abc import Iterator
from types import FrameType
from typing import Any

from quorate.node.system.fork_safety import Resource, list_resources

TRACED_CODE = frozenset({"<module>", "ready"})
"""The body of a module, and the method in which a Django application sets itself up."""


class ImportOrigins:
    """Records which modules were running when each resource of the process appeared."""

    def __init__(self) -> None:
        self._running: list[str] = []
        """The modules whose code is running, the outermost first."""
        self._origins: dict[Resource, tuple[str, ...]] = {}

    @contextlib.contextmanager
    def watch(self, module: str) -> Iterator[None]:
        """Trace a block that loads `module`, which is the origin of whatever no other module accounts for."""
        self._enter(module)
        sys.settrace(self._on_call)
        try:
            yield
        finally:
            sys.settrace(None)
            self._record()
            self._running.clear()

    def describe(self, resource: Resource) -> str:
        """Name the resource's module, and the module of each other package through which it was imported."""
        packages = itertools.groupby(self._origins.get(resource, ()), lambda module: module.partition(".")[0])
        modules = [list(group)[-1] for _, group in packages]
        return ", imported by ".join(reversed(modules))

    def _on_call(self, frame: FrameType, _event: str, _argument: object) -> Any:
        if frame.f_code.co_name not in TRACED_CODE or not frame.f_globals.get("__spec__"):
            return None
        frame.f_trace_lines = False
        self._enter(frame.f_globals["__spec__"].name)
        return self._on_event

    def _on_event(self, _frame: FrameType, event: str, _argument: object) -> Any:
        if event == "return":
            self._record()
            self._running.pop()
        return self._on_event

    def _enter(self, module: str) -> None:
        self._record()
        self._running.append(module)

    def _record(self) -> None:
        running = tuple(self._running)
        self._origins = {resource: self._origins.get(resource, running) for resource in list_resources()}
