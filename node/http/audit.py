"""Who changed what: a line in the peer's log for each request that operates the cluster or what is in it.

Law: names and outcome, never contents. What was refused for want of a right is told as well. New tasks have no line:
each says in the cluster itself whose it is.
"""

from typing import Final

import structlog

from quorate.node.http.route import Route

AUDITED_PERMISSIONS: Final = ("operate", "admin")
"""The rights whose use is told."""

log = structlog.get_logger("quorate.audit")


def record(route: Route, principal: str, about: str, status: int) -> None:
    """`about`: the open part of the path, as the name of a task, a namespace or a peer."""
    if route.verb in AUDITED_PERMISSIONS and route.method != "GET":
        log.info("audit", call=route.name, by=principal, about=about, status=status)
