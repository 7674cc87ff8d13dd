"""Inspect the work that peers did while cut off by a network partition, and resolve its conflicts with the majority."""

from collections.abc import Sequence
from typing import TypedDict, Unpack

import msgspec

from quorate.api import reconciliation as reconciliation_api
from quorate.api.reconciliation import ConflictInfo, ReconciliationInfo, ResolveRequest
from quorate.api.types import MAX_PAGE_SIZE
from quorate.client.core import AsyncResource
from quorate.client.protocol.filters import Consistency, build_query
from quorate.client.transport.streams import collect
from quorate.scheduling.model.limits import ConflictResolution


class ConflictFilters(TypedDict, total=False):
    """Filters for listing conflicts over tasks that both sides of a network partition handled.

    Attributes:
        reconciliation: Reconciliation ID.
        phase: Phase of the conflict, or "open" for all unresolved conflicts.
        namespace: Namespace of the task.
        handler: Handler of the task.
        task: Task ID.
    """

    reconciliation: str
    phase: str
    namespace: str
    handler: str
    task: str


class UploadStatus(msgspec.Struct, frozen=True):
    """The task results that a peer produced while cut off from the majority and has not uploaded yet.

    Attributes:
        pending_uploads: Number of results.
        upload_error: Why the cluster is rejecting them, if it is.
    """

    pending_uploads: int
    upload_error: str | None


class AsyncReconciliations(AsyncResource):
    """Reconciliations and their conflicts, available as `client.reconciliations`.

    A reconciliation is one peer's upload of the task results that it produced on the minority side of a network
    partition. A conflict arises if the majority handled one of those tasks too.
    """

    async def list(
        self, *, peer: str = "", phase: str = "", limit: int = 1_000, consistency: Consistency = "linearizable"
    ) -> Sequence[ReconciliationInfo]:
        """List reconciliations: the uploads of task results by peers that were cut off from the majority.

        Args:
            peer: Include only those of this peer.
            phase: Include only those in this phase: "uploading", "open" or "settled".
            limit: Maximum number of results.
            consistency: "linearizable", or "stale" to read one peer's local state without quorum.

        Returns:
            The reconciliations, newest first.
        """
        query = build_query({"peer": peer, "phase": phase, "consistency": consistency, "limit": MAX_PAGE_SIZE})
        stream = self._transport.paginate(reconciliation_api.LIST, lambda page: page.reconciliations, query)
        return await collect(stream, limit)

    async def pending_upload(self) -> UploadStatus:
        """Return how many task results a peer produced while cut off from the majority and has not uploaded yet.

        The count is for whichever peer responds, so use a client with a single endpoint. This works without quorum.
        """
        page = await self._transport.call(reconciliation_api.LIST, query={"limit": 1, "consistency": "stale"})
        return UploadStatus(page.pending_uploads, page.upload_error)

    async def get(self, reconciliation: str) -> ReconciliationInfo:
        """Get a reconciliation: one peer's upload of the task results that it produced during a network partition.

        Args:
            reconciliation: Reconciliation ID.

        Returns:
            Its phase, counts and durations.

        Raises:
            NotFoundError: The reconciliation does not exist.
        """
        return await self._transport.call(reconciliation_api.GET, reconciliation)

    async def conflicts(self, limit: int = 1_000, **filters: Unpack[ConflictFilters]) -> Sequence[ConflictInfo]:
        """List conflicts, which arise when both sides of a network partition handled the same task.

        Args:
            limit: Maximum number of results.
            **filters: See `ConflictFilters`.

        Returns:
            The conflicts, newest first.
        """
        query = build_query({**filters, "limit": MAX_PAGE_SIZE})
        stream = self._transport.paginate(reconciliation_api.LIST_CONFLICTS, lambda page: page.conflicts, query)
        return await collect(stream, limit)

    async def conflict(self, conflict: str) -> ConflictInfo:
        """Get a conflict over a task that both sides of a network partition handled.

        Args:
            conflict: Conflict ID.

        Returns:
            Both sides of the conflict, and its outcome if it is resolved.

        Raises:
            NotFoundError: The conflict does not exist.
        """
        return await self._transport.call(reconciliation_api.GET_CONFLICT, conflict)

    async def resolve(self, conflict: str, keep: ConflictResolution) -> ConflictInfo:
        """Choose the outcome of a task that both sides of a network partition handled.

        Args:
            conflict: Conflict ID.
            keep: "cluster" keeps the majority's result and "island" the minority's. "merge" runs the merge handler.
                "compensate" keeps the majority's result and undoes the minority's run.

        Returns:
            The updated conflict.

        Raises:
            ConflictError: The conflict was already resolved differently, or this resolution is not possible.
        """
        return await self._transport.call(reconciliation_api.RESOLVE_CONFLICT, conflict, body=ResolveRequest(keep))
