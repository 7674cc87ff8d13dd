"""Count the tasks that match a filter, for the parameters `total` and `counts` of `GET /v1/tasks`.

Invariant: `count_matching` counts a task once even if it finishes meanwhile, because the unfinished tasks and the end
of the history are noted at the same moment.
"""

from typing import Final

from msgspec.structs import replace

from quorate.consensus.fsm import SeqRange, TaskFilter, payload_bytes
from quorate.node.history.reader import LIST_BYTES, CountQuery, EndedCount
from quorate.node.http.service import HttpService
from quorate.node.http.settings import HistoryList
from quorate.node.http.task_info import matches_filter
from quorate.scheduling.model.task import TERMINAL_STATES

TASKS_PER_STEP: Final = 2_000


async def count_matching(service: HttpService, task_filter: TaskFilter) -> int:
    """Return the number of tasks that a listing with this filter would contain."""
    may_have_ended = task_filter.state in (None, *TERMINAL_STATES) and not task_filter.selects_wait
    query = CountQuery(task_filter, service.peer.replica.history_floor(), service.peer.machine.end_seq)
    live = 0 if task_filter.selects_ended else await _count_live(service, task_filter)
    if not may_have_ended:
        return live
    ended = await count_ended(service, query)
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


async def count_ended(service: HttpService, query: CountQuery) -> EndedCount:
    """Count finished tasks. Their records are decoded only if the filter requires it, because that holds the GIL."""
    if query.task_filter.selects_wait:
        return EndedCount()
    if query.needs_records:
        return await list_and_count(service.read_history, query)
    return await service.count_ended(query)


async def list_and_count(history: HistoryList, query: CountQuery) -> EndedCount:
    """Count finished tasks by reading them. A query with a limit also stops after `LIST_BYTES`."""
    count = EndedCount()
    window = SeqRange()
    while rows := await history(query.task_filter, window, query.limit or TASKS_PER_STEP, query.floor):
        count = count.including(rows, query.last_end_seq)
        if query.limit is not None:
            return count._replace(is_truncated=len(rows) == query.limit or sum(map(payload_bytes, rows)) > LIST_BYTES)
        window = window.after(rows[-1].seq)
    return count
