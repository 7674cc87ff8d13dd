"""Apply one action to all tasks that match a filter."""

from collections import Counter
from collections.abc import Mapping
from contextlib import aclosing
from dataclasses import replace
from typing import Any, Unpack

from quorate.api import bulk as bulk_api
from quorate.api.bulk import BulkAction, BulkPreviewInfo, BulkResultInfo, BulkSummaryInfo
from quorate.api.endpoint import Endpoint, RetrySafety
from quorate.client.core import AsyncResource
from quorate.client.protocol.bulk import BulkFilters, BulkReport, build_bulk_request, decode_bulk_line
from quorate.client.protocol.messages import ClientRequest, build_request
from quorate.client.transport.http import REOPEN_PAUSE_S

MAX_PROBLEMS = 100
_PREVIEW = replace(bulk_api.APPLY, retry=RetrySafety.READ_ONLY)


class AsyncBulk(AsyncResource):
    """Bulk actions, available as `client.bulk`.

    An action is not atomic: it succeeds or fails for each task separately. If a peer fails, the action resumes on
    another peer after the last reported task.
    """

    async def preview(self, action: BulkAction, /, **filters: Unpack[BulkFilters]) -> BulkPreviewInfo:
        """Count the tasks that an action would affect, without changing them.

        Args:
            action: "cancel", "retry", "ready", "priority" or "purge".
            **filters: See `BulkFilters`.

        Returns:
            The number of matching tasks, and a sample of them.
        """
        body = build_bulk_request(action, filters, dry_run=True, priority=0 if action == "priority" else None)
        response = await self._transport.send(_build_request(_PREVIEW, body))
        return _PREVIEW.decode_as(response.body, BulkPreviewInfo)

    async def cancel(self, message: str = "", /, **filters: Unpack[BulkFilters]) -> BulkReport:
        """Cancel the matching unfinished tasks.

        Args:
            message: Cancellation reason to record with each task.
            **filters: See `BulkFilters`.

        Returns:
            The number of tasks with each outcome.
        """
        return await self._apply(build_bulk_request("cancel", filters, reason=message))

    async def retry(self, **filters: Unpack[BulkFilters]) -> BulkReport:
        """Retry the matching failed tasks, oldest first.

        Args:
            **filters: See `BulkFilters`.

        Returns:
            The number of tasks with each outcome.
        """
        return await self._apply(build_bulk_request("retry", filters))

    async def ready(self, **filters: Unpack[BulkFilters]) -> BulkReport:
        """Allow the matching held tasks to run, as `client.ready` does for one task.

        Args:
            **filters: See `BulkFilters`.

        Returns:
            The number of tasks with each outcome.
        """
        return await self._apply(build_bulk_request("ready", filters))

    async def set_priority(self, priority: int, /, **filters: Unpack[BulkFilters]) -> BulkReport:
        """Change the priority of the matching unfinished tasks.

        Args:
            priority: New priority, from -100 to 100.
            **filters: See `BulkFilters`.

        Returns:
            The number of tasks with each outcome.
        """
        return await self._apply(build_bulk_request("priority", filters, priority=priority))

    async def purge(self, **filters: Unpack[BulkFilters]) -> BulkReport:
        """Delete the matching finished tasks from history, which frees their idempotency keys.

        Args:
            **filters: See `BulkFilters`.

        Returns:
            The number of tasks with each outcome.
        """
        return await self._apply(build_bulk_request("purge", filters))

    async def _apply(self, body: Mapping[str, Any]) -> BulkReport:
        """Run a bulk action and count its results, resuming after the last reported task if the connection breaks.

        The client's timeout limits the time without progress, not the duration of the whole action.
        """
        counts, problems = Counter[str](), list[BulkResultInfo]()
        limit, cursor = int(body["limit"]), body.get("cursor")
        deadline = self._backend.now() + self._transport.timeout_s
        stopped = ""
        while counts.total() < limit:
            request = _build_request(
                bulk_api.APPLY, {**body, "limit": limit - counts.total(), "cursor": cursor or None}
            )
            summary: BulkSummaryInfo | None = None
            try:
                async with aclosing(self._transport.stream_lines(request)) as batches:
                    async for lines in batches:
                        for line in map(decode_bulk_line, lines):
                            if isinstance(line, BulkSummaryInfo):
                                summary = line
                                continue
                            counts[line.outcome] += 1
                            if line.outcome != "done" and len(problems) < MAX_PROBLEMS:
                                problems.append(line)
                            cursor, deadline = line.cursor, self._backend.now() + self._transport.timeout_s
            except OSError as error:
                stopped = f"connection lost: {error}"
            if summary is not None:
                cursor, stopped = summary.cursor, summary.stopped
                if cursor is None or stopped == "limit":
                    break
            if self._backend.now() > deadline:
                break
            await self._backend.sleep(REOPEN_PAUSE_S)
        else:
            stopped = "limit"
        outcomes = counts["done"], counts["refused"], counts["unknown"]
        return BulkReport(counts.total(), *outcomes, tuple(problems), cursor, stopped)


def _build_request(endpoint: Endpoint[Any], body: Mapping[str, Any]) -> ClientRequest:
    selector = body["filter"]
    return build_request(
        endpoint, body=body, namespace=selector.get("namespace", ""), identifier=selector.get("parent", "")
    )
