"""Count the tasks that match a filter exactly, for the parameter `total` of `GET /v1/tasks`.

Invariant: a task that finishes during the count is counted once, because the unfinished tasks and the end of the
history are noted at the same moment.
"""

from typing import Final

from msgspec.structs import replace

from quorate.consensus.fsm import SeqRange, TaskFilter
from quorate.node.history.reader import CountQuery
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
    ended = await service.count_ended(query)
    service.require_history()
    return live + ended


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


async def list_and_count(history: HistoryList, query: CountQuery) -> int:
    """Count finished tasks by reading them, for a history that cannot count by itself."""
    count = 0
    window = SeqRange()
    while rows := await history(query.task_filter, window, 10 * TASKS_PER_STEP, query.floor):
        count += sum(row.end_seq <= query.last_end_seq for row in rows)
        window = window.after(rows[-1].seq)
    return count
