"""Keep the workers of a peer on one release of the application, until a reload moves them to the next.

Many deployment tools unpack each release in a new directory, and then switch a symbolic link such as `current`. A
process that imported through that link would combine the modules that it has loaded with those of the next release.
"""

import functools
import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

RELEASE_LINK = "current"


class CodeLocation(NamedTuple):
    """The import path and the working directory of new workers, with all links resolved."""

    import_path: list[str]
    directory: str


@functools.cache
def pin_import_entry(entry: str) -> str:
    """Return the directory that an entry of `sys.path` named when this process first asked for it."""
    # Other entries follow the working directory, or are the markers of import hooks.
    return os.path.realpath(entry) if os.path.isabs(entry) else entry


def restore_links(path: Path) -> Path:
    """Spell a path in the working directory as the shell does, because the system resolves that directory's links."""
    with suppress(OSError, KeyError, ValueError):
        if os.path.samefile(entered := os.environ["PWD"], os.curdir):
            return Path(entered) / path.relative_to(Path.cwd())
    return path


def find_release_links(path: Path) -> dict[Path, Path]:
    """Return the links named `current` that lead to a resolved path, each with the rest of the path.

    A working directory that was set without a shell, as by systemd, shows no links, so they must be searched for.
    """
    links = [parent / RELEASE_LINK for parent in path.parents]
    releases = {link: Path(os.path.realpath(link)) for link in links if os.path.islink(link)}
    return {link: path.relative_to(release) for link, release in releases.items() if path.is_relative_to(release)}


class CodeLocator:
    """Remembers the links through which this process has found the application, so that it can follow them again.

    `module_directory` is the directory of the cluster file, of which `sys.path` has only the resolved form.
    """

    def __init__(self, module_directory: Path) -> None:
        self._directory = Path.cwd()
        self._entered = _spell_working_directory()
        self._spellings = {pin_import_entry(str(module_directory)): str(module_directory)}
        command = Path(sys.argv[0]).absolute()
        self._command_environment = str(command.parent.parent)
        """The virtual environment, if the command is `ENVIRONMENT/bin/quorate`."""
        self._first_targets = {entry: self._follow(entry) for entry in self._list_paths()}

    def locate(self) -> CodeLocation:
        """Return where the links lead now."""
        return CodeLocation([self._follow(str(entry)) for entry in sys.path], self._follow(str(self._directory)))

    def has_left_environment(self) -> bool:
        """Return whether the interpreter's virtual environment is part of a release that a link no longer leads to.

        New workers would then run the new code with the old release's packages, or not find the new code at all.
        """
        return any(
            Path(sys.prefix).is_relative_to(first) and self._follow(entry) != first
            for entry, first in self._first_targets.items()
        )

    def _list_paths(self) -> list[str]:
        return [*map(str, sys.path), str(self._directory), self._command_environment]

    def _follow(self, entry: str) -> str:
        path = Path(self._spellings.get(entry, entry))
        if path.is_relative_to(self._directory):
            path = self._entered / path.relative_to(self._directory)
        return os.path.realpath(path) if path.is_absolute() else entry


def _spell_working_directory() -> Path:
    directory = Path.cwd()
    if (entered := restore_links(directory)) != directory:
        return entered
    return next((link / rest for link, rest in find_release_links(directory).items()), directory)
