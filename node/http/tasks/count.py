"""Count the tasks that match a filter, for the parameters `total` and `counts` of `GET /v1/tasks`.

Invariant: `count_matching` counts a task once even if it finishes meanwhile, because the unfinished tasks and the end
of the history are noted at the same moment.
"""

from collections import Counter
from typing import Final

from msgspec.structs import replace

from quorate.api.tasks import TaskCountsInfo
from quorate.consensus.fsm import LAST_SEQ, SeqRange, TaskFilter
from quorate.node.history.reader import MAX_END_SEQ, CountQuery, EndedCount, is_full_page
from quorate.node.http.service import HttpService
from quorate.node.http.settings import HistoryList
from quorate.node.http.task_info import matches_filter
from quorate.scheduling.model.lifecycle import RETRYING, WAITING
from quorate.scheduling.model.task import TERMINAL_STATES, State

TASKS_PER_STEP: Final = 2_000
"""The number of tasks that an exact count examines before it lets other work run."""
MAX_COUNTED: Final = 5_000
"""The number of unfinished tasks, and of finished tasks in each state, that are examined for the counts."""
COUNTED_PER_STEP: Final = 500
"""The same as `TASKS_PER_STEP` for the counts by state, which do more work for each task."""


async def count_matching(service: HttpService, task_filter: TaskFilter) -> int:
    """Return the number of tasks that a listing with this filter would contain."""
    may_have_ended = task_filter.state in (None, *TERMINAL_STATES) and not task_filter.selects_wait
    query = CountQuery(task_filter, service.peer.replica.history_floor(), service.peer.machine.end_seq)
    live = 0 if task_filter.selects_ended else await _count_live(service, task_filter)
    if not may_have_ended:
        return live
    ended = await _count_history(service, query)
    service.require_history()
    return live + ended.total


async def _count_live(service: HttpService, task_filter: TaskFilter) -> int:
    machine = service.peer.machine
    if replace(task_filter, namespace=None, queue=None, state=None, lineage_scope=None) == TaskFilter():
        totals = machine.queues.totals(task_filter.namespace, task_filter.queue)
        return totals.total() if task_filter.state is None else totals[task_filter.state]
    tasks = list(machine.tasks.values())
    count = 0
    for start in range(0, len(tasks), TASKS_PER_STEP):
        count += sum(
            matches_filter(service.peer.machine, task_filter, task) for task in tasks[start : start + TASKS_PER_STEP]
        )
        await service.admission.background.yield_to_others()
    return count


async def count_by_state(service: HttpService, task_filter: TaskFilter) -> TaskCountsInfo:
    """Count the matching tasks by state. A task that changes its state meanwhile can be counted twice or missed."""
    task_filter = replace(task_filter, state=None, reason=None, waiting=False)
    counts, truncated = await _count_live_by_state(service, task_filter)
    floor = service.peer.replica.history_floor()
    for state in sorted(TERMINAL_STATES):
        query = CountQuery(replace(task_filter, state=state), floor, MAX_END_SEQ, MAX_COUNTED)
        ended = await _count_history(service, query)
        # Rows that are not yet written can exceed the limit, which would make a lower bound change with each request.
        counts[state] = min(ended.total, MAX_COUNTED)
        counts["skipped"] += min(ended.skipped, MAX_COUNTED)
        if ended.is_truncated or ended.total > MAX_COUNTED or not service.peer.replica.history_complete:
            truncated += [state, "skipped"] if state is State.FAILED else [state]
    return TaskCountsInfo(+counts, truncated)


async def _count_live_by_state(service: HttpService, task_filter: TaskFilter) -> tuple[Counter[str], list[str]]:
    # The state machine has exact totals for each queue. They leave only retries and waits to be found by a scan.
    has_totals = replace(task_filter, namespace=None, queue=None, lineage_scope=None) == TaskFilter()
    counts = service.peer.machine.queues.totals(task_filter.namespace, task_filter.queue) if has_totals else Counter()
    below = None if has_totals and not (counts[State.SCHEDULED] or counts[State.BLOCKED]) else LAST_SEQ
    for _ in range(MAX_COUNTED // COUNTED_PER_STEP):
        if below is None:
            break
        selection = service.peer.machine.select_newest(task_filter, below, COUNTED_PER_STEP, COUNTED_PER_STEP)
        counts.update(RETRYING for task in selection.tasks if task.reason == RETRYING)
        counts.update(task.state for task in selection.tasks if not has_totals)
        counts[WAITING] += sum(map(service.peer.machine.workflows.is_waiting, selection.tasks))
        below = selection.stopped_at
        await service.admission.background.yield_to_others()
    inexact = [RETRYING] if has_totals else [RETRYING, *(state for state in State if state not in TERMINAL_STATES)]
    return counts, [] if below is None else [*inexact, WAITING]


async def _count_history(service: HttpService, query: CountQuery) -> EndedCount:
    """Count finished tasks. Decoding holds the GIL, so their records are read only if the filter requires it."""
    if query.task_filter.selects_wait:
        return EndedCount()
    if query.needs_records:
        return await list_and_count(service.read_history, query)
    return await service.count_ended(query)


async def list_and_count(history: HistoryList, query: CountQuery) -> EndedCount:
    """Count finished tasks by reading them. A query with a limit also stops after `LIST_BYTES`."""
    window = SeqRange()
    if query.limit is not None:
        rows = await history(query.task_filter, window, query.limit, query.floor)
        return EndedCount(is_truncated=is_full_page(rows, query.limit)).including(rows, query.last_end_seq)
    count = EndedCount()
    while rows := await history(query.task_filter, window, TASKS_PER_STEP, query.floor):
        count = count.including(rows, query.last_end_seq)
        window = window.after(rows[-1].seq)
    return count
