"""Reload a value when the files that it comes from change.

Invariants:
- A change applies within a second.
- Invalid files are reported and ignored, and the last valid value remains in use.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import ClassVar, Generic, TypeVar

T = TypeVar("T")

RELOAD_INTERVAL_S = 1.0
"""Minimum interval between checks for changed files. Only a use of the value causes a check."""


class WatchedValue(ABC, Generic[T]):
    """The value that `load` reads from `paths`. It is not thread-safe."""

    load_errors: ClassVar[tuple[type[Exception], ...]]
    """The errors with which `load` rejects the files."""

    def __init__(self, paths: Sequence[Path], load: Callable[[], T], monotonic: Callable[[], float]) -> None:
        self._paths = paths
        self._load = load
        self._monotonic = monotonic
        self._checked_at = monotonic()
        self._versions = self._failed_versions = list(map(_read_version, paths))
        self._value = load()

    def current(self) -> T:
        if self._paths and (now := self._monotonic()) - self._checked_at >= RELOAD_INTERVAL_S:
            self._checked_at = now
            if (versions := list(map(_read_version, self._paths))) != self._versions:
                self._reload(versions)
        return self._value

    @abstractmethod
    def _report_reload(self) -> None: ...

    @abstractmethod
    def _report_failure(self, error: Exception) -> None: ...

    def _reload(self, versions: list[tuple[int, ...]]) -> None:
        try:
            self._value = self._load()
            self._versions = versions
            self._report_reload()
        except self.load_errors as error:
            # The next check tries again, because the cause may be temporary, such as a lack of file descriptors.
            if versions != self._failed_versions:
                self._report_failure(error)
            self._failed_versions = versions


def _read_version(path: Path) -> tuple[int, ...]:
    try:
        state = path.stat()
    except OSError:
        return ()
    return state.st_ino, state.st_mtime_ns, state.st_size
