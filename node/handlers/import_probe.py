"""Import handler modules in a child process, for `quorate doctor`.

Invariant: user code never runs in the calling process, so it cannot crash or hang the command.
"""

import contextlib
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from quorate.node.handlers.discovery import list_unloaded
from quorate.node.handlers.import_origins import ImportOrigins
from quorate.node.handlers.registry import DuplicateHandlerError, HandlerModuleError, HandlerRegistry
from quorate.node.system.fork_safety import ForkGuard, supports_forks
from quorate.node.system.server_ports import share_server_ports

TIMEOUT_S = 120.0
"""`ImportOrigins` makes the imports take about twice as long as in a worker."""
_PROGRAM = f"import json, sys; sys.path[:] = json.loads(sys.argv[1]); import {__name__} as probe; probe.main()"


class ImportResults(NamedTuple):
    errors: list[str]
    """For each module whose import finished, in order, the error message or ""."""
    exit_code: int | None
    """The exit code of the child process, or None if it timed out."""
    unloaded: list[str]
    """The modules of the project that declare tasks, but were not imported."""
    fork_obstacles: dict[str, list[str]]
    """What the imports have left that prevents forks, by the module that caused it. The module is "" if unknown."""


def probe_imports(modules: Sequence[str], directory: Path) -> ImportResults:
    """Load the modules in order, as a worker process does. `directory` is searched first."""
    search_path = json.dumps([str(directory.absolute()), *sys.path])
    with tempfile.NamedTemporaryFile("r", encoding="ascii") as report:
        command = [sys.executable, "-B", "-P", "-c", _PROGRAM, search_path, report.name, *modules]
        quiet = subprocess.DEVNULL
        try:
            code = subprocess.call(command, stdin=quiet, stdout=quiet, stderr=quiet, timeout=TIMEOUT_S)
        except subprocess.TimeoutExpired:
            code = None
        lines = [json.loads(line) for line in report]
        fork_obstacles, *unloaded = lines[len(modules) :] or [{}]
        return ImportResults(lines[: len(modules)], code, unloaded, fork_obstacles)


def main() -> None:
    """Run in the child process, and report each module, the obstacles to forks and each unloaded module on a line."""
    _, _, path, *modules = sys.argv
    registry = HandlerRegistry(())
    origins = ImportOrigins()
    is_complete = True
    with Path(path).open("w", buffering=1, encoding="ascii") as report:
        guard = ForkGuard() if supports_forks() else None
        for module in modules:
            try:
                # A running peer's workers may be listening on the application's ports.
                with share_server_ports(), contextlib.nullcontext() if guard is None else origins.watch(module):
                    registry.load(module)
            except (HandlerModuleError, DuplicateHandlerError) as error:
                report.write(json.dumps(str(error)) + "\n")
                is_complete = False
            else:
                report.write('""\n')
        report.write(json.dumps(_group_obstacles(guard, origins) if guard is not None and is_complete else {}) + "\n")
        packages = {*modules, *(getattr(handler.function, "__module__", None) or "" for handler in registry)}
        for name in list_unloaded(Path(sys.path[0]), packages) if is_complete else ():
            report.write(json.dumps(name) + "\n")
    os._exit(0)  # Do not wait for threads that the modules started.


def _group_obstacles(guard: ForkGuard, origins: ImportOrigins) -> dict[str, list[str]]:
    obstacles: dict[str, list[str]] = {}
    if guard.prepare():
        for description, resource in guard.find_obstacles():
            descriptions = obstacles.setdefault(origins.describe(resource), [])
            if description not in descriptions:  # A pipe has two ends, and the threads of a pool may share a name.
                descriptions.append(description)
    return obstacles
