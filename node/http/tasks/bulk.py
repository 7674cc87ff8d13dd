"""`POST /v1/tasks/bulk`: applies one action to every task that matches a filter.

Invariants:
- A bulk action consists of the same repeatable commands as single-task actions, and each task has its own outcome.
- Tasks are processed in batches, each after its own linearizable read, so a large request does not block others.
- Only tasks that existed at the start are included, so the operation terminates.
- Every line has a cursor. An interrupted request can resume on any peer without skipping or repeating a task.
"""

import asyncio
import re
from collections.abc import Mapping, Sequence
from typing import Final, Literal

import msgspec
from aiohttp import web

from quorate.api import bulk as api
from quorate.api.bulk import (
    BulkPreviewInfo,
    BulkRequest,
    BulkResultInfo,
    BulkSummaryInfo,
    BulkTrailerInfo,
    TaskSummaryInfo,
)
from quorate.api.endpoint import NDJSON
from quorate.consensus.fsm import SeqRange, TaskFilter
from quorate.consensus.protocol.commands import (
    Cancel,
    Done,
    MakeReady,
    PurgeTasks,
    Refused,
    SetPriority,
    Unknown,
)
from quorate.node.admission.errors import ProblemError, invalid_field, problem_from_outcome
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import prepare_read, route
from quorate.node.http.serialization import encode
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.search import build_filter, find_ended_tasks, find_live_tasks, matches_filter
from quorate.scheduling.model.task import TERMINAL_STATES, State, Task, TaskId

MAX_LOOKUPS: Final = 3
"""Maximum tries to purge a batch.

The cluster rejects a purge if the task history changed after the batch was read.
"""
STALE_LOOKUP: Final = "stale_lookup"
ALL_STATES: Final = frozenset(State)

ActionResult = ProblemError | None
"""The result for one task. None means success."""
_PURGE_MESSAGES: Final = {
    "not_ended": "cannot purge task {}: it has not ended; cancel it first",
    "needed": "cannot purge task {}: an unfinished task depends on it",
    "changed": "task {} was retried during the purge; repeat the request",
    "not_found": "task {} has already been removed from the task history",
}
_CURSOR: Final = re.compile(r"([a-z]+)\.([0-9]{1,18})\.([0-9]{1,18})")
BATCH_SIZE: Final = 200
WORK_PER_TASK: Final = 4
"""Each task needs a proposal of its own, which costs more than a task in a submission."""
SAMPLE_SIZE: Final = 10


class BulkScope(msgspec.Struct, frozen=True):
    """The task states to which a bulk action applies, and the order in which it processes tasks.

    A task is always newer than its dependencies. Cancel and purge go from newest to oldest, so that they reach a task
    before its dependencies. Retry goes from oldest to newest, so that the dependencies are restarted first.
    """

    states: frozenset[State]
    order: Literal["newest", "oldest"]

    def narrow(self, task_filter: TaskFilter) -> TaskFilter:
        if len(self.states) == 1 and task_filter.state is None:
            return msgspec.structs.replace(task_filter, state=min(self.states))
        return task_filter


ACTIONS: Final[Mapping[str, BulkScope]] = {
    "cancel": BulkScope(ALL_STATES - TERMINAL_STATES, "newest"),
    "retry": BulkScope(frozenset({State.FAILED}), "oldest"),
    "priority": BulkScope(ALL_STATES - TERMINAL_STATES, "newest"),
    "purge": BulkScope(frozenset(TERMINAL_STATES), "newest"),
    "ready": BulkScope(frozenset({State.HELD}), "newest"),
}


class BulkExecutor:
    """Applies a bulk action to one batch of tasks at a time. `timeout_s` applies to each batch."""

    def __init__(self, service: HttpService, body: BulkRequest, timeout_s: float) -> None:
        self._service = service
        self._body = body
        self.timeout_s = timeout_s

    async def apply(self, tasks: Sequence[Task], index: int) -> Sequence[ActionResult]:
        """Apply the action and return one result per task.

        `index` is the Raft log index at which the tasks were read.
        """
        if self._body.action == "purge":
            return await self._purge(tasks, index)
        return await asyncio.gather(*[self._apply_to(task.id) for task in tasks])

    async def _apply_to(self, task: TaskId) -> ActionResult:
        gateway = self._service.gateway
        try:
            match self._body.action:
                case "retry":
                    await gateway.retry(task, self.timeout_s)
                case "cancel":
                    await gateway.propose(Cancel(task, self._body.reason), self.timeout_s)
                case "ready":
                    await gateway.propose(MakeReady(task, None), self.timeout_s)
                case "priority":
                    await gateway.propose(SetPriority(task, self._body.priority or 0), self.timeout_s)
        except ProblemError as problem:
            return problem
        return None

    async def _purge(self, tasks: Sequence[Task], index: int) -> Sequence[ActionResult]:
        for _ in range(MAX_LOOKUPS):
            targets = tuple([(task.id, task.end_seq) for task in tasks])
            outcome = await self._service.gateway.try_propose(PurgeTasks(targets, index), self.timeout_s)
            if isinstance(outcome, Done):
                return [_purge_problem(task, reason) for task, reason in zip(tasks, outcome.value, strict=True)]
            if isinstance(outcome, Unknown) or outcome.reason != STALE_LOOKUP:
                return [problem_from_outcome(outcome)] * len(tasks)
            index = await self._service.gateway.read_index(self.timeout_s)
            tasks = [self._service.peer.find(task.id) or task for task in tasks]
        return [
            problem_from_outcome(
                Refused(STALE_LOOKUP, "the task history changed repeatedly during the purge; retry the request")
            )
        ] * len(tasks)


def _purge_problem(task: Task, reason: str) -> ActionResult:
    if not reason:
        return None
    return ProblemError(404 if reason == "not_found" else 409, reason, _PURGE_MESSAGES[reason].format(task.id))


def _format_cursor(action: str, window: SeqRange) -> str:
    """Encode the range of task sequence numbers that a bulk action has yet to process."""
    return f"{action}.{window.above}.{window.below}"


def _parse_cursor(body: BulkRequest, last_seq: int) -> SeqRange:
    """Decode where a bulk action resumes. Without a cursor, the range covers the tasks that exist now.

    Raises:
        ProblemError: The cursor is invalid or from another action.
    """
    order = ACTIONS[body.action].order
    if body.cursor is None:
        return SeqRange(0, last_seq + 1, order)
    found = _CURSOR.fullmatch(body.cursor)
    if found is None or found[1] != body.action:
        raise invalid_field(
            "cursor", f"invalid cursor for bulk {body.action}; use a cursor returned by the same action, or omit it"
        )
    return SeqRange(int(found[2]), int(found[3]), order)


@route(api.APPLY)
async def post_bulk(service: HttpService, request: HttpRequest, body: BulkRequest) -> web.StreamResponse:
    action = ACTIONS[body.action]
    _validate_request(body, action)
    task_filter = build_filter(body.filter, request.caller)
    request.authorize(task_filter.namespace, "filter.namespace")
    if body.dry_run:
        request.caller.check_permission("read", "dry_run")
    with service.reserve_task_stream():
        index = await prepare_read(service, request)
        window = _parse_cursor(body, service.peer.machine.last_seq)
        if body.dry_run:
            return service.responses.json(encode(await _preview(service, body, task_filter, window)), index=index)
        return await _BulkStream(service, request, body, task_filter, window).run(index)


def _validate_request(body: BulkRequest, action: BulkScope) -> None:
    """Check that the fields of the request are consistent with its action."""
    if body.filter.is_empty and not body.all:
        raise invalid_field("filter", "an empty filter matches every task; add a filter or confirm with `all: true`")
    if body.all and not body.filter.is_empty:
        raise invalid_field("all", "`all` cannot be combined with a filter; remove one of them")
    if (body.priority is not None) is not (body.action == "priority"):
        expected = "is required" if body.priority is None else "is allowed only"
        raise invalid_field("priority", f"the field `priority` {expected} for the action `priority`")
    if body.reason and body.action != "cancel":
        raise invalid_field("reason", "the field `reason` is allowed only for the action `cancel`")
    if body.filter.state is not None and body.filter.state not in action.states:
        states = ", ".join(sorted(action.states))
        raise invalid_field(
            "filter.state",
            (
                f"the filter selects {body.filter.state} tasks, but the action {body.action} applies only to "
                f"tasks in these states: {states}"
            ),
        )


async def _fetch_page(
    service: HttpService, action: BulkScope, task_filter: TaskFilter, window: SeqRange, limit: int
) -> list[Task]:
    """Return the next tasks that the bulk action should process, within the sequence number range `window`."""
    if task_filter.ids is not None:
        found = [task for task_id in task_filter.ids if (task := service.peer.find(task_id)) is not None]
        matching = [task for task in found if window.above < task.seq < window.below and task.state in action.states]
        matching = [task for task in matching if matches_filter(service, task_filter, task)]
        return sorted(matching, key=lambda task: task.seq, reverse=window.order == "newest")[:limit]
    if action.states <= TERMINAL_STATES:
        return await find_ended_tasks(service, action.narrow(task_filter), window, limit)
    return await find_live_tasks(service, action.narrow(task_filter), window.below, limit)


async def _preview(
    service: HttpService, body: BulkRequest, task_filter: TaskFilter, window: SeqRange
) -> BulkPreviewInfo:
    action = ACTIONS[body.action]
    matched = 0
    sample: list[Task] = []
    while matched <= body.limit:
        found = await _fetch_page(service, action, task_filter, window, min(1_000, body.limit + 1 - matched))
        if not found:
            break
        matched += len(found)
        sample += found[: SAMPLE_SIZE - len(sample)]
        window = window.after(found[-1].seq)
        await service.admission.background.yield_to_others()
    summaries = [TaskSummaryInfo(task.id, task.state, task.handler, task.namespace, task.queue) for task in sample]
    return BulkPreviewInfo(body.action, min(matched, body.limit), matched > body.limit, summaries)


class _BulkStream:
    def __init__(
        self,
        service: HttpService,
        request: HttpRequest,
        body: BulkRequest,
        task_filter: TaskFilter,
        window: SeqRange,
    ) -> None:
        self._service = service
        self._request = request
        self._body = body
        self._filter = task_filter
        self._window = window
        self._executor = BulkExecutor(service, body, request.timeout_s())
        self._counts = {"done": 0, "refused": 0, "unknown": 0}
        self._has_more = True

    async def run(self, index: int) -> web.StreamResponse:
        headers = {**self._service.responses.stream_headers, "Content-Type": NDJSON, "Quorate-Index": str(index)}
        response = web.StreamResponse(headers=headers)
        stream = await self._request.start_response(response)
        stopped = ""
        while self._has_more and not stopped:
            try:
                lines = await self._run_batch()
            except ProblemError as problem:
                stopped = problem.kind
                break
            if lines:
                await stream.write(b"".join(encode(line) + b"\n" for line in lines))
            stopped = self._stop_reason(lines)
        cursor = _format_cursor(self._body.action, self._window) if self._has_more else None
        info = BulkSummaryInfo(sum(self._counts.values()), **self._counts, cursor=cursor, stopped=stopped)
        await stream.write(encode(BulkTrailerInfo(info)) + b"\n")
        await stream.write_eof()
        return response

    async def _run_batch(self) -> Sequence[BulkResultInfo]:
        """Process the next batch. If this raises `ProblemError`, no task in the batch was changed."""
        service = self._service
        remaining = self._body.limit - sum(self._counts.values())
        index = await service.gateway.read_index(self._executor.timeout_s)
        action = ACTIONS[self._body.action]
        tasks = await _fetch_page(service, action, self._filter, self._window, min(BATCH_SIZE, remaining))
        if not tasks:
            self._has_more = False
            return ()
        async with service.admission.admit_work(len(tasks) * WORK_PER_TASK, self._executor.timeout_s / 2):
            results = await self._executor.apply(tasks, index)
        lines = []
        for task, result in zip(tasks, results, strict=True):
            self._window = self._window.after(task.seq)
            outcome = "done" if result is None else result.to_info().outcome
            self._counts[outcome] += 1
            cursor = _format_cursor(self._body.action, self._window)
            if result is None:
                lines.append(BulkResultInfo(task.id, 200, outcome, cursor))
            else:
                lines.append(
                    BulkResultInfo(task.id, result.status, outcome, cursor, result.to_info().kind, result.detail)
                )
        return lines

    def _stop_reason(self, lines: Sequence[BulkResultInfo]) -> str:
        if self._service.shutdown.is_set:
            return "stopping"
        if self._has_more and sum(self._counts.values()) >= self._body.limit:
            return "limit"
        if lines and all(line.status in (503, 504) for line in lines):
            return lines[-1].kind.rpartition(":")[2]  # The next batch would fail in the same way.
        return ""
