"""The audit log, which contains only names, IDs and status codes."""

from collections.abc import Sequence
from dataclasses import dataclass

import structlog

from quorate.api.tasks import TaskRequest

audit_log = structlog.get_logger("quorate.audit")


@dataclass(slots=True)
class AuditedStart:
    """A signal or update with start, at `position` among the tasks of a submission."""

    position: int
    operation: str
    target: str = ""
    """The ID of the workflow, once the cluster has accepted the submission."""


def find_audited_starts(requests: Sequence[TaskRequest]) -> list[AuditedStart]:
    return [
        AuditedStart(position, "update_with_start" if request.update else "signal_with_start")
        for position, request in enumerate(requests)
        if request.signal or request.update
    ]


def log_audit_event(operation: str, principal: str, target: str, status: int) -> None:
    audit_log.info("audit", operation=operation, principal=principal, target=target, status=status)
