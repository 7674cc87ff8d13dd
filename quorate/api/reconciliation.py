"""Schemas and endpoints for work done without a quorum: the outbox, reconciliations and their conflicts."""

from datetime import datetime
from typing import Any, Final, Literal

import msgspec

from quorate.api.endpoint import IDEMPOTENT, Resource, delete, read, read_local
from quorate.api.parameters import FilteredPageQuery, PageQuery, PageSize, Query, RecordNumber
from quorate.api.tasks import ErrorInfo
from quorate.api.types import DEFAULT_PAGE_SIZE, HandlerName
from quorate.scheduling.model.limits import ConflictResolution

ReconciliationPhase = Literal["uploading", "open", "settled"]


class ResolveRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """An operator's decision about a task that has conflicting outcomes after a network partition.

    Attributes:
        keep: `cluster` keeps the majority's result, `island` keeps the minority's, `merge` combines both, and
            `compensate` undoes the minority's run.
    """

    keep: ConflictResolution


class ReconciliationDurationsInfo(msgspec.Struct):
    """How long each stage of merging a peer's task results after a network partition took.

    Each value is in seconds, or null if the stage has not finished.

    Attributes:
        partition: Time without quorum.
        first_upload: Time from the end of the partition to the first committed upload.
        upload: Time from the first upload to the last.
        resolution: Time from the last upload until all conflicts were resolved.
        total: Time from the end of the partition until all conflicts were resolved.
    """

    partition: float
    first_upload: float
    upload: float | None
    resolution: float | None
    total: float | None


class ReconciliationInfo(msgspec.Struct):
    """The progress of merging the task results that one peer produced during a network partition into the cluster.

    Attributes:
        peer: Peer that uploaded the results.
        phase: `uploading`, `open` while conflicts are unresolved, or `settled`.
        partitioned_at: When the peer lost quorum.
        healed_at: When it regained quorum.
        island_peers: Peers that it could reach during the partition, including itself.
        results: Number of task results from the network partition uploaded.
        imported: Number of results for tasks that were new to the cluster.
        adopted: Number of results applied to existing tasks that were not running elsewhere.
        duplicates: Number of results that the cluster already had.
        conflicts: Number of results that caused a conflict.
        open: Number of unresolved conflicts.
        over_quota: Number of imported tasks that exceeded their namespace's quota.
        seconds: Duration of each step.
    """

    id: str
    peer: str
    phase: ReconciliationPhase
    partitioned_at: datetime
    healed_at: datetime
    island_peers: tuple[str, ...]
    results: int
    imported: int
    adopted: int
    duplicates: int
    conflicts: int
    open: int
    over_quota: int
    seconds: ReconciliationDurationsInfo


class ReconciliationListInfo(msgspec.Struct):
    """A page of reconciliations, newest first.

    A reconciliation is one peer's upload of the task results that it produced during a network partition.

    Attributes:
        cursor: Cursor of the next page. Null on the last page.
        pending_uploads: Number of task results from the network partition that the responding peer has not uploaded
            yet.
        upload_error: Why the cluster is rejecting those uploads, if it is.
    """

    reconciliations: list[ReconciliationInfo]
    cursor: str | None
    pending_uploads: int
    upload_error: str | None


class ConflictSideInfo(msgspec.Struct):
    """The state of a task on one side of a network partition.

    Attributes:
        state: State of the task.
        peer: Peer that ran the task.
        attempts: Number of attempts.
        started_at: When the latest attempt started.
        ended_at: When the task finished. Null while it is unfinished.
        result: Return value of the handler.
        error: Error raised by the handler.
    """

    state: str
    peer: str | None
    attempts: int
    started_at: datetime | None
    ended_at: datetime | None
    result: Any
    error: ErrorInfo | None


class ConflictInfo(msgspec.Struct):
    """A task whose result from the minority side of a network partition conflicts with its state in the cluster.

    Attributes:
        reconciliation: ID of the reconciliation that found the conflict.
        task: Task ID.
        cause: What happened to the task in the cluster: `running`, `ended`, `cancelled`, `deadline` (cancelled at its
            deadline), `key_reused` (its idempotency key belongs to a different request) or `gone` (purged).
        on_conflict: The task's conflict policy.
        phase: `waiting` (for the cluster's own attempt to finish), `merging`, `compensating`, `needs_intervention` or
            `settled`.
        outcome: Which result was kept: `cluster`, `island` (the minority's), `merged`, or `compensated` (the cluster's,
            after the minority's run was undone). Null while the conflict is open.
        detail: Why the conflict needs an operator, or why its policy could not be applied.
        resolver_task: ID of the merge or compensation task in progress.
        since: When the conflict was detected.
        settled_at: When the conflict was resolved.
        decided_by: Principal that resolved the conflict.
        island: State of the task in the minority partition.
        cluster: State of the task in the majority, if known.
    """

    id: str
    reconciliation: str | None
    task: str
    namespace: str
    handler: str
    cause: str
    on_conflict: str
    phase: str
    outcome: str | None
    detail: str
    resolver_task: str | None
    since: datetime
    settled_at: datetime | None
    decided_by: str | None
    island: ConflictSideInfo
    cluster: ConflictSideInfo | None


class ConflictListInfo(msgspec.Struct):
    """A page of conflicts over tasks that both sides of a network partition handled, newest first.

    Attributes:
        cursor: Cursor of the next page. Null on the last page.
    """

    conflicts: list[ConflictInfo]
    cursor: str | None = None


class ReconciliationQuery(PageQuery, kw_only=True):
    """Selects a page of reconciliations.

    Attributes:
        peer: Peer ID.
        phase: Phase of the reconciliation.
    """

    peer: str | None = None
    phase: ReconciliationPhase | None = None


class ConflictQuery(FilteredPageQuery, kw_only=True):
    """Selects a page of conflicts.

    Attributes:
        reconciliation: Reconciliation number.
        phase: Phase of the conflict. `open` matches every phase but `settled`.
        handler: Handler name.
        task: Task ID.
    """

    reconciliation: RecordNumber | None = None
    phase: Literal["open", "settled", "waiting", "merging", "compensating", "needs_intervention"] | None = None
    handler: HandlerName | None = None
    task: str | None = None


class OfflineResultInfo(msgspec.Struct):
    """The outcome of a task that ran on a peer without a quorum, before the cluster has committed that outcome.

    Attributes:
        task: Task ID.
        peer: Peer that ran the task.
        attempts: Number of attempts.
        ended_at: When the task finished.
        result: Return value of the handler.
        error: Error raised by the handler.
    """

    task: str
    peer: str
    attempts: int
    ended_at: datetime
    result: Any
    error: ErrorInfo | None


class OutboxEntryInfo(msgspec.Struct):
    """A submission that a peer without a quorum stored in its local outbox for later delivery to the cluster.

    Attributes:
        number: Entry number, unique on this peer.
        peer: Peer that stores the entry.
        state: `waiting`, `delivered`, `refused` (rejected by the cluster), `unknown` (an attempt may have
            succeeded, and the entry is not sent again) or `unreadable`.
        accepted_at: When the peer stored the entry.
        settled_at: When it stopped waiting.
        ids: Task IDs that the peer assigned.
        committed_ids: Task IDs in the cluster. They differ from `ids` if a task repeats an idempotency or unique key.
        reason: Why the entry is `refused`, `unknown` or `unreadable`.
        offline_results: Results of tasks that already ran while the peer was cut off from the majority.
    """

    number: int
    peer: str
    state: str
    accepted_at: datetime
    settled_at: datetime | None
    ids: list[str]
    committed_ids: list[str]
    reason: str
    offline_results: list[OfflineResultInfo] = []


class OutboxInfo(msgspec.Struct):
    """A page of outbox entries, oldest first.

    Attributes:
        waiting: Total number of undelivered entries in the caller's namespaces.
        entries: The entries on this page.
        cursor: Cursor of the next page. Null on the last page.
    """

    waiting: int
    entries: list[OutboxEntryInfo]
    cursor: str | None


class OutboxQuery(Query, kw_only=True):
    """Selects a page of the outbox.

    Attributes:
        limit: Maximum number of items per page.
        cursor: Cursor returned with the previous page.
    """

    limit: PageSize = DEFAULT_PAGE_SIZE
    cursor: str | None = None


_CONFLICT: Final = Resource("/v1/conflicts/{number}", "conflict_", namespaced=True)

LIST: Final = read(
    "/v1/reconciliations",
    "reconciliations",
    "List the uploads of task results that peers produced during network partitions, newest first",
    ReconciliationListInfo,
    ReconciliationQuery,
)
GET: Final = read(
    "/v1/reconciliations/{number}",
    "reconciliation",
    "Get one peer's upload of the task results that it produced during a network partition",
    ReconciliationInfo,
)
LIST_CONFLICTS: Final = read(
    "/v1/conflicts",
    "conflicts",
    "List conflicts over tasks that both sides of a network partition handled, newest first",
    ConflictListInfo,
    ConflictQuery,
)
GET_CONFLICT: Final = _CONFLICT.get(
    "conflict",
    "Get what each side of a network partition did with a task, and how the conflict is resolved",
    ConflictInfo,
)
RESOLVE_CONFLICT: Final = _CONFLICT.action(
    "resolve",
    "Choose the outcome of a task that both sides of a network partition handled",
    "operate",
    ResolveRequest,
    ConflictInfo,
    retry=IDEMPOTENT,
)
LIST_OUTBOX: Final = read_local(
    "/v1/outbox", "outbox", "List the entries in this peer's outbox", OutboxInfo, OutboxQuery, namespaced=True
)
GET_OUTBOX_ENTRY: Final = read_local(
    "/v1/outbox/{number}", "outbox_entry", "Get an outbox entry", OutboxEntryInfo, namespaced=True
)
DELETE_OUTBOX_ENTRY: Final = delete(
    "/v1/outbox/{number}",
    "outbox_delete",
    "Withdraw a submission that cannot have reached the cluster, or delete a rejected or unknown one",
    "submit",
    headers=(),
    namespaced=True,
)
