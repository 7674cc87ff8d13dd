"""Writes an audit log line for every operator or administrator request that changes something.

Denied requests are logged too. Task submissions are not, because each task records its principal.

Invariant: the audit log contains names and status codes, never request bodies.
"""

from typing import Final

import structlog

from quorate.node.http.route import Route

AUDITED_PERMISSIONS: Final = ("operate", "admin")

log = structlog.get_logger("quorate.audit")


def record(route: Route, principal: str, target: str, status: int) -> None:
    """Log the request if it is audited. `target` is the path parameter, such as a task ID or a namespace."""
    if route.verb in AUDITED_PERMISSIONS and route.method != "GET":
        log.info("audit", call=route.name, by=principal, about=target, status=status)
