"""Inspect the work that peers did in a minority partition, and resolve its conflicts with the majority."""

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
    """Filters for listing conflicts.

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
    """The offline results that a peer still has to upload.

    Attributes:
        pending_uploads: Number of results.
        upload_error: Why the cluster is rejecting them, if it is.
    """

    pending_uploads: int
    upload_error: str | None


class AsyncReconciliations(AsyncResource):
    """Reconciliations after a partition, and their conflicts, available as `client.reconciliations`."""

    async def list(
        self, *, peer: str = "", phase: str = "", limit: int = 1_000, consistency: Consistency = "linearizable"
    ) -> Sequence[ReconciliationInfo]:
        """List reconciliations.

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
        """Return the upload backlog of the responding peer. This works without quorum.

        Use a client with a single endpoint to select the peer.
        """
        page = await self._transport.call(reconciliation_api.LIST, query={"limit": 1, "consistency": "stale"})
        return UploadStatus(page.pending_uploads, page.upload_error)

    async def get(self, reconciliation: str) -> ReconciliationInfo:
        """Get a reconciliation.

        Args:
            reconciliation: Reconciliation ID.

        Returns:
            Its phase, counts and durations.

        Raises:
            NotFoundError: The reconciliation does not exist.
        """
        return await self._transport.call(reconciliation_api.GET, reconciliation)

    async def conflicts(self, limit: int = 1_000, **filters: Unpack[ConflictFilters]) -> Sequence[ConflictInfo]:
        """List conflicts.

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
        """Get a conflict.

        Args:
            conflict: Conflict ID.

        Returns:
            Both sides of the conflict, and its outcome if it is resolved.

        Raises:
            NotFoundError: The conflict does not exist.
        """
        return await self._transport.call(reconciliation_api.GET_CONFLICT, conflict)

    async def resolve(self, conflict: str, keep: ConflictResolution) -> ConflictInfo:
        """Resolve an open conflict.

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
