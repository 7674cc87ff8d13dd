"""`POST /v1/tasks/bulk`: applies one action to every task that matches a filter.

Invariants:
- A bulk action consists of the same repeatable commands as single-task actions, and each task has its own outcome.
- Tasks are processed in batches, each after its own linearizable read, so a large request does not block others.
- Only tasks that existed at the start are included, so the operation terminates.
- A retry leaves a task that was retried and has failed again since the start, so two actions at once have one effect.
- A workflow is cancelled before its children, and the failed calls of a workflow are retried only through it.
- A preview selects the same tasks as the action, and applies the same checks to them.
- A retry waits for capacity and for a quorum. If it waits in vain, it stops with a cursor before the first task left.
- Every line has a cursor. An interrupted request can resume on any peer without skipping or repeating a task.
"""

import asyncio
import math
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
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
    RetryGroupInfo,
    TaskSummaryInfo,
)
from quorate.api.endpoint import NDJSON
from quorate.consensus.fsm import SeqRange, StateMachine, TaskFilter
from quorate.consensus.protocol.commands import (
    Cancel,
    MakeReady,
    Refused,
    SetPriority,
)
from quorate.consensus.replica.lookup import find_retry_effect, preview_retry
from quorate.node.admission.errors import ProblemError, invalid_field, no_quorum, problem_from_outcome
from quorate.node.http.addresses import resolve_filter
from quorate.node.http.audit import BulkAudit
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import prepare_read, route
from quorate.node.http.serialization import encode
from quorate.node.http.service import HttpService
from quorate.node.http.task_info import matches_filter
from quorate.node.http.tasks.actions import check_accepted_name
from quorate.node.http.tasks.purge import Purge
from quorate.node.http.tasks.search import build_filter, find_ended_tasks, find_live_tasks
from quorate.scheduling.model.failures import was_retried
from quorate.scheduling.model.journal import CHANGED_CALL
from quorate.scheduling.model.lifecycle import DIVERGED, WAITING, is_held
from quorate.scheduling.model.retries import RetryEffect
from quorate.scheduling.model.task import TERMINAL_STATES, State, Task, TaskId, UniqueKey, unique_key_of

ActionResult = ProblemError | None
"""The result for one task. None means success."""
_CURSOR: Final = re.compile(r"([a-z]+)\.([0-9]{1,18})\.([0-9]{1,18})\.([0-9]{1,18})")
BATCH_SIZE: Final = 200
WORK_PER_TASK: Final = 4
"""Each task needs a proposal of its own, which costs more than a task in a submission."""
SAMPLE_SIZE: Final = 10
REPEAT_PAUSE_S: Final = 0.25
"""The pause before a retry that was rejected for now, or whose outcome is unknown, is proposed again."""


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


def _parse_cursor(body: BulkRequest, machine: StateMachine) -> tuple[SeqRange, int]:
    """Decode where a bulk action resumes, and its `ended_by`. Without a cursor, it covers the tasks that exist now.

    Raises:
        ProblemError: The cursor is invalid or from another action.
    """
    order = ACTIONS[body.action].order
    if body.cursor is None:
        return SeqRange(0, machine.last_seq + 1, order), machine.end_seq
    found = _CURSOR.fullmatch(body.cursor)
    if found is None or found[1] != body.action:
        raise invalid_field(
            "cursor", f"invalid cursor for bulk {body.action}; use a cursor returned by the same action, or omit it"
        )
    return SeqRange(int(found[2]), int(found[3]), order), int(found[4])


@route(api.APPLY)
async def post_bulk(service: HttpService, request: HttpRequest, body: BulkRequest) -> web.StreamResponse:
    _validate_request(body, ACTIONS[body.action])
    task_filter = build_filter(body.filter, request.caller)
    if body.action == "retry":
        task_filter = task_filter.widen_for_retry()
    request.authorize(task_filter.namespace, "filter.namespace")
    if body.dry_run:
        request.caller.check_permission("read", "dry_run")
    with service.reserve_task_stream():
        index = await prepare_read(service, request)
        await service.wait_for_staged_tasks(request)
        task_filter = await resolve_filter(service, request.caller, task_filter, "filter.")
        window, ended_by = _parse_cursor(body, service.peer.machine)
        purge = Purge(service, request.caller, task_filter, request.timeout_s())
        bulk = _BulkAction(
            service, body, task_filter, window, ended_by, request.timeout_s(), BulkAudit(request.audit), purge
        )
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
    if body.skip and (body.action != "ready" or body.accept):
        raise invalid_field("skip", "the field `skip` is allowed only for the action `ready`, and not with `accept`")
    if body.from_ and body.action != "retry":
        raise invalid_field("from", "the field `from` is allowed only for the action `retry`")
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
    ended_by: int
    """See `RetryTask.ended_by`."""
    timeout_s: float
    audit: BulkAudit
    purge: Purge
    obstacle: str = ""
    """The problem that stops the action, such as one that kept a workflow from being cancelled before its children."""
    effects: Counter[RetryEffect] = field(default_factory=Counter)
    """On how many tasks the preview of a retry has found each effect."""
    descendants: dict[TaskId, int] = field(default_factory=dict)
    """For each task of the current batch, how many of its descendants a purge has deleted with it."""

    @property
    def _cursor(self) -> str:
        return f"{self.body.action}.{self.window.above}.{self.window.below}.{self.ended_by}"

    async def preview(self) -> BulkPreviewInfo:
        info = BulkPreviewInfo(self.body.action, 0, False, [], cursor=self._cursor)
        reasons = Counter[str]()
        while found := await self._fetch_page(min(BATCH_SIZE, self.body.limit - info.matched) or 1):
            if info.matched == self.body.limit:
                info.more = True
                break
            info.matched += len(found)
            info.sample += [self._summarize(task) for task in found[: SAMPLE_SIZE - len(info.sample)]]
            reasons.update(filter(None, [await self._predict(task) for task in found]))
            info.descendants += sum([self.descendants.pop(task.id, 0) for task in found])
            self.window = self.window.after(found[-1].seq)
            await self.service.admission.background.yield_to_others()
        info.groups = [RetryGroupInfo(count, *each) for each, count in self.effects.most_common(api.MAX_RETRY_GROUPS)]
        info.done = info.matched - reasons.total()
        info.refused = reasons.total()
        info.reasons = dict(reasons)
        return info

    async def _predict(self, task: Task) -> str:
        """Return the reason for which the action would be rejected for a task, or else ""."""
        body = self.body
        if body.action == "retry":
            rejection = self._preview_retry(task)
            if rejection is None or rejection.reason == "needs_choice":
                self.effects[find_retry_effect(self.service.peer.replica, task, body.from_)] += 1
            return "" if rejection is None else rejection.reason
        if body.action == "purge":
            if isinstance(result := await self.purge.predict(task), ProblemError):
                return result.kind
            self.descendants[task.id] = result
        if body.accept:
            try:
                await check_accepted_name(self.service, task.id, body.accept)
            except ProblemError as problem:
                return problem.kind
        return ""

    def _preview_retry(self, task: Task) -> Refused | None:
        return preview_retry(self.service.peer.replica, task, self.body.from_, self.ended_by)

    def _summarize(self, task: Task) -> TaskSummaryInfo:
        is_waiting = self.service.peer.machine.workflows.is_waiting(task)
        return TaskSummaryInfo(task.id, task.state, task.handler, task.namespace, task.queue, is_waiting)

    async def run(self, request: HttpRequest, response: web.StreamResponse) -> web.StreamResponse:
        stream = await request.start_response(response)
        self.audit.start(request.principal)
        counts = Counter(done=0, refused=0, unknown=0)
        stopped = ""
        descendants = 0
        reasons = Counter[str]()
        while not stopped:
            try:
                lines = await self._run_batch(min(BATCH_SIZE, self.body.limit - counts.total()))
            except ProblemError as problem:
                lines = []
                stopped = problem.kind
            if not lines:
                stopped = stopped or self.obstacle
                break
            self.audit.finish_batch(lines)
            await stream.write(b"".join(encode(line) + b"\n" for line in lines))
            counts.update(line.outcome for line in lines)
            descendants += sum([line.descendants for line in lines])
            reasons.update(line.reason for line in lines if line.outcome == "refused")
            stopped = self._stop_reason(lines, counts.total())
        if stopped == "limit" and await self._is_complete():
            stopped = ""
        self.audit.finish(stopped)
        outcomes = counts["done"], counts["refused"], counts["unknown"]
        info = BulkSummaryInfo(counts.total(), *outcomes, self._cursor if stopped else None, stopped)
        info.descendants = descendants
        info.reasons = dict(reasons)
        await stream.write(encode(BulkTrailerInfo(info)) + b"\n")
        await stream.write_eof()
        return response

    async def _is_complete(self) -> bool:
        """Return whether it is certain that no matching task is left."""
        try:
            return not self.obstacle and not await self._fetch_page(1)
        except ProblemError:
            return False

    def _stop_reason(self, lines: Sequence[BulkResultInfo], processed: int) -> str:
        if self.service.waiters.is_stopping:
            return "stopping"
        if processed >= self.body.limit:
            return "limit"
        if self.obstacle:
            return self.obstacle
        if all(line.status in (503, 504) for line in lines):
            return lines[-1].reason  # The next batch would fail in the same way.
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
        if self.body.skip:  # A compensation that has failed must not be skipped by accident.
            workflow = self.service.peer.machine.workflows.get(task.id)
            return not is_held(task) or workflow is None or workflow.hold != CHANGED_CALL
        if self.body.action == "ready":
            return not is_held(task) or (self.body.accept is not None and task.reason != DIVERGED)
        if task.runtime is None:
            return False
        if self.body.action == "retry":
            if self.body.from_ and task.end_seq > self.ended_by and not was_retried(task):
                return True  # It has failed since the preview, on which the operator has based the choice.
            # A call is retried through its workflow. One that is selected alone is rejected with that advice.
            return task.runtime.failed_while_awaited and not self._is_selected_alone(task)
        return self.body.action == "cancel" and task.runtime.is_cancelling

    def _is_selected_alone(self, call: Task) -> bool:
        """Return whether the filter asks for a call without its workflow."""
        if self.filter.ids is None or call.lineage is None:
            return self.filter.parent is not None
        return self.filter.ids.isdisjoint((call.lineage.parent, call.lineage.root))

    async def _find_matches(self, limit: int) -> list[Task]:
        service = self.service
        task_filter = self.filter
        window = self.window
        states = ACTIONS[self.body.action].states
        is_purge = self.body.action == "purge"
        if task_filter.ids is not None:
            found = filter(None, map(service.peer.find, task_filter.ids))
            matching = [task for task in found if window.above < task.seq < window.below]
            is_retry = self.body.action == "retry"  # A repeated retry reports the tasks that it has already retried.
            matching = [
                each for each in matching if is_purge or each.state in states or (is_retry and was_retried(each))
            ]
            matching = [task for task in matching if matches_filter(service.peer.machine, task_filter, task)]
            return sorted(matching, key=lambda task: task.seq, reverse=window.order == "newest")[:limit]
        if is_purge:
            return await self.purge.find_matches(window, limit)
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
        if self.body.action == "retry":
            return await self._retry_batch(tasks)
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
            lines.append(self._describe_result(task, problem))
        return lines

    def _describe_result(self, task: Task, problem: ActionResult) -> BulkResultInfo:
        if problem is not None:
            info = problem.to_info()
            return BulkResultInfo(task.id, info.status, info.outcome, self._cursor, info.kind, info.detail)
        return BulkResultInfo(task.id, 200, "done", self._cursor, descendants=self.descendants.pop(task.id, 0))

    async def _retry_batch(self, tasks: Sequence[Task]) -> list[BulkResultInfo]:
        self.audit.start_batch(len(tasks))
        results = await self._retry_patiently(tasks)
        lines = []
        for task in tasks:
            problem = results[task.id]
            if problem is not None and _is_transient(problem):
                self.obstacle = self.obstacle or problem.kind
            if not self.obstacle:
                self.window = self.window.after(task.seq)
            # The cursor stays before the first task that must be tried again, so the later problems are not final.
            if problem is None or not self.obstacle:
                lines.append(self._describe_result(task, problem))
        in_doubt = [problem for problem in results.values() if problem is not None and problem.status == 504]
        self.audit.withdraw(len(results) - len(lines) - len(in_doubt))
        return lines

    async def _retry_patiently(self, tasks: Sequence[Task]) -> dict[TaskId, ActionResult]:
        """Retry tasks, and repeat the proposals that may succeed later for as long as some do."""
        service = self.service
        results = dict[TaskId, ActionResult]()
        deadline = math.inf
        while tasks:
            wave = _select_independent(tasks)
            results |= await self._retry_wave(wave, results)
            left = [task for task in tasks if task.id not in results or _is_transient(results[task.id])]
            if len(left) < len(tasks):
                deadline = math.inf
            elif service.gateway.loop.time() >= deadline or service.waiters.is_stopping:
                problem = results[wave[0].id]
                assert problem is not None
                unsent = problem if problem.status != 504 else no_quorum()
                return {task.id: unsent for task in left} | results
            else:
                # The wait begins only now, because a proposal that was lost has used up a whole timeout.
                deadline = min(deadline, service.gateway.loop.time() + self.timeout_s)
                await asyncio.sleep(REPEAT_PAUSE_S)
            tasks = left
        return results

    async def _retry_wave(
        self, tasks: Sequence[Task], earlier: Mapping[TaskId, ActionResult]
    ) -> dict[TaskId, ActionResult]:
        try:
            async with self.service.admission.admit_work(len(tasks) * WORK_PER_TASK, self.timeout_s / 2):
                problems = await asyncio.gather(*[self._retry(task, earlier.get(task.id)) for task in tasks])
        except ProblemError as overload:
            problems = [earlier.get(task.id) or overload for task in tasks]
        return {task.id: problem for task, problem in zip(tasks, problems, strict=True)}

    async def _retry(self, task: Task, earlier: ActionResult) -> ActionResult:
        """Retry one task. `earlier` is the problem of this request's previous proposal for it, if any."""
        peer = self.service.peer
        # A rejection that is already certain needs no proposal, and no journal is restored for it.
        if earlier is None and (rejection := self._preview_retry(peer.find(task.id) or task)):
            return problem_from_outcome(rejection)
        try:
            start = partial(peer.retry, task.id, choice=self.body.from_, ended_by=self.ended_by)
            await self.service.gateway.await_done(start, self.timeout_s)
        except ProblemError as problem:
            if earlier is None or earlier.status != 504:
                return problem
            if problem.kind != "already_retried":  # Otherwise, the proposal whose outcome was unknown has taken effect.
                return earlier if _is_transient(problem) else problem
        return None

    def _find_early_cancellations(self, batch: Sequence[Task], limit: int) -> list[Task]:
        """Return the matching tasks to cancel ahead of a batch, in order. They no longer match when their turn comes.

        A workflow would fail if it saw the cancellation of a child first, and so would the workflow's own dependents.
        """
        machine = self.service.peer.machine
        ids = self.filter.ids
        seen = set[str]()
        found = list[Task]()
        stack = [(parent, False) for task in batch for parent in self._find_waiting_workflow(task)]
        while stack and len(found) < limit:
            task, is_next = stack.pop()
            if is_next:
                found.append(task)
            elif task.id not in seen and task.seq < self.window.below:
                seen.add(task.id)
                is_selected = (ids is None or task.id in ids) and not self._is_skipped(task)
                if is_selected and matches_filter(self.service.peer.machine, self.filter, task):
                    stack += [(task, True), *[(dependent, False) for dependent in machine.dependents_of(task.id)]]
                stack += [(parent, False) for parent in self._find_waiting_workflow(task)]
        return found

    def _find_waiting_workflow(self, task: Task) -> list[Task]:
        """Return the workflow that waits for a task, if there is one."""
        machine = self.service.peer.machine
        record = None if task.lineage is None else machine.workflows.get(task.lineage.parent)
        return [machine.tasks[record.task]] if record is not None and task.id in record.children else []

    async def _change(self, task: Task) -> ActionResult:
        peer = self.service.peer
        body = self.body
        start = {
            "cancel": partial(peer.propose, Cancel(task.id, body.reason)),
            "ready": partial(peer.propose, MakeReady(task.id, None, body.skip, body.accept or "")),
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
        results = await self.purge.apply(tasks, index)
        pairs = zip(tasks, results, strict=True)
        self.descendants = {task.id: result for task, result in pairs if not isinstance(result, ProblemError)}
        return [result if isinstance(result, ProblemError) else None for result in results]


def _is_transient(problem: ActionResult) -> bool:
    return problem is not None and problem.retry_after_s > 0


def _select_independent(tasks: Sequence[Task]) -> list[Task]:
    """Return the tasks that need not wait for the retry of an earlier one, which is a dependency or has their key."""
    earlier = set[TaskId | UniqueKey]()
    selected = []
    for task in tasks:
        key = unique_key_of(task)
        if key not in earlier and earlier.isdisjoint(task.after):
            selected.append(task)
        earlier.update((task.id, key or task.id))
    return selected
