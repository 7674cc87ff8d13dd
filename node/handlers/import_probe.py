"""Import handler modules in a child process, for `quorate doctor`.

Invariant: user code never runs in the calling process, so it cannot crash or hang the command.
"""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from quorate.node.handlers.registry import DuplicateHandlerError, HandlerModuleError, HandlerRegistry

TIMEOUT_S = 60.0
_PROGRAM = f"import json, sys; sys.path[:] = json.loads(sys.argv[1]); import {__name__} as probe; probe.main()"


class ImportResults(NamedTuple):
    errors: list[str]
    """For each module whose import finished, in order, the error message or ""."""
    exit_code: int | None
    """The exit code of the child process, or None if it timed out."""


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
        return ImportResults([json.loads(line) for line in report], code)


def main() -> None:
    """Run in the child process, and write one line to the report file for each module."""
    _, _, path, *modules = sys.argv
    registry = HandlerRegistry(())
    with Path(path).open("w", buffering=1, encoding="ascii") as report:
        for module in modules:
            try:
                registry.load(module)
            except (HandlerModuleError, DuplicateHandlerError) as error:
                report.write(json.dumps(str(error)) + "\n")
            else:
                report.write('""\n')
    os._exit(0)  # Do not wait for threads that the modules started.
