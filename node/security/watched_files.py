"""Reload a value when the files that it comes from change.

Invariants:
- A change applies within a second.
- Invalid files are logged and ignored, and the last valid value remains in use.
"""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Generic, TypeVar

import structlog

from quorate.connections.tls_errors import UntrustedCertificateError
from quorate.node.config import ConfigError

T = TypeVar("T")

RELOAD_INTERVAL_S = 1.0
"""Minimum interval between checks for changed files. Only a use of the value causes a check."""

log = structlog.get_logger(__name__)


class WatchedFiles(Generic[T]):
    """The value that `load` reads from `paths`. `kind` is the prefix of the log events. It is not thread-safe."""

    def __init__(self, kind: str, paths: Sequence[Path], load: Callable[[], T], monotonic: Callable[[], float]) -> None:
        self._kind, self._paths, self._load, self._monotonic = kind, paths, load, monotonic
        self._checked_at = monotonic()
        self._versions = self._failed_versions = list(map(_read_version, paths))
        self._value = load()

    def current(self) -> T:
        if (now := self._monotonic()) - self._checked_at >= RELOAD_INTERVAL_S:
            self._checked_at = now
            if (versions := list(map(_read_version, self._paths))) != self._versions:
                self._reload(versions)
        return self._value

    def _reload(self, versions: list[tuple[int, ...]]) -> None:
        try:
            self._value, self._versions = self._load(), versions
            log.info(f"{self._kind}.reloaded", file=str(self._paths[0]))
        except (OSError, ConfigError, UntrustedCertificateError) as error:  # Includes ssl.SSLError.
            # The next check tries again, because the cause may be temporary, such as a lack of file descriptors.
            if versions != self._failed_versions:
                log.warning(f"{self._kind}.reload_failed", file=str(self._paths[0]), reason=str(error))
            self._failed_versions = versions


def _read_version(path: Path) -> tuple[int, ...]:
    try:
        state = path.stat()
    except OSError:
        return ()
    return state.st_ino, state.st_mtime_ns, state.st_size
