"""The bulk action `purge`, which deletes finished tasks, and with a workflow its descendants.

Invariants:
- Nothing below a workflow is deleted with it unless all of its descendants have finished and the caller may purge them.
- A task is deleted after its descendants, so the repetition of an interrupted purge finds all that are left.
- A purge never makes the retry of a remaining workflow repeat a call that has succeeded.
- A purge of succeeded or cancelled tasks deletes no open failure.
- A descendant is counted once, and only if the filter does not select it itself.
"""

import asyncio
import sys
from collections.abc import AsyncIterator, Sequence
from typing import Final

from quorate.consensus.fsm import LAST_SEQ, SeqRange, TaskFilter
from quorate.consensus.fsm.history.retention import purge_target
from quorate.consensus.protocol.commands import Done, PurgeTasks, Refused, Unknown
from quorate.consensus.replica.archives import list_open_calls, read_journal
from quorate.consensus.replica.keys import build_record_purges
from quorate.node.admission.errors import ProblemError, problem_from_outcome
from quorate.node.http.service import HttpService
from quorate.node.http.task_info import matches_filter
from quorate.node.http.tasks.search import find_ended_tasks, find_live_tasks, find_tasks
from quorate.node.security.authorization import Caller
from quorate.scheduling.model.failures import is_open_failure
from quorate.scheduling.model.journal import Called
from quorate.scheduling.model.task import TERMINAL_STATES, State, Task, TaskId

PAGE_SIZE: Final = 200
CONCURRENT_WORKFLOWS: Final = 16
MAX_LOOKUPS: Final = 3
"""Maximum tries for one command, which the cluster rejects if the task history changed after the tasks were read."""
STALE_LOOKUP: Final = "stale_lookup"

_PROBLEMS: Final = {
    "not_ended": (409, "cannot purge task {}: it has not ended; cancel it first"),
    "needed": (409, "cannot purge task {}: an unfinished task depends on it"),
    "needed_for_retry": (409, "cannot purge task {}: its workflow would run it again; retry or purge the workflow"),
    "descendant_failed": (409, "cannot purge the workflow: its descendant {} has failed; retry or purge that task"),
    "changed": (409, "task {} was retried during the purge; repeat the request"),
    "not_found": (404, "task {} has already been removed from the task history"),
    "descendant_not_ended": (409, "cannot purge the workflow: its descendant {} has not ended; cancel that task first"),
    "forbidden": (403, "cannot purge the workflow: it has a descendant outside your namespaces; ask an administrator"),
}

PurgeResult = ProblemError | int
"""Why a task is left, or how many of its descendants are purged with it."""


class Purge:
    """Purges the matching tasks of one request. They must be passed from newest to oldest."""

    def __init__(self, service: HttpService, caller: Caller, task_filter: TaskFilter, timeout_s: float) -> None:
        self._service = service
        self._caller = caller
        self._filter = task_filter
        self._timeout_s = timeout_s
        self._counted: set[int] = set()
        """The sequence numbers of the counted descendants that may also descend from a workflow yet to come."""
        self._unfinished: list[Task] = []
        self._unscanned_below = LAST_SEQ
        """The unfinished matches down to this sequence number are in `_unfinished`, so that each is searched once."""
        self._slots = asyncio.Semaphore(CONCURRENT_WORKFLOWS)

    async def find_matches(self, window: SeqRange, limit: int) -> list[Task]:
        """Return the next matching tasks. The unfinished ones are included, so that the caller learns of them."""
        ended = await find_ended_tasks(self._service, self._filter, window, limit)
        if self._filter.state is not None or self._filter.selects_failures:
            return ended
        self._unfinished = [task for task in self._unfinished if task.seq < window.below]
        if len(self._unfinished) < limit and self._unscanned_below:
            found = await find_live_tasks(self._service, self._filter, min(window.below, self._unscanned_below), limit)
            self._unfinished += found
            self._unscanned_below = found[-1].seq if len(found) == limit else 0
        # The list of ended tasks can be cut short, and the cursor must not pass those that it lacks.
        unfinished = [task for task in self._unfinished if not ended or task.seq > ended[-1].seq]
        tasks = {task.id: task for task in (*unfinished, *ended)}
        return sorted(tasks.values(), key=lambda task: task.seq, reverse=True)[:limit]

    async def predict(self, task: Task) -> PurgeResult:
        """Return the result that purging a task would have now."""
        if reason := self._find_obstacle(task):
            return _build_problem(reason, task.id)
        if self._service.peer.machine.is_needed(task.id):
            return _build_problem("needed", task.id)
        unselected = []
        async for descendant in self._walk(task):
            if not self._caller.allows("operate", descendant.namespace):
                return _build_problem("forbidden", task.id)
            if descendant.state not in TERMINAL_STATES:
                return _build_problem("descendant_not_ended", descendant.id)
            if self._service.peer.machine.is_needed(descendant.id):
                return _build_problem("needed", descendant.id)
            if self._filter.state not in (None, State.FAILED) and is_open_failure(descendant):
                return _build_problem("descendant_failed", descendant.id)
            if not matches_filter(self._service.peer.machine, self._filter, descendant):
                unselected.append(descendant.seq)
        count = sum([seq not in self._counted for seq in unselected])
        if task.lineage is not None:
            self._counted.update(unselected)
        return count

    async def apply(self, tasks: Sequence[Task], index: int) -> list[PurgeResult]:
        """Purge tasks that were read at a log index, and return their results in the same order."""
        results: dict[TaskId, PurgeResult] = {
            task.id: _build_problem(reason, task.id) for task in tasks if (reason := self._find_obstacle(task))
        }
        if plain := [task for task in tasks if task.id not in results and not _is_workflow(task)]:
            results |= await self._purge_plain(plain, index)
        for has_parent in (True, False):
            workflows = [task for task in tasks if task.id not in results and (task.lineage is not None) is has_parent]
            outcomes = await asyncio.gather(*[self._purge_workflow(workflow, index) for workflow in workflows])
            results |= zip([workflow.id for workflow in workflows], outcomes, strict=True)
        return [results[task.id] for task in tasks]

    def _find_obstacle(self, task: Task) -> str:
        """Return why a selected task must stay, apart from its dependents and descendants, or ""."""
        if task.state not in TERMINAL_STATES:
            return "not_ended"
        return "needed_for_retry" if self._would_run_again(task) else ""

    def _would_run_again(self, call: Task) -> bool:
        """Return whether a call has succeeded after its workflow failed, so that only its row prevents a repetition."""
        peer = self._service.peer
        if not (call.state is State.SUCCEEDED and call.is_failure and call.lineage is not None):
            return False
        workflow = peer.find(call.lineage.parent)
        if workflow is None or not _is_workflow(workflow):
            return False
        if workflow.state in TERMINAL_STATES:
            can_resume = workflow.is_failure and workflow.state is not State.SUCCEEDED
            if not can_resume or peer.machine.find_obstacle(workflow) or self._is_selected(workflow):
                return False
        return call.id in list_open_calls(peer.replica, workflow)

    def _is_selected(self, workflow: Task) -> bool:
        """Return whether the filter selects an ended workflow, either itself or through one of its callers."""
        peer = self._service.peer
        task: Task | None = workflow
        while task is not None and task.state in TERMINAL_STATES and _is_workflow(task):
            if matches_filter(peer.machine, self._filter, task):
                return True
            task = None if task.lineage is None else peer.find(task.lineage.parent)
        return False

    async def _purge_plain(self, tasks: Sequence[Task], index: int) -> dict[TaskId, PurgeResult]:
        try:
            reasons = await self._delete(tasks, index, stops_at_obstacle=False)
        except ProblemError as problem:
            return {task.id: problem for task in tasks}
        return {task.id: _build_problem(why, task.id) if why else 0 for task, why in zip(tasks, reasons, strict=True)}

    async def _purge_workflow(self, workflow: Task, index: int) -> PurgeResult:
        try:
            async with self._slots:
                if isinstance(result := await self.predict(workflow), ProblemError):
                    return result
                page: list[Task] = []
                async for descendant in self._walk(workflow):
                    page.append(descendant)
                    if len(page) == PAGE_SIZE:
                        await self._delete_in_order(page, index)
                        page = []
            await self._delete_in_order([*page, workflow], index)
        except ProblemError as problem:
            return problem
        return result

    async def _delete_in_order(self, tasks: Sequence[Task], index: int) -> None:
        """Delete tasks, and raise `ProblemError` at the first that has to stay. One may have expired meanwhile."""
        for task in tasks:
            if not self._caller.allows("operate", task.namespace):  # A retry may have created it since the check.
                raise _build_problem("forbidden", task.id)
        for task, reason in zip(tasks, await self._delete(tasks, index, stops_at_obstacle=True), strict=False):
            if reason not in ("", "not_found"):
                raise _build_problem(reason, task.id)

    async def _delete(self, tasks: Sequence[Task], index: int, *, stops_at_obstacle: bool) -> list[str]:
        """Delete tasks and the replies to their updates. Return the result of `PurgeTasks` or raise `ProblemError`."""
        # The replies go first, because a repetition of an interrupted purge would not find the task.
        await self._delete_records(tasks)
        reasons = await self._delete_rows(tasks, index, stops_at_obstacle=stops_at_obstacle)
        # A task may have become free to purge between the two steps.
        await self._delete_records([task for task, reason in zip(tasks, reasons, strict=False) if not reason])
        return reasons

    async def _delete_records(self, tasks: Sequence[Task]) -> None:
        for command in build_record_purges(self._service.peer.replica, tasks):
            await self._service.gateway.propose(command, self._timeout_s)

    async def _delete_rows(self, tasks: Sequence[Task], index: int, *, stops_at_obstacle: bool) -> list[str]:
        gateway = self._service.gateway
        for _ in range(MAX_LOOKUPS):
            command = PurgeTasks(tuple(map(purge_target, tasks)), index, stops_at_obstacle)
            outcome = await gateway.try_propose(command, self._timeout_s)
            if isinstance(outcome, Done):
                changed = [task for task, why in zip(tasks, outcome.value, strict=False) if why == "changed"]
                if not changed or not all(map(self._has_same_outcome, changed)):
                    return outcome.value
            elif isinstance(outcome, Unknown) or outcome.reason != STALE_LOOKUP:
                raise problem_from_outcome(outcome)
            index = await gateway.read_index(self._timeout_s)
            tasks = [self._service.peer.find(task.id) or task for task in tasks]
        detail = "the task history changed repeatedly during the purge; retry the request"
        raise problem_from_outcome(Refused(STALE_LOOKUP, detail))

    def _has_same_outcome(self, task: Task) -> bool:
        """Return whether a task has not been retried since it was read, although it may have a new row."""
        current = self._service.peer.find(task.id)
        return current is not None and current.ended_stamp == task.ended_stamp

    async def _walk(self, task: Task) -> AsyncIterator[Task]:
        """Yield the descendants of a workflow, each after its own descendants. Other tasks are purged alone."""
        if not _is_workflow(task):
            return
        if task.lineage is None:  # This also finds the tasks whose parents have expired.
            async for descendant in self._list(TaskFilter(root=task.id)):
                yield descendant
            return
        path = [(task, self._list_children(task))]
        while path:
            if (child := await anext(path[-1][1], None)) is not None:
                path.append((child, self._list_children(child)))
            elif (finished := path.pop()[0]) is not task:
                yield finished

    async def _list_children(self, task: Task) -> AsyncIterator[Task]:
        """Yield the children of a task and, if it is a workflow, those of its calls that have left the history."""
        peer = self._service.peer
        calls = []
        if _is_workflow(task):
            events = [entry.event for entry in read_journal(peer.replica, task, 0, sys.maxsize).entries]
            calls = [event.call for event in events if isinstance(event, Called) and event.kind == "task"]
        unlisted = dict.fromkeys(calls)
        async for child in self._list(TaskFilter(parent=task.id)):
            unlisted.pop(child.id, None)
            yield child
        for call in unlisted:
            if peer.find(call) is None:
                async for orphan in self._list(TaskFilter(parent=call)):
                    yield orphan

    async def _list(self, task_filter: TaskFilter) -> AsyncIterator[Task]:
        """Yield the matching tasks from newest to oldest. A child is newer than its parent."""
        before_seq = LAST_SEQ
        while page := await find_tasks(self._service, task_filter, before_seq, PAGE_SIZE):
            for task in page:
                yield task
            before_seq = page[-1].seq


def _is_workflow(task: Task) -> bool:
    return task.runtime is not None and task.runtime.workflow_role != ""


def _build_problem(reason: str, task: TaskId) -> ProblemError:
    status, detail = _PROBLEMS[reason]
    return ProblemError(status, reason, detail.format(task))
