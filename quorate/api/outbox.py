"""Schemas and endpoints for a peer's outbox, which stores submissions while the peer has no quorum."""

from datetime import datetime
from typing import Any, Final

import msgspec

from quorate.api.endpoint import Endpoint, RetrySafety
from quorate.api.parameters import PageSize, Query
from quorate.api.tasks import ErrorInfo
from quorate.api.types import DEFAULT_PAGE_SIZE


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
        state: `waiting`, `delivered`, `refused` (rejected by the cluster) or `unreadable`.
        accepted_at: When the peer stored the entry.
        settled_at: When the cluster accepted or rejected it.
        ids: Task IDs that the peer assigned.
        committed_ids: Task IDs in the cluster. They differ from `ids` if a task repeats an idempotency or unique key.
        reason: Why the cluster rejected the entry.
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


LIST: Final = Endpoint(
    "GET",
    "/v1/outbox",
    "outbox",
    "List the entries in this peer's outbox",
    OutboxInfo,
    permission="read",
    query=OutboxQuery,
    headers=(),
    namespaced=True,
)
GET: Final = Endpoint(
    "GET",
    "/v1/outbox/{number}",
    "outbox_entry",
    "Get an outbox entry",
    OutboxEntryInfo,
    permission="read",
    headers=(),
    namespaced=True,
)
DELETE: Final = Endpoint(
    "DELETE",
    "/v1/outbox/{number}",
    "outbox_delete",
    "Withdraw a submission that cannot have reached the cluster, or delete a rejected one",
    bytes,
    permission="submit",
    retry=RetrySafety.NOT_IDEMPOTENT,
    headers=(),
    namespaced=True,
)
