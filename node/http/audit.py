"""Writes an audit log line for every operator or administrator request that changes something.

Signals and denied requests are logged too. Task submissions are not, because each task records its principal.

Invariant: the audit log contains names and status codes, never request bodies.
"""

from typing import Any, Final

import structlog

from quorate.api.endpoint import Endpoint

AUDITED_PERMISSIONS: Final = ("operate", "admin")

log = structlog.get_logger("quorate.audit")


def record(endpoint: Endpoint[Any], principal: str, target: str, status: int) -> None:
    """Log the request if it is audited. `target` is the path parameter, such as a task ID or a namespace."""
    if (endpoint.permission in AUDITED_PERMISSIONS and endpoint.method != "GET") or endpoint.name == "signal":
        log.info("audit", operation=endpoint.name, principal=principal, target=target, status=status)
