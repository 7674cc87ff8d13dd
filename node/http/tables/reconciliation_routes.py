"""The calls about what islands brought back."""

from typing import Final

from quorate.node.http.resources import reconciliation
from quorate.node.http.route import CONSISTENCY, TIMEOUT, Route

RECONCILIATION_ROUTES: Final[tuple[Route, ...]] = (
    Route(
        "GET",
        "/v1/reconciliations",
        "reconciliations",
        "What peers that had been cut off have brought back, newest first",
        reconciliation.list_reconciliations,
        (),
        reconciliation.ReconciliationListInfo,
        query=("peer", "phase", "limit", "cursor", "consistency"),
        headers=TIMEOUT,
    ),
    Route(
        "GET",
        "/v1/reconciliations/{number}",
        "reconciliation",
        "What one peer has brought back after one cut",
        reconciliation.get_reconciliation,
        (),
        reconciliation.ReconciliationInfo,
        query=CONSISTENCY,
        headers=TIMEOUT,
    ),
    Route(
        "GET",
        "/v1/conflicts",
        "conflicts",
        "Tasks with which an island and the cluster have both dealt, newest first",
        reconciliation.list_conflicts,
        (),
        reconciliation.ConflictListInfo,
        query=("reconciliation", "phase", "namespace", "handler", "task", "limit", "cursor", "consistency"),
        headers=TIMEOUT,
        bounded=True,
    ),
    Route(
        "GET",
        "/v1/conflicts/{number}",
        "conflict",
        "What both sides say of a task, its rule and its outcome",
        reconciliation.get_conflict,
        (),
        reconciliation.ConflictInfo,
        query=CONSISTENCY,
        headers=TIMEOUT,
        bounded=True,
    ),
    Route(
        "POST",
        "/v1/conflicts/{number}/resolve",
        "conflict_resolve",
        "Decide an open conflict",
        reconciliation.resolve_conflict,
        (reconciliation.ResolveRequest,),
        reconciliation.ConflictInfo,
        headers=TIMEOUT,
        body_required=True,
        bounded=True,
    ),
)
