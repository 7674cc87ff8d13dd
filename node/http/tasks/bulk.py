"""`POST /v1/tasks/bulk`: applies one action to every task that matches a filter.

Invariants:
- A bulk action consists of the same repeatable commands as single-task actions, and each task has its own outcome.
- Tasks are processed in batches, each after its own linearizable read, so a large request does not block others.
- Only tasks that existed at the start are included, so the operation terminates.
- A workflow is cancelled before its children, and the failed calls of a workflow are retried only through it.
- Every line has a cursor. An interrupted request can resume on any peer without skipping or repeating a task.
"""

import asyncio
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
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
from quorate.consensus.fsm.store.retention import purge_target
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
from quorate.node.http.audit import BulkAudit
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import prepare_read, route
from quorate.node.http.serialization import copy_fields, encode
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.actions import check_accepted_name
from quorate.node.http.tasks.search import build_filter, find_ended_tasks, find_live_tasks, matches_filter
from quorate.scheduling.model.lifecycle import DIVERGED, WAITING, is_held
from quorate.scheduling.model.task import TERMINAL_STATES, State, Task

MAX_LOOKUPS: Final = 3
"""Maximum tries to purge a batch.

The cluster rejects a purge if the task history changed after the batch was read.
"""
STALE_LOOKUP: Final = "stale_lookup"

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


ACTIONS: Final[Mapping[str, BulkScope]] = {
    "cancel": BulkScope(frozenset(State) - TERMINAL_STATES, "newest"),
    "retry": BulkScope(frozenset({State.FAILED}), "oldest"),
    "priority": BulkScope(frozenset(State) - TERMINAL_STATES, "newest"),
    "purge": BulkScope(frozenset(TERMINAL_STATES), "newest"),
    "ready": BulkScope(frozenset({State.HELD, State.SCHEDULED, State.READY}), "newest"),
}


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
    _validate_request(body, ACTIONS[body.action])
    task_filter = build_filter(body.filter, request.caller)
    if body.action == "retry":
        task_filter = task_filter.include_failed_calls()  # A failed call is retried through its workflow.
    request.authorize(task_filter.namespace, "filter.namespace")
    if body.dry_run:
        request.caller.check_permission("read", "dry_run")
    with service.reserve_task_stream():
        index = await prepare_read(service, request)
        window = _parse_cursor(body, service.peer.machine.last_seq)
        bulk = _BulkAction(service, body, task_filter, window, request.timeout_s(), BulkAudit(request.audit))
        if body.dry_run:
            preview = await bulk.preview()
            request.audit.details["count"] = preview.matched
            return service.responses.build(encode(preview), index=index)
        return await bulk.run(request, service.responses.stream(NDJSON, index))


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
    if body.accept and body.action != "ready":
        raise invalid_field("accept", "the field `accept` is allowed only for the action `ready`")
    state = State.BLOCKED if body.filter.state == WAITING else body.filter.state
    if state is not None and state not in action.states:
        states = ", ".join(sorted(action.states))
        raise invalid_field(
            "filter.state",
            f"the filter selects {body.filter.state} tasks, but the action {body.action} applies only to "
            f"tasks in these states: {states}",
        )


@dataclass
class _BulkAction:
    """Processes the matching tasks one batch at a time. `timeout_s` applies to each batch."""

    service: HttpService
    body: BulkRequest
    filter: TaskFilter
    window: SeqRange
    """The sequence numbers of the tasks that have not been processed yet."""
    timeout_s: float
    audit: BulkAudit
    obstacle: str = ""
    """The problem that kept a workflow from being cancelled before its children, if any."""

    @property
    def _cursor(self) -> str:
        return f"{self.body.action}.{self.window.above}.{self.window.below}"

    async def preview(self) -> BulkPreviewInfo:
        limit, matched, sample = self.body.limit, 0, list[TaskSummaryInfo]()
        while matched <= limit and (found := await self._fetch_page(min(1_000, limit + 1 - matched))):
            matched += len(found)
            sample += [self._summarize(task) for task in found[: SAMPLE_SIZE - len(sample)]]
            self.window = self.window.after(found[-1].seq)
            await self.service.admission.background.yield_to_others()
        return BulkPreviewInfo(self.body.action, min(matched, limit), matched > limit, sample)

    def _summarize(self, task: Task) -> TaskSummaryInfo:
        is_waiting = self.service.peer.machine.workflows.is_waiting(task)
        return TaskSummaryInfo(task.id, task.state, task.handler, task.namespace, task.queue, is_waiting)

    async def run(self, request: HttpRequest, response: web.StreamResponse) -> web.StreamResponse:
        stream = await request.start_response(response)
        self.audit.start(request.principal)
        counts, stopped = Counter(done=0, refused=0, unknown=0), ""
        while not stopped:
            try:
                lines = await self._run_batch(min(BATCH_SIZE, self.body.limit - counts.total()))
            except ProblemError as problem:
                lines, stopped = [], problem.kind
            if not lines:
                break
            self.audit.finish_batch([line.outcome for line in lines])
            await stream.write(b"".join(encode(line) + b"\n" for line in lines))
            counts.update(line.outcome for line in lines)
            stopped = self._stop_reason(lines, counts.total())
        self.audit.finish(stopped)
        info = BulkSummaryInfo(counts.total(), **counts, cursor=self._cursor if stopped else None, stopped=stopped)
        await stream.write(encode(BulkTrailerInfo(info)) + b"\n")
        await stream.write_eof()
        return response

    def _stop_reason(self, lines: Sequence[BulkResultInfo], processed: int) -> str:
        if self.service.waiters.is_stopping:
            return "stopping"
        if processed >= self.body.limit:
            return "limit"
        if self.obstacle:
            return self.obstacle
        if all(line.status in (503, 504) for line in lines):
            return lines[-1].kind.rpartition(":")[2]  # The next batch would fail in the same way.
        return ""

    async def _fetch_page(self, limit: int) -> list[Task]:
        """Return the next tasks to process."""
        while found := await self._find_matches(limit):
            if kept := [task for task in found if not self._is_skipped(task)]:
                return kept
            self.window = self.window.after(found[-1].seq)
            await self.service.admission.background.yield_to_others()
        return found

    def _is_skipped(self, task: Task) -> bool:
        if self.body.action == "ready":
            return not is_held(task) or (self.body.accept is not None and task.reason != DIVERGED)
        if task.runtime is None:
            return False
        if self.body.action == "retry" and self.filter.ids is None and self.filter.parent is None:
            return task.runtime.failed_while_awaited  # The workflow may have compensated the call, or made another one.
        return self.body.action == "cancel" and task.runtime.is_cancelling

    async def _find_matches(self, limit: int) -> list[Task]:
        service, task_filter, window, states = self.service, self.filter, self.window, ACTIONS[self.body.action].states
        if task_filter.ids is not None:
            found = filter(None, map(service.peer.find, task_filter.ids))
            matching = [task for task in found if window.above < task.seq < window.below and task.state in states]
            matching = [task for task in matching if matches_filter(service, task_filter, task)]
            return sorted(matching, key=lambda task: task.seq, reverse=window.order == "newest")[:limit]
        if len(states) == 1:
            task_filter = msgspec.structs.replace(task_filter, state=min(states))
        if states <= TERMINAL_STATES:
            return await find_ended_tasks(service, task_filter, window, limit)
        return await find_live_tasks(service, task_filter, window.below, limit)

    async def _run_batch(self, limit: int) -> list[BulkResultInfo]:
        """Process the next batch. If this raises `ProblemError`, no task in the batch was changed."""
        index = await self.service.gateway.read_index(self.timeout_s)
        if not (tasks := await self._fetch_page(limit)):
            return []
        early = self._find_early_cancellations(tasks, limit) if self.body.action == "cancel" else []
        tasks = early or tasks
        async with self.service.admission.admit_work(len(tasks) * WORK_PER_TASK, self.timeout_s / 2):
            self.audit.start_batch(len(tasks))
            is_purge = self.body.action == "purge"
            results = await (self._purge(tasks, index) if is_purge else asyncio.gather(*map(self._change, tasks)))
        lines = []
        for task, problem in zip(tasks, results, strict=True):
            if not early:
                self.window = self.window.after(task.seq)
            elif problem is not None and problem.kind not in ("already_ended", "not_found"):
                self.obstacle = problem.kind
            if problem is None:
                lines.append(BulkResultInfo(task.id, 200, "done", self._cursor))
            else:
                lines.append(copy_fields(BulkResultInfo, problem.to_info(), id=task.id, cursor=self._cursor))
        return lines

    def _find_early_cancellations(self, batch: Sequence[Task], limit: int) -> list[Task]:
        """Return the matching tasks to cancel ahead of a batch, in order. They no longer match when their turn comes.

        A workflow would fail if it saw the cancellation of a child first, and so would the workflow's own dependents.
        """
        machine, ids, seen, found = self.service.peer.machine, self.filter.ids, set[str](), list[Task]()
        stack = [(parent, False) for task in batch for parent in self._find_waiting_workflow(task)]
        while stack and len(found) < limit:
            task, is_next = stack.pop()
            if is_next:
                found.append(task)
            elif task.id not in seen and task.seq < self.window.below:
                seen.add(task.id)
                is_selected = (ids is None or task.id in ids) and not self._is_skipped(task)
                if is_selected and matches_filter(self.service, self.filter, task):
                    stack += [(task, True), *[(dependent, False) for dependent in machine.dependents_of(task.id)]]
                stack += [(parent, False) for parent in self._find_waiting_workflow(task)]
        return found

    def _find_waiting_workflow(self, task: Task) -> list[Task]:
        """Return the workflow that waits for a task, if there is one."""
        machine = self.service.peer.machine
        record = None if task.lineage is None else machine.workflows.get(task.lineage.parent)
        return [machine.tasks[record.task]] if record is not None and task.id in record.children else []

    async def _change(self, task: Task) -> ActionResult:
        peer, body = self.service.peer, self.body
        start = {
            "retry": partial(peer.retry, task.id),
            "cancel": partial(peer.propose, Cancel(task.id, body.reason)),
            "ready": partial(peer.propose, MakeReady(task.id, None, accept=body.accept or "")),
            "priority": partial(peer.propose, SetPriority(task.id, body.priority or 0)),
        }[body.action]
        try:
            if body.accept:
                await check_accepted_name(self.service, task.id, body.accept)
            await self.service.gateway.await_done(start, self.timeout_s)
        except ProblemError as problem:
            return problem
        return None

    async def _purge(self, tasks: Sequence[Task], index: int) -> Sequence[ActionResult]:
        """Purge tasks that were read at a log index."""
        for _ in range(MAX_LOOKUPS):
            targets = tuple([purge_target(task) for task in tasks])
            outcome = await self.service.gateway.try_propose(PurgeTasks(targets, index), self.timeout_s)
            if isinstance(outcome, Done):
                return [_purge_problem(task, reason) for task, reason in zip(tasks, outcome.value, strict=True)]
            if isinstance(outcome, Unknown) or outcome.reason != STALE_LOOKUP:
                return [problem_from_outcome(outcome)] * len(tasks)
            index = await self.service.gateway.read_index(self.timeout_s)
            tasks = [self.service.peer.find(task.id) or task for task in tasks]
        outcome = Refused(STALE_LOOKUP, "the task history changed repeatedly during the purge; retry the request")
        return [problem_from_outcome(outcome)] * len(tasks)


def _purge_problem(task: Task, reason: str) -> ActionResult:
    status = 404 if reason == "not_found" else 409
    return ProblemError(status, reason, _PURGE_MESSAGES[reason].format(task.id)) if reason else None
