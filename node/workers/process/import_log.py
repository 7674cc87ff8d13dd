"""Record the source files that workers depend on, so that `quorate dev` reloads only when one of them changes.

The log has one entry per line. An entry is a path without `.py` or `/__init__.py`, or `DIRECTORY/*` for a package whose
modules were listed.

Invariant: a module is recorded before it is read, at every location that the import searches. The log therefore also
covers modules that fail to import or do not exist yet.
"""

import contextlib
import os
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

IMPORT_LOG_VARIABLE = "QUORATE_IMPORT_LOG"


class ImportLog:
    """A file that all workers of one peer append to."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._recorded: set[str] = set()

    def start_recording(self) -> None:
        """Record the imports of this process from now on."""
        self._recorded = self._read()
        sys.meta_path.insert(0, self)
        sys.addaudithook(self._audit)

    def select_imported(self, files: Iterable[str]) -> list[str]:
        """Return those of the Python files that a worker has imported or looked for."""
        entries = self._read()

        def is_imported(file: str) -> bool:
            # The log may name the target of a symbolic link, the link itself, or all modules of the directory.
            entry = _to_entry(os.path.realpath(file))
            return not entries.isdisjoint([entry, _to_entry(file), os.path.join(os.path.dirname(entry), "*")])

        return list(filter(is_imported, files))

    def find_spec(self, name: str, path: Sequence[str] | None, _target: object = None, /) -> None:
        """Record where a module may be, and leave the search to the next finder."""
        self._record(os.path.join(each, name.rpartition(".")[2]) for each in (sys.path if path is None else path))

    def _audit(self, event: str, arguments: tuple[Any, ...]) -> None:
        """Record the files that `find_spec` misses. Python calls this audit hook for every audited operation."""
        # These events cover files that are loaded by path, through a symbolic link or by another package's finder.
        if event in ("compile", "exec"):
            file = arguments[1] if event == "compile" else getattr(arguments[0], "co_filename", None)
            if isinstance(file, str) and file.endswith(".py"):
                self._record([_to_entry(os.path.realpath(file))])
        # A package whose modules `pkgutil` lists also depends on the modules that are added to it later.
        elif event == "os.listdir" and sys._getframe(1).f_globals.get("__name__") == "pkgutil":
            self._record([os.path.join(arguments[0], "*")])

    def _record(self, paths: Iterable[str]) -> None:
        """Append the paths that the log lacks, with the symbolic links in their directories resolved.

        This runs inside the application's imports, which an `OSError` would break, so such an error is ignored.
        """
        with contextlib.suppress(OSError):
            entries = {os.path.join(os.path.realpath(head), tail) for head, tail in map(os.path.split, paths)}
            new_entries = entries - self._recorded
            if not new_entries:
                return
            self._recorded |= new_entries
            with self.path.open("ab", buffering=0) as file:
                file.write(os.fsencode("".join([f"{entry}\n" for entry in new_entries])))

    def _read(self) -> set[str]:
        try:
            return set(os.fsdecode(self.path.read_bytes()).splitlines())
        except OSError:
            return set()


def _to_entry(file: str) -> str:
    return file.removesuffix(".py").removesuffix(f"{os.sep}__init__")
