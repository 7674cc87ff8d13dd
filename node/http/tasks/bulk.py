"""What an operation in bulk does to a batch of tasks.

Law: the same operations as for one task, side by side, each with its own end; forgetting is one operation for all of
a batch, in which each is decided alone.

How far an operation in bulk has come, as a text that any peer understands.

`POST /v1/tasks/bulk`: one action on every task that a filter matches.

Laws: it is made of ordinary operations, each of which may be repeated; they go in batches, each behind a read of its
own, so a request of a million tasks holds up nobody. Only what stood there when it began is meant: it ends. Every line
carries the cursor behind it, so an answer that broke off goes on at any peer, and nothing is lost or done twice.
"""

import asyncio
import binascii
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final, Literal

import msgspec
from aiohttp import web

from quorate.consensus.fsm import SeqRange, TaskFilter
from quorate.consensus.protocol.commands import Cancel, Command, Done, PurgeTasks, Refused, SetPriority, Unknown
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import ProblemError, invalid_field, problem_from_outcome
from quorate.node.http.request import HttpRequest
from quorate.node.http.response import NDJSON
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.get import prepare_read
from quorate.node.http.tasks.search import find_ended_tasks, find_live_tasks, matches_filter
from quorate.node.http.tasks.task_info import encode
from quorate.node.wire.bulk_model import BulkPreviewInfo, BulkRequest, BulkResultInfo, BulkSummaryInfo, BulkTrailerInfo
from quorate.scheduling.model.task import TERMINAL_STATES, State, Task

MAX_LOOKUPS: Final = 3
"""Times a batch is looked up again because history has moved on meanwhile."""
STALE_LOOKUP: Final = "stale_lookup"
ALL_STATES: Final = frozenset(State)


class BulkScope(msgspec.Struct, frozen=True):
    """`states`: of the tasks it is for. `order`: in which they are taken.

    What waits for others stands behind them. So it is cancelled and forgotten before them, as long as it still means
    something to do so, and tried again after them, when what it waits for lives again.
    """

    states: frozenset[State]
    order: Literal["newest", "oldest"]

    def narrow(self, wanted: TaskFilter) -> TaskFilter:
        if len(self.states) == 1 and wanted.state is None:
            return msgspec.structs.replace(wanted, state=min(self.states))
        return wanted


ACTIONS: Final[Mapping[str, BulkScope]] = {
    "cancel": BulkScope(ALL_STATES - TERMINAL_STATES, "newest"),
    "retry": BulkScope(frozenset({State.FAILED}), "oldest"),
    "priority": BulkScope(ALL_STATES - TERMINAL_STATES, "newest"),
    "forget": BulkScope(frozenset(TERMINAL_STATES), "newest"),
}

ActionResult = ProblemError | None
"""None: done."""


class BulkExecutor:
    """timeout_s: for each batch."""

    def __init__(self, service: HttpService, asked: BulkRequest, timeout_s: float) -> None:
        self._service = service
        self._body = asked
        self.timeout_s = timeout_s
        self._actions: Mapping[str, Callable[[Sequence[Task], int], Awaitable[Sequence[ActionResult]]]] = {
            "cancel": self._cancel,
            "retry": self._retry,
            "priority": self._set_priority,
            "forget": self._purge,
        }

    async def apply(self, tasks: Sequence[Task], index: int) -> Sequence[ActionResult]:
        """`index`: history was readable up to there when the tasks were looked up."""
        return await self._actions[self._body.action](tasks, index)

    async def _cancel(self, tasks: Sequence[Task], _index: int) -> Sequence[ActionResult]:
        reason = self._body.reason
        return await asyncio.gather(*[self._propose(Cancel(task.id, reason)) for task in tasks])

    async def _set_priority(self, tasks: Sequence[Task], _index: int) -> Sequence[ActionResult]:
        priority = self._body.priority or 0
        return await asyncio.gather(*[self._propose(SetPriority(task.id, priority)) for task in tasks])

    async def _retry(self, tasks: Sequence[Task], _index: int) -> Sequence[ActionResult]:
        return await asyncio.gather(
            *[_capture_problem(self._service.gateway.retry(task.id, self.timeout_s)) for task in tasks]
        )

    async def _propose(self, command: Command) -> ActionResult:
        return await _capture_problem(self._service.gateway.propose(command, self.timeout_s))

    async def _purge(self, tasks: Sequence[Task], index: int) -> Sequence[ActionResult]:
        for _ in range(MAX_LOOKUPS):
            wanted = tuple([(task.id, task.end_seq) for task in tasks])
            outcome = await self._service.gateway.try_propose(PurgeTasks(wanted, index), self.timeout_s)
            if isinstance(outcome, Done):
                return [_purge_problem(task, reason) for task, reason in zip(tasks, outcome.value, strict=True)]
            if isinstance(outcome, Unknown) or outcome.reason != STALE_LOOKUP:
                return [problem_from_outcome(outcome)] * len(tasks)
            index = await self._service.gateway.read_index(self.timeout_s)
            tasks = [self._service.peer.find(task.id) or task for task in tasks]
        return [problem_from_outcome(Refused(STALE_LOOKUP, "history moves on too fast; ask again"))] * len(tasks)


async def _capture_problem(call: Awaitable[object]) -> ActionResult:
    try:
        await call
    except ProblemError as problem:
        return problem
    return None


def _purge_problem(task: Task, reason: str) -> ActionResult:
    if not reason:
        return None
    return ProblemError(404 if reason == "not_found" else 409, reason, _PURGE_MESSAGES[reason].format(task.id))


_PURGE_MESSAGES: Final = {
    "not_ended": "task {} has not ended; cancel it first",
    "needed": "a task that has not ended depends on task {}, and may want its result",
    "changed": "task {} has had another round since; ask again",
    "not_found": "task {} is not in history any more",
}


_CURSOR_BYTES: Final = 17


class BulkCursor(msgspec.Struct, frozen=True):
    """`window`: what is still to be looked at. Its far end never moves: what comes later is not meant."""

    window: SeqRange

    def advance_past(self, seq: int) -> "BulkCursor":
        return BulkCursor(self.window.after(seq))

    def encode(self, action: str) -> str:
        number = list(ACTIONS).index(action)
        data = number.to_bytes(1) + self.window.above.to_bytes(8) + self.window.below.to_bytes(8)
        return urlsafe_b64encode(data).rstrip(b"=").decode()


def parse_cursor(asked: BulkRequest, last_seq: int) -> BulkCursor:
    """Where to begin. Raises Problem for a cursor that is none, or of another action."""
    order = ACTIONS[asked.action].order
    if asked.cursor is None:
        return BulkCursor(SeqRange(0, last_seq + 1, order))
    try:
        data = urlsafe_b64decode(asked.cursor.encode("ascii") + b"==")
    except (binascii.Error, ValueError):
        data = b""
    if len(data) == _CURSOR_BYTES:
        position = BulkCursor(SeqRange(int.from_bytes(data[1:9]), int.from_bytes(data[9:]), order))
        if position.window.below < 1 << 62 and position.encode(asked.action) == asked.cursor:
            return position
    raise invalid_field(
        "cursor", f"this is no cursor of an earlier {asked.action} in bulk; send one of its lines, or leave it out"
    )


BATCH_SIZE: Final = 200
SAMPLE_SIZE: Final = 10


async def post_bulk(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    call.query()
    asked = decode(await call.json_body(), BulkRequest)
    action = ACTIONS[asked.action]
    wanted = _validate_request(asked, action)
    limit = service.settings.limits.ndjson_streams
    if service.ndjson_streams >= limit:
        raise ProblemError(429, "too_many", f"{limit} streams of tasks are open at this peer already", retry_after_s=1)
    service.ndjson_streams += 1
    try:
        index, _ = await prepare_read(service, call, None)
        position = parse_cursor(asked, service.peer.machine.last_seq)
        if asked.dry_run:
            return service.responses.json(encode(await _preview(service, asked, wanted, position)), index=index)
        return await _BulkStream(service, call, asked, wanted, position).run(index)
    finally:
        service.ndjson_streams -= 1


def _validate_request(asked: BulkRequest, action: BulkScope) -> TaskFilter:
    """The filter, if it fits the action. Raises Problem."""
    if asked.filter.is_empty and not asked.all:
        raise invalid_field(
            "filter", "an empty filter means every task; say so with `all: true`, or name what is meant"
        )
    if asked.all and not asked.filter.is_empty:
        raise invalid_field("all", "there is a filter as well; send one of them")
    if (asked.priority is not None) is not (asked.action == "priority"):
        expected = "is missing" if asked.priority is None else "stands beside another action"
        raise invalid_field("priority", f"the field {expected}; `priority` belongs to the action priority")
    if asked.reason and asked.action != "cancel":
        raise invalid_field("reason", "only the action cancel has a reason")
    if asked.filter.state is not None and asked.filter.state not in action.states:
        states = ", ".join(state for state in action.states)
        raise invalid_field("filter.state", f"got {asked.filter.state}; {asked.action} is for tasks that are {states}")
    return asked.filter.to_filter()


async def _fetch_page(
    service: HttpService, action: BulkScope, wanted: TaskFilter, window: SeqRange, limit: int
) -> list[Task]:
    """The next tasks of the window that the action is for."""
    if wanted.ids is not None:
        found = [task for named in wanted.ids if (task := service.peer.find(named)) is not None]
        meant = [task for task in found if window.above < task.seq < window.below and task.state in action.states]
        meant = [task for task in meant if matches_filter(service, wanted, task)]
        return sorted(meant, key=lambda task: task.seq, reverse=window.order == "newest")[:limit]
    if action.states <= TERMINAL_STATES:
        return await find_ended_tasks(service, action.narrow(wanted), window, limit)
    return await find_live_tasks(service, wanted, window.below, limit)


async def _preview(
    service: HttpService, asked: BulkRequest, wanted: TaskFilter, position: BulkCursor
) -> BulkPreviewInfo:
    action = ACTIONS[asked.action]
    matched = 0
    sample: list[Task] = []
    while matched <= asked.limit:
        found = await _fetch_page(service, action, wanted, position.window, min(1_000, asked.limit + 1 - matched))
        if not found:
            break
        matched += len(found)
        sample += found[: SAMPLE_SIZE - len(sample)]
        position = position.advance_past(found[-1].seq)
        await asyncio.sleep(0)
    shown = [
        {"id": task.id, "state": task.state, "handler": task.handler, "namespace": task.namespace, "queue": task.queue}
        for task in sample
    ]
    return BulkPreviewInfo(asked.action, min(matched, asked.limit), matched > asked.limit, shown)


class _BulkStream:
    def __init__(
        self, service: HttpService, call: HttpRequest, asked: BulkRequest, wanted: TaskFilter, position: BulkCursor
    ) -> None:
        self._service = service
        self._request = call
        self._body = asked
        self._filter = wanted
        self._position = position
        self._executor = BulkExecutor(service, asked, call.timeout_s())
        self._counts = {"done": 0, "refused": 0, "unknown": 0}
        self._has_more = True

    async def run(self, index: int) -> web.StreamResponse:
        headers = {**self._service.responses.common_headers, "Content-Type": NDJSON, "Quorate-Index": str(index)}
        response = web.StreamResponse(headers=headers)
        await response.prepare(self._request.raw)
        stopped = ""
        while self._has_more and not stopped:
            try:
                lines = await self._run_batch()
            except ProblemError as problem:
                stopped = problem.kind
                break
            if lines:
                await response.write(b"".join(encode(line) + b"\n" for line in lines))
            stopped = self._stop_reason(lines)
        cursor = self._position.encode(self._body.action) if self._has_more else None
        told = BulkSummaryInfo(sum(self._counts.values()), **self._counts, cursor=cursor, stopped=stopped)
        await response.write(encode(BulkTrailerInfo(told)) + b"\n")
        await response.write_eof()
        return response

    async def _run_batch(self) -> Sequence[BulkResultInfo]:
        """Raises Problem: nothing of this batch was done."""
        service = self._service
        left = self._body.limit - sum(self._counts.values())
        index = await service.gateway.read_index(self._executor.timeout_s)
        action = ACTIONS[self._body.action]
        tasks = await _fetch_page(service, action, self._filter, self._position.window, min(BATCH_SIZE, left))
        if not tasks:
            self._has_more = False
            return ()
        ends = await self._executor.apply(tasks, index)
        lines = []
        for task, end in zip(tasks, ends, strict=True):
            self._position = self._position.advance_past(task.seq)
            outcome = "done" if end is None else end.to_info().outcome
            self._counts[outcome] += 1
            cursor = self._position.encode(self._body.action)
            if end is None:
                lines.append(BulkResultInfo(task.id, 200, outcome, cursor))
            else:
                lines.append(BulkResultInfo(task.id, end.status, outcome, cursor, end.to_info().kind, end.detail))
        return lines

    def _stop_reason(self, lines: Sequence[BulkResultInfo]) -> str:
        if self._service.shutdown.is_set:
            return "stopping"
        if self._has_more and sum(self._counts.values()) >= self._body.limit:
            return "limit"
        if lines and all(line.status in (503, 504) for line in lines):
            return lines[-1].kind.rpartition(":")[2]  # the next batch would fare the same
        return ""
