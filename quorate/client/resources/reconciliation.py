"""Work with peers that a network partition has cut off.

The outbox accepts tasks through a peer that may have no quorum. Reconciliation reports show the work that such peers
did, and its conflicts with the majority.
"""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from http import HTTPStatus
from typing import Any, TypedDict, Unpack

from quorate.api import reconciliation as reconciliation_api
from quorate.api import tasks as tasks_api
from quorate.api.reconciliation import (
    ConflictInfo,
    OutboxEntryInfo,
    ReconciliationInfo,
    ReconciliationListInfo,
    ResolveRequest,
)
from quorate.api.types import MAX_PAGE_SIZE
from quorate.client.blobs import send_with_blobs
from quorate.client.core import AsyncResource
from quorate.client.protocol.filters import Consistency, build_query
from quorate.client.protocol.messages import build_request
from quorate.client.transport.http import collect
from quorate.scheduling.model.limits import ConflictResolution


class AsyncOutboxEntries(AsyncResource):
    """A peer's outbox, which stores submitted tasks while the peer has no quorum. Available as `client.outbox`.

    Each peer has its own outbox, so use a client with a single endpoint. A waiting entry is stored only on that peer's
    disk until the cluster accepts it.

    In a sharded cluster, the outbox also stores tasks for a shard that the peer cannot reach. `put` uses a peer of
    the client's `shard`, or else the first endpoint that responds. The other methods then use the peer that stored the
    latest entry.
    """

    async def put(self, task: Mapping[str, Any]) -> OutboxEntryInfo:
        """Submit a task to the cluster, or store it in the outbox if the peer cannot reach a quorum of its shard.

        Args:
            task: A task request, such as `charge.request("o-1", 999)`. It cannot have `debounce`.

        Returns:
            The outbox entry. Its number is 0 if the cluster accepted the task directly.
        """
        async with self._core.prepare_async([task]) as prepared:
            # `accept=local` lets the peer store the task in its outbox. The request is not routed by its namespace,
            # because that shard may be unreachable.
            request = build_request(tasks_api.SUBMIT, body=prepared.bodies[0], query={"accept": "local"})
            send = partial(self._transport.send, request)
            response = await send_with_blobs(self._transport, prepared.blobs, send, accept="local")
        if response.status == HTTPStatus.ACCEPTED:  # 202 means that the task is only in the peer's outbox.
            return tasks_api.SUBMIT.decode_as(response.body, OutboxEntryInfo)
        # The cluster has accepted the task at once, so no entry exists. It is reported like a delivered one.
        info = tasks_api.SUBMIT.decode(response.body)
        at = info.submitted_at or datetime.now(UTC)
        ids = [info.id]
        return OutboxEntryInfo(
            number=0, peer="", state="delivered", accepted_at=at, settled_at=at, ids=ids, committed_ids=ids, reason=""
        )

    async def list(self) -> Sequence[OutboxEntryInfo]:
        """Return all submissions in the peer's outbox, oldest first."""
        query = {"limit": MAX_PAGE_SIZE}
        return await collect(self._transport.paginate(reconciliation_api.LIST_OUTBOX, lambda page: page.entries, query))

    async def get(self, number: int) -> OutboxEntryInfo:
        """Get one submission from the peer's outbox.

        Args:
            number: Entry number.

        Returns:
            The entry and its delivery state.

        Raises:
            NotFoundError: The entry does not exist.
        """
        return await self._transport.call(reconciliation_api.GET_OUTBOX_ENTRY, number)

    async def delete(self, number: int) -> None:
        """Withdraw a waiting outbox entry, or delete a rejected, unknown or unreadable one.

        Args:
            number: Entry number.

        Raises:
            ConflictError: The entry may have reached the cluster.
        """
        await self._transport.call(reconciliation_api.DELETE_OUTBOX_ENTRY, number)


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

    async def pending_upload(self) -> ReconciliationListInfo:
        """Return a peer's progress in uploading the task results that it produced while cut off from the majority.

        The result is a page of at most one reconciliation. Its `pending_uploads` counts the task results that remain,
        and its `upload_error` says why the cluster rejects them, if it does. Both describe whichever peer responds, so
        use a client with a single endpoint. This works without quorum.
        """
        return await self._transport.call(reconciliation_api.LIST, query={"limit": 1, "consistency": "stale"})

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
