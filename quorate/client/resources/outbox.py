"""Submit tasks through a peer that may have no quorum, and inspect its outbox."""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from http import HTTPStatus
from typing import Any

from quorate.api import reconciliation as reconciliation_api
from quorate.api import tasks as tasks_api
from quorate.api.reconciliation import OutboxEntryInfo
from quorate.api.types import MAX_PAGE_SIZE
from quorate.client.blobs import send_with_blobs
from quorate.client.core import AsyncResource
from quorate.client.protocol.messages import build_request
from quorate.client.protocol.tasks import encode_tasks, ensure_key
from quorate.client.transport.streams import collect
from quorate.conversion.uploads import PendingBlobs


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
            task: A task request, such as `charge.request("o-1", 999)`.

        Returns:
            The outbox entry. Its number is 0 if the cluster accepted the task directly.
        """
        async with self._core.intercept([task]) as (request,):
            request.update(ensure_key(request, self._backend.new_key))
            (body,) = encode_tasks([request], blobs := PendingBlobs())
            # The request is not routed by its namespace, because that shard may be unreachable.
            submission = build_request(tasks_api.SUBMIT, body=body, query={"accept": "local"})
            response = await send_with_blobs(self._transport, blobs, lambda: self._transport.send(submission), "local")
        if response.status == HTTPStatus.ACCEPTED:
            return tasks_api.SUBMIT.decode_as(response.body, OutboxEntryInfo)
        info = tasks_api.SUBMIT.decode(response.body)
        accepted_at = info.submitted_at or datetime.now(UTC)
        return OutboxEntryInfo(
            number=0,
            peer="",
            state="delivered",
            accepted_at=accepted_at,
            settled_at=accepted_at,
            ids=[info.id],
            committed_ids=[info.id],
            reason="",
        )

    async def list(self) -> Sequence[OutboxEntryInfo]:
        """Return all submissions in the peer's outbox, oldest first."""
        return await collect(
            self._transport.paginate(
                reconciliation_api.LIST_OUTBOX, lambda page: page.entries, {"limit": MAX_PAGE_SIZE}
            )
        )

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
        """Withdraw a waiting outbox entry, or delete a rejected or unreadable one.

        Args:
            number: Entry number.

        Raises:
            ConflictError: The entry may have reached the cluster.
        """
        await self._transport.call(reconciliation_api.DELETE_OUTBOX_ENTRY, number)
