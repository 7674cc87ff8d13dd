"""Read, explain, signal, cancel and retry tasks, either one at a time or all that match a filter."""

import math
from collections import Counter
from collections.abc import AsyncGenerator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any, TypeVar, Unpack, cast

from quorate.api import bulk as bulk_api
from quorate.api import explain as explain_api
from quorate.api import overview as overview_api
from quorate.api import tasks as tasks_api
from quorate.api import workflows as workflows_api
from quorate.api.bulk import BulkAction, BulkPreviewInfo, BulkResultInfo, BulkSummaryInfo
from quorate.api.endpoint import Endpoint, RetrySafety
from quorate.api.explain import AttemptLogInfo, ExplanationInfo, PlacementInfo, ProgressInfo, TaskLogsInfo
from quorate.api.overview import FailureSummaryInfo
from quorate.api.tasks import CheckpointInfo, CheckpointRestoreRequest, TaskCancelRequest, TaskInfo, TimelineEventInfo
from quorate.api.types import MAX_PAGE_SIZE
from quorate.api.workflows import JournalEntryInfo, PublishedInfo
from quorate.client.core import AsyncResource
from quorate.client.protocol.bulk import BulkFilters, BulkReport, build_bulk_request, decode_bulk_line
from quorate.client.protocol.filters import Consistency, StreamFilters, TaskFilters, build_query
from quorate.client.protocol.messages import ClientRequest, Query, build_request
from quorate.client.protocol.sse import Event
from quorate.client.protocol.tasks import TypedSignal, TypedUpdate, V_contra
from quorate.client.published import TypedPublished, read_value, read_values
from quorate.client.transport.http import REOPEN_PAUSE_S
from quorate.conversion.durations import Duration, to_seconds
from quorate.scheduling.model.published import PublishedValue
from quorate.scheduling.model.retries import RetryFrom

T = TypeVar("T")

MAX_PROBLEMS = 100
HISTORY_BYTES = 1024 * 1024 * 1024
"""The default size of the task history, all of which a preview may have to read."""
_PREVIEW = replace(bulk_api.APPLY, retry=RetrySafety.READ_ONLY)


class _BulkProgress:
    """The results of a bulk action, summed over its requests. See `BulkReport` for the attributes."""

    def __init__(self, cursor: str | None) -> None:
        self.cursor = cursor
        self.stopped = ""
        self.is_finished = False
        """Whether a peer has reported that no task is left, or that the limit was reached."""
        self._outcomes = Counter[str]()
        self._reasons = Counter[str]()
        self._problems: list[BulkResultInfo] = []
        self._descendants = 0

    @property
    def matched(self) -> int:
        return self._outcomes.total()

    def on_lines(self, lines: list[bytes]) -> None:
        """Handle response lines: the result for each task, and then a summary."""
        for line in map(decode_bulk_line, lines):
            if line is None:  # A newer peer has added this kind of line.
                continue
            self.cursor = line.cursor
            if isinstance(line, BulkSummaryInfo):
                self.stopped = line.stopped
                # A summary has no cursor if no task is left. If the peer has stopped for another reason than the
                # caller's limit, such as `quota` or `no_quorum`, `_apply` continues from the cursor.
                self.is_finished = line.cursor is None or line.stopped == "limit"
            else:
                self._count(line)

    def _count(self, result: BulkResultInfo) -> None:
        """Add the result of the bulk action on one task to the totals."""
        self._outcomes[result.outcome] += 1
        self._descendants += result.descendants
        if result.outcome == "refused":
            self._reasons[result.reason] += 1
        # A task that another request has already retried needs no attention, so it is not listed as a problem.
        is_problem = result.outcome != "done" and result.reason != "already_retried"
        if is_problem and len(self._problems) < MAX_PROBLEMS:
            self._problems.append(result)

    def to_report(self) -> BulkReport:
        done = self._outcomes["done"]
        refused = self._outcomes["refused"]
        return BulkReport(
            matched=self.matched,
            done=done,
            refused=refused,
            unknown=self.matched - done - refused,
            problems=tuple(self._problems),
            cursor=self.cursor,
            stopped=self.stopped,
            reasons=dict(self._reasons),
            descendants=self._descendants,
        )


class AsyncBulk(AsyncResource):
    """Bulk actions, available as `client.bulk`.

    An action is not atomic: it succeeds or fails for each task separately. If a peer fails, the action resumes on
    another peer after the last reported task.
    """

    async def preview(
        self,
        action: BulkAction,
        /,
        *,
        from_: RetryFrom | None = None,
        accept: str | None = None,
        skip: bool = False,
        **filters: Unpack[BulkFilters],
    ) -> BulkPreviewInfo:
        """Count the tasks that a bulk action would change or refuse, without changing anything.

        Args:
            action: "cancel", "retry", "ready", "priority" or "purge".
            from_: As for `retry`.
            accept: As for `ready`.
            skip: As for `ready`.
            **filters: See `BulkFilters`.

        Returns:
            The number of tasks that would be changed or left, the reasons for the latter, and a sample.
        """
        # The "priority" action requires a value. A preview does not apply it, so 0 serves as a placeholder.
        priority = 0 if action == "priority" else None
        body = build_bulk_request(
            action, filters, dry_run=True, priority=priority, from_=from_, accept=accept, skip=skip
        )
        # Counting may read the whole history. Declaring that as a large transfer makes the client wait for as long as
        # the peer answers liveness checks, instead of applying its usual timeout.
        response = await self._transport.send(_build_request(_PREVIEW, body)._replace(transfer_bytes=HISTORY_BYTES))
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

    async def retry(self, *, from_: RetryFrom | None = None, **filters: Unpack[BulkFilters]) -> BulkReport:
        """Retry the matching failed tasks, oldest first.

        A call whose error a workflow has received is retried only through that workflow.

        Args:
            from_: As for `client.retry`. It applies to all matching workflows, so check `preview` first.
            **filters: See `BulkFilters`.

        Returns:
            The number of tasks with each outcome.
        """
        return await self._apply(build_bulk_request("retry", filters, from_=from_))

    async def ready(
        self, *, accept: str | None = None, skip: bool = False, **filters: Unpack[BulkFilters]
    ) -> BulkReport:
        """Allow the matching held tasks to run, as `client.ready` does for one task.

        Args:
            accept: The name of a step or task. It limits the action to diverged workflows, which then continue although
                they now pass other arguments to their recorded calls of that name.
            skip: Limit the action to the workflows whose retry has changed or omitted a kept call, and make them forget
                that call. A changed call then runs with a new ID.
            **filters: See `BulkFilters`.

        Returns:
            The number of tasks with each outcome.
        """
        return await self._apply(build_bulk_request("ready", filters, accept=accept, skip=skip))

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

        If no task is reported for the client's timeout, return an incomplete report with the cursor from which to
        continue.
        """
        limit = int(body["limit"])
        progress = _BulkProgress(body.get("cursor"))
        deadline = self._backend.now() + self._transport.timeout_s
        while progress.matched < limit:
            matched_before = progress.matched
            remainder = {"limit": limit - progress.matched, "cursor": progress.cursor or None}
            # `peer_timeout_s=math.inf` removes the limit on the total duration of the response, which continues for as
            # long as the action does. The transport still notices a peer that stays silent.
            request = _build_request(bulk_api.APPLY, {**body, **remainder})._replace(peer_timeout_s=math.inf)
            progress.stopped = "connection lost"  # The summary at the end of a complete response replaces this.
            # This also returns, without an error, if the connection breaks in the middle of the response.
            await self._transport.long_poll(request, progress.on_lines)
            if progress.matched > matched_before:
                deadline = self._backend.now() + self._transport.timeout_s
            if progress.is_finished or self._backend.now() > deadline:
                return progress.to_report()
            await self._backend.sleep(REOPEN_PAUSE_S)
        progress.stopped = "limit"
        return progress.to_report()


def _build_request(endpoint: Endpoint[Any], body: Mapping[str, Any]) -> ClientRequest:
    """Build a bulk request for the shard that has the namespace or the parent in its filter."""
    namespace = body["filter"].get("namespace", "")
    parent = body["filter"].get("parent", "")
    return build_request(endpoint, body=body, namespace=namespace, identifier=parent)


LOG_POLL_INTERVAL_S = 0.5


class AsyncTaskMethods(AsyncResource):
    """The client methods that operate on existing tasks."""

    def tasks(self, **filters: Unpack[TaskFilters]) -> AsyncGenerator[TaskInfo, None]:
        """List unfinished and finished tasks, fetching pages as needed.

        Without a namespace, the list covers all shards. It issues an `IncompleteListWarning` if one is unavailable.

        Args:
            **filters: See `TaskFilters`.

        Returns:
            An iterator over the matching tasks, newest first.
        """
        return self._transport.paginate(tasks_api.LIST, lambda page: page.tasks, build_query(filters))

    async def count(self, **filters: Unpack[TaskFilters]) -> int:
        """Count the tasks that `tasks` would list, without fetching them.

        Args:
            **filters: See `TaskFilters`.

        Returns:
            The exact number of unfinished tasks, and of finished ones in the history, that match.

        Raises:
            NoQuorumError: The count covers all shards, and one of them is unavailable.
        """
        query = {**build_query(filters), "limit": "1", "total": "true"}
        # Counting may read the whole history. Declaring that as a large transfer makes the client wait for as long as
        # the peer answers liveness checks, instead of applying its usual timeout.
        page = await self._transport.call(tasks_api.LIST, query=query, transfer_bytes=HISTORY_BYTES)
        assert page.total is not None
        return page.total

    async def logs(
        self, task: str, *, attempt: int | None = None, follow: bool = False, consistency: Consistency = "linearizable"
    ) -> AsyncGenerator[AttemptLogInfo, None]:
        """Read the lines that a task's handler printed or logged, from the peers that ran its attempts.

        Args:
            task: Task ID.
            attempt: Read only this attempt. Defaults to those in the task's timeline, or to all of a workflow.
            follow: Keep waiting for new lines until the task ends or, with `attempt`, until that attempt ends.
            consistency: "linearizable", or "stale" to look up the task's attempts without quorum.

        Returns:
            An iterator over parts of the logs. Each part has either further `lines` of one attempt, or a `status` that
            explains why there are none, such as "unreachable" or "expired".

        Raises:
            NotFoundError: The task or the attempt does not exist. This is raised during iteration.
        """

        async def fetch(**query: int | None) -> TaskLogsInfo:
            return await self._transport.call(explain_api.LOGS, task, query={**query, "consistency": consistency})

        last_yielded_line: dict[int, int] = {}  # By attempt number.
        last_status: dict[int, str] = {}  # By attempt number.
        latest = attempt or 1  # The newest attempt that an overview has listed, or else the first one to read.
        while True:
            overview = await fetch(attempt=attempt, tail=0)  # This lists the attempts without their lines.
            summaries = {summary.attempt: summary for summary in overview.attempts}
            previous_latest = latest
            latest = max(summaries, default=latest)
            # The overview lists only recent attempts. A workflow logs each line in just one of its attempts, so the
            # older ones are read too. If the first overview lists attempts 40 to 50, this adds attempts 1 to 39.
            unlisted = range(previous_latest, latest) if overview.is_workflow else ()
            for number in sorted({*summaries, *unlisted}):
                summary = summaries.get(number) or (await fetch(attempt=number, tail=0)).attempts[0]
                # Fetch the new lines page by page. Afterwards, `part` has the attempt's latest status.
                part = summary
                while part.status == "available" and last_yielded_line.get(number, 0) < summary.last_line:
                    (part,) = (await fetch(attempt=number, after_line=last_yielded_line.get(number, 0))).attempts
                    if not part.lines:
                        break
                    last_yielded_line[number] = part.lines[-1].number
                    yield part
                may_still_log = part.running and follow
                is_usually_empty = overview.is_workflow and not attempt  # Most attempts of a workflow log nothing.
                if part.status == "empty" and (may_still_log or is_usually_empty):
                    continue
                # A status such as "unreachable" explains why lines are missing. It is yielded only when it changes, and
                # not again on every poll.
                if part.status != "available" and part.status != last_status.get(number):
                    yield part
                last_status[number] = part.status
            if not follow or overview.has_ended:
                return
            if attempt is not None and not overview.attempts[0].running:  # The requested attempt has ended.
                return
            await self._backend.sleep(LOG_POLL_INTERVAL_S)

    async def why(self, task: str) -> ExplanationInfo:
        """Explain why a task is in its current state, for example why it has not started.

        Args:
            task: Task ID.

        Returns:
            The explanation, as text and as structured fields.

        Raises:
            NotFoundError: The task does not exist or has expired from history.
        """
        return await self._transport.call(explain_api.WHY, task)

    async def signal(
        self, task: str, signal: TypedSignal[V_contra] | str, value: V_contra | None = None, *, key: str = ""
    ) -> TaskInfo:
        """Send a signal to a workflow. It is stored until the workflow reads it, even if the workflow has not started.

        Args:
            task: Task ID of the workflow.
            signal: A `quorate.Signal`, or its name.
            value: The value that the workflow receives.
            key: Idempotency key. The workflow receives only the first signal with this key, for as long as the
                history retains keys (seven days by default). Generated if omitted.

        Returns:
            The workflow. Its `warnings` say if it declares no signal of this name.

        Raises:
            TypeError: The value does not have the signal's type, or cannot be sent as JSON.
            NotFoundError: The task does not exist or has expired from history.
            ConflictError: The task has ended or is not a workflow.
            RequestRejectedError: The workflow declares another type, the value is too large, or the journal is full.
        """
        return await self._core.signal(task, signal, value, key)

    async def read(
        self,
        task: str,
        published: TypedPublished[T] | str,
        *,
        after: int | None = None,
        timeout: Duration | None = None,
    ) -> PublishedValue[T]:
        """Read a value that a workflow has published, or wait until it changes or the workflow ends.

        Args:
            task: Task ID of the workflow.
            published: A `quorate.Published`, or its name to get the JSON form of the value.
            after: Wait until the version is higher than this one. 0 waits for the first value.
            timeout: Seconds to wait, or None to wait indefinitely. A timeout without `after` implies `after=0`.

        Returns:
            The latest value with its version and the workflow's state. If there is none, the version is 0.

        Raises:
            TimeoutError: The value did not change in time.
            NotFoundError: The task does not exist or has expired from history.
            ConflictError: The task is not a workflow.
            ConversionError: The workflow has published a value of another type.
        """
        return await read_value(self._core, task, published, after, to_seconds(timeout))

    async def read_all(self, task: str, *, after: int | None = None, timeout: Duration | None = None) -> PublishedInfo:
        """Read all values that a workflow has published at the same moment, or wait until one changes.

        Args:
            task: Task ID of the workflow.
            after: Wait until a version is higher than this one, or the workflow has ended.
            timeout: Seconds to wait, or None to wait indefinitely. A timeout without `after` implies `after=0`.

        Returns:
            The JSON form of the values, their versions and the workflow's state.

        Raises:
            TimeoutError: No value changed in time.
            NotFoundError: The task does not exist or has expired from history.
            ConflictError: The task is not a workflow.
        """
        return await read_values(self._core, task, None, after, to_seconds(timeout))

    async def update(
        self,
        task: str,
        update: TypedUpdate[V_contra, T] | str,
        value: V_contra | None = None,
        *,
        key: str = "",
        timeout: Duration | None = None,
    ) -> T:
        """Send an update to a workflow, and wait for its reply. This needs the `submit` and `read` permissions.

        Args:
            task: Task ID of the workflow.
            update: A `quorate.Update`, or its name.
            value: The value that the workflow receives.
            key: Idempotency key. A call that repeats it gets the first call's outcome. Generated if omitted.
            timeout: Seconds to wait for the reply, or None to wait indefinitely.

        Returns:
            The workflow's reply.

        Raises:
            TypeError: The value does not have the update's type, or cannot be sent as JSON.
            UpdateRejectedError: The workflow rejected the update.
            UpdateUnreadError: The workflow ended without reading the update.
            UpdateUnansweredError: The workflow read the update, and ended or restarted without answering it.
            TimeoutError: The workflow has not replied in time. It keeps the update.
            ConflictError: The task had already ended, or is not a workflow.
            RequestRejectedError: As for `signal`, or the key belongs to another update.
        """
        return cast(T, await self._core.update(task, update, value, key, to_seconds(timeout)))

    def journal(self, task: str, consistency: Consistency = "linearizable") -> AsyncGenerator[JournalEntryInfo, None]:
        """Read the calls that a workflow has made and the events that it has received.

        Args:
            task: Task ID of the workflow.
            consistency: "linearizable", or "stale" to read one peer's local state without quorum.

        Returns:
            An iterator over the entries, oldest first. It is empty if the task has no journal.

        Raises:
            NotFoundError: The task does not exist or has expired from history. This is raised during iteration.
        """
        query: Query = {"limit": MAX_PAGE_SIZE, "consistency": consistency}
        return self._transport.paginate(workflows_api.JOURNAL, lambda page: page.entries, query, task)

    async def ready(
        self, task: str, not_before: datetime | str | None = None, *, skip: bool = False, accept: str | None = None
    ) -> TaskInfo:
        """Allow a held task to run.

        Args:
            task: Task ID.
            not_before: New earliest start time, with a time zone.
            skip: Make a workflow omit the compensation that has failed, instead of running it again. If a retry has
                changed or omitted a kept call, forget that call, so that a changed one runs with a new ID.
            accept: The name of a step or task. A diverged workflow then continues although it now passes other
                arguments to the calls of that name which it has recorded.

        Returns:
            The updated task.

        Raises:
            NotFoundError: The task does not exist or has expired from history.
            ConflictError: The task is not held.
            RequestRejectedError: The task has recorded no call with the name in `accept`.
        """
        body = {"not_before": not_before, "skip": skip, "accept": accept}
        return await self._transport.call(tasks_api.READY, task, body=body)

    async def cancel(self, task: str, reason: str = "", *, force: bool = False) -> TaskInfo:
        """Cancel a task. Cancelling it again has no effect.

        A workflow that has started is only asked to cancel. It runs its cleanup first, and may still succeed or fail.

        Args:
            task: Task ID.
            reason: Explanation to record with the task.
            force: End a workflow at once, without its cleanup.

        Returns:
            The updated task.

        Raises:
            NotFoundError: The task does not exist or has expired from history.
            ConflictError: The task has already succeeded or failed.
        """
        return await self._transport.call(tasks_api.CANCEL, task, body=TaskCancelRequest(reason, force=force))

    async def retry(self, task: str, *, from_: RetryFrom | None = None) -> TaskInfo:
        """Run a failed task again, with its ID and a fresh retry budget.

        A workflow continues at the first call that has failed or that a saga has undone.

        Args:
            task: Task ID.
            from_: For a workflow, "failure" to continue there even if that is not certainly safe, or "start" to repeat
                all its calls. The task's `workflow.retry_needs` says whether you must choose.

        Returns:
            The task after the retry.

        Raises:
            NotFoundError: The task does not exist or has expired from history.
            ConflictError: The task has not failed, was already retried, is the call of a workflow, has been superseded
                by a newer debounced task, or is a workflow that needs `from_`.
        """
        return await self._transport.call(tasks_api.RETRY, task, body=tasks_api.TaskRetryRequest(from_))

    def events(self, after: str = "", **filters: Unpack[StreamFilters]) -> AsyncGenerator[Event, None]:
        """Stream cluster events. If a peer fails, the stream resumes on another without repeating events.

        Args:
            after: ID of the last event already seen. If empty, the stream starts with the next event. In a sharded
                cluster, an ID is valid only in its shard, so pass `namespace` or create the client with `shard`.
            **filters: See `StreamFilters`.

        Returns:
            An endless iterator over the events.
        """
        return self._transport.events(after, build_query(filters))


class AsyncDiagnostics(AsyncResource):
    """Details of how tasks run and fail, available as `client.diagnostics`."""

    async def timeline(self, task: str) -> list[TimelineEventInfo]:
        """Get the state changes and custom events of a task.

        Args:
            task: Task ID.

        Returns:
            The events, oldest first.

        Raises:
            NotFoundError: The task does not exist or has expired from history.
        """
        return (await self._transport.call(tasks_api.TIMELINE, task)).events

    async def progress(self, task: str, consistency: Consistency = "linearizable") -> ProgressInfo:
        """Get the latest progress that a running task or a workflow reported with `context.progress()`.

        Args:
            task: Task ID.
            consistency: "linearizable", or "stale" to look up the running attempt without quorum.

        Returns:
            The progress, or a `status` that explains why there is none.

        Raises:
            NotFoundError: The task does not exist or has expired from history.
        """
        return await self._transport.call(explain_api.PROGRESS, task, query={"consistency": consistency})

    async def placement(self, task: str) -> PlacementInfo:
        """Rank the peers by how suitable they are for running a task.

        Args:
            task: Task ID.

        Returns:
            The suitable peers with their scores, and the requirements that the other peers do not meet.

        Raises:
            NotFoundError: The task does not exist or has expired from history.
        """
        return await self._transport.call(explain_api.PLACEMENT, task)

    async def open_failures(self, *, namespace: str | None = None, limit: int = 100) -> FailureSummaryInfo:
        """Count and group the failed tasks that have been neither retried nor purged. This works without quorum.

        A workflow counts once, with its failed call as the cause. To list or retry the tasks of a group, pass its
        `name` as the filter `failure_group`.

        Args:
            namespace: Count only this namespace. By default, all namespaces of the responding peer's shard are counted.
            limit: Maximum number of groups, up to 1,000.

        Returns:
            The total, and the largest groups.
        """
        return await self._transport.call(overview_api.FAILURES, query={"namespace": namespace, "limit": limit})


class AsyncCheckpoints(AsyncResource):
    """The checkpoints of tasks, available as `client.checkpoints`."""

    async def list(self, task: str) -> Sequence[CheckpointInfo]:
        """List the checkpoints that a task has saved.

        Args:
            task: Task ID.

        Returns:
            The retained checkpoints, newest first.

        Raises:
            NotFoundError: The task does not exist or has expired from history.
        """
        return (await self._transport.call(tasks_api.CHECKPOINTS, task)).checkpoints

    async def restore(self, task: str, checkpoint: int) -> Sequence[CheckpointInfo]:
        """Select the checkpoint from which the task's next attempt resumes.

        Args:
            task: Task ID.
            checkpoint: Checkpoint number.

        Returns:
            The retained checkpoints, newest first.

        Raises:
            NotFoundError: The task or the checkpoint does not exist.
        """
        body = CheckpointRestoreRequest(checkpoint)
        return (await self._transport.call(tasks_api.RESTORE, task, body=body)).checkpoints
