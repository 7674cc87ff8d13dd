"""Reload a peer's certificates and tokens when their files change, and log the outcome."""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TypeVar

import structlog

from quorate.connections.tls_errors import UntrustedCertificateError
from quorate.connections.watched_files import WatchedValue
from quorate.node.config import ConfigError

T = TypeVar("T")

log = structlog.get_logger(__name__)


class WatchedFiles(WatchedValue[T]):
    """The value that `load` reads from `paths`. `kind` is the prefix of the log events. It is not thread-safe."""

    load_errors = (OSError, ConfigError, UntrustedCertificateError)  # Includes ssl.SSLError.

    def __init__(self, kind: str, paths: Sequence[Path], load: Callable[[], T], monotonic: Callable[[], float]) -> None:
        self._kind = kind
        super().__init__(paths, load, monotonic)

    def _report_reload(self) -> None:
        log.info(f"{self._kind}.reloaded", file=str(self._paths[0]))

    def _report_failure(self, error: Exception) -> None:
        log.warning(f"{self._kind}.reload_failed", file=str(self._paths[0]), reason=str(error))
