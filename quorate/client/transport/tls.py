"""The TLS context of a client, which follows its files so that a renewed certificate or CA needs no restart."""

import logging
import ssl
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path

from quorate.client.protocol.settings import ConnectionSettings
from quorate.connections.watched_files import WatchedValue

_log = logging.getLogger("quorate")


class ClientTls(WatchedValue[ssl.SSLContext | None]):
    """The TLS context for new connections, or None without HTTPS. It is reloaded when its files change.

    Each reload is logged through a callback that is passed to `notify`, because log handlers are application code.
    """

    load_errors = (ValueError,)

    def __init__(self, settings: ConnectionSettings, notify: Callable[[Callable[[], None]], None]) -> None:
        self._notify = notify
        # Make the paths absolute, because the application may change its working directory. Unset paths stay unset.
        ca, cert, key = (name and str(Path(name).absolute()) for name in (settings.ca, settings.cert, settings.key))
        self.settings = replace(settings, ca=ca, cert=cert, key=key)
        # The base class watches these files, and calls `ssl_context` again when they change.
        super().__init__([Path(name) for name in (ca, cert, key) if name], self.settings.ssl_context, time.monotonic)

    def _report_reload(self) -> None:
        self._notify(partial(_log.info, "Reloaded the client's TLS files"))

    def _report_failure(self, error: Exception) -> None:
        self._notify(partial(_log.warning, "The client keeps using its previous TLS files: %s", str(error)))
