"""The audit log, which records who changed what.

Invariant: an event contains only names, IDs, times, counts and status codes. Search texts, label values and keys often
identify a person, so they are left out like arguments and results.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import msgspec
import structlog

from quorate.api.bulk import BulkRequest, BulkResultInfo, TaskFilterRequest
from quorate.api.cluster import FeatureLevelRequest, LeaderTransferRequest, MemberRequest
from quorate.api.endpoint import Endpoint
from quorate.api.parameters import Query
from quorate.api.pauses import BreakerResetRequest, PauseRequest, ResumeQuery
from quorate.api.tasks import TaskRequest, TaskRetryRequest
from quorate.api.workflows import SIGNAL, UPDATE

audit_log = structlog.get_logger("quorate.audit")

HIDDEN: Final = "(hidden)"
MAX_LOGGED_IDS: Final = 20
MAX_TARGET_CHARS: Final = 2_000


def is_audited(endpoint: Endpoint[Any]) -> bool:
    """Return whether an endpoint sends a signal or an update, or makes a change for an operator or administrator.

    Plain submissions are not logged, because each task records its principal.
    """
    is_operator_action = endpoint.permission in ("operate", "admin") and endpoint.method != "GET"
    return is_operator_action or endpoint is SIGNAL or endpoint is UPDATE


@dataclass(slots=True)
class AuditRecord:
    """What the audit event of a request says, apart from its operation, principal and status."""

    target: str
    details: dict[str, object] = field(default_factory=dict)

    def describe(self, query: Query, body: object) -> None:
        """Add what the query and the body say about the target."""
        if namespace := getattr(query, "namespace", None):
            self.details["namespace"] = namespace
        match body or query:
            case (
                PauseRequest(kind=kind, name=name)
                | ResumeQuery(kind=kind, name=name)
                | BreakerResetRequest(kind=kind, name=name)
            ):
                self.target = f"{kind} {name}".strip()
            case MemberRequest(id=peer):
                self.target = peer
            case LeaderTransferRequest(to=peer):
                self.target = peer or "any voter"
            case FeatureLevelRequest(to=level):
                self.target = f"level {level}" if level else "next level"
            case TaskRetryRequest(from_=str(choice)):
                self.details["from"] = choice
            case BulkRequest() as bulk:
                self._describe_bulk(bulk)

    def _describe_bulk(self, bulk: BulkRequest) -> None:
        conditions = _redact_filter(bulk.filter)
        self.target = " ".join([f"{name}={value}" for name, value in conditions.items()]) or "all tasks"
        options = {name: value for name, value in msgspec.to_builtins(bulk).items() if name not in ("filter", "reason")}
        self.details |= options | {"filter": conditions, "dry_run": bulk.dry_run, "count": 0}


class BulkAudit:
    """Keeps the counts in the record of a bulk action current, because the request can be interrupted at any time."""

    def __init__(self, record: AuditRecord) -> None:
        self._record = record
        self._counts = Counter(count=0, done=0, refused=0, unknown=0)

    def start(self, principal: str) -> None:
        """Log that the action begins. A peer that crashes during the action logs nothing else about it."""
        details = {name: value for name, value in self._record.details.items() if name != "count"}
        log_audit_event("bulk_start", principal, self._record.target, 200, **details)
        self._record.details |= {**self._counts, "stopped": "interrupted"}

    def start_batch(self, size: int) -> None:
        self._counts.update(count=size, unknown=size)
        self._record.details |= self._counts

    def finish_batch(self, results: Sequence[BulkResultInfo]) -> None:
        self._counts["unknown"] -= len(results)
        self._counts.update([result.outcome for result in results])
        if descendants := sum([result.descendants for result in results]):
            self._counts["descendants"] += descendants
        self._record.details |= self._counts

    def withdraw(self, count: int) -> None:
        """Stop counting tasks of the current batch that were left unchanged for a later request."""
        self._counts.update(count=-count, unknown=-count)
        self._record.details |= self._counts

    def finish(self, stopped: str) -> None:
        self._record.details["stopped"] = stopped


def _redact_filter(task_filter: TaskFilterRequest) -> dict[str, object]:
    conditions: dict[str, object] = msgspec.to_builtins(task_filter)
    if task_filter.search is not None:
        conditions["search"] = HIDDEN
    if task_filter.labels:
        conditions["labels"] = dict.fromkeys(task_filter.labels, HIDDEN)
    if task_filter.ids is not None:
        conditions["ids"] = summarize_ids(task_filter.ids)
    return conditions


def summarize_ids(ids: Sequence[str]) -> str:
    omitted = len(ids) - MAX_LOGGED_IDS
    return ",".join(ids[:MAX_LOGGED_IDS]) + (f" and {omitted} more" if omitted > 0 else "")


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


def log_audit_event(operation: str, principal: str, target: str, status: int, **details: object) -> None:
    target = target[:MAX_TARGET_CHARS]
    audit_log.info("audit", operation=operation, principal=principal, target=target, status=status, **details)
