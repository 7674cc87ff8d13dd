"""`GET /v1/tasks`: lists unfinished and finished tasks together, newest first.

Event streams and bulk actions use the same task filters.

Invariants:
- Tasks are ordered by their immutable sequence number, so pages are stable while tasks are submitted and finish.
- Unfinished tasks are read first, and the history of finished tasks second. A task that finishes between the two reads
  appears in both, and only its finished record is returned.
- A finished task that is retried between the two reads could be missed by both, so it is looked up separately.
"""

from collections.abc import Iterator, Sequence, Set
from contextlib import contextmanager
from typing import Any, Final

import msgspec

from quorate.api import tasks as api
from quorate.api.bulk import TaskFilterRequest
from quorate.api.events import EventQuery
from quorate.api.tasks import MAX_FILTER_LABELS, TaskListInfo, TaskListQuery
from quorate.consensus.fsm import LAST_SEQ, SeqRange, TaskFilter, payload_bytes
from quorate.consensus.protocol.events import TaskEvent
from quorate.consensus.replica.reactor import IndexedEvent
from quorate.node.admission.errors import invalid_field
from quorate.node.admission.tasks import to_epoch_ms
from quorate.node.history.reader import is_full_page
from quorate.node.http.addresses import resolve_filter
from quorate.node.http.cross_shard.listing import list_positions, merge_shards
from quorate.node.http.parameters import decode_number_cursor, fit_page
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import OMITTED
from quorate.node.http.service import HttpService
from quorate.node.http.task_info import matches_filter
from quorate.node.http.tasks.count import count_by_state, count_matching
from quorate.node.security.authorization import Caller
from quorate.scheduling.model.lifecycle import WAITING
from quorate.scheduling.model.task import TERMINAL_STATES, State, Task, TaskId

_TIME_FIELDS: Final = ("submitted_before", "submitted_after", "ended_before", "ended_after")


def build_filter(source: TaskFilterRequest | TaskListQuery | EventQuery, caller: Caller) -> TaskFilter:
    """Build a filter from a query or from the body of a bulk request."""
    given = msgspec.structs.asdict(source)
    prefix = "filter." if isinstance(source, TaskFilterRequest) else ""
    fields: dict[str, Any] = {name: given[name] for name in TaskFilter.__struct_fields__ if name in given}
    fields |= {f"{name}_ms": to_epoch_ms(at, prefix + name) for name in _TIME_FIELDS if (at := given.get(name))}
    if isinstance(source, TaskFilterRequest):
        fields |= {"labels": tuple(sorted(source.labels.items())), "ids": source.ids and frozenset(source.ids)}
    else:
        fields["labels"] = parse_labels(source.label)
    fields["waiting"] = source.state == WAITING
    fields["state"] = None if source.state is None or source.state == WAITING else State(source.state)
    return TaskFilter(lineage_scope=caller.permissions.namespaces, **fields)


def parse_labels(text: str | None) -> tuple[tuple[str, str], ...]:
    """Parse `team=red,day=1` into name-value pairs."""
    if text is None:
        return ()
    pairs = [part.partition("=") for part in text.split(",")]
    if len(pairs) > MAX_FILTER_LABELS or not all(name and sign for name, sign, _ in pairs):
        raise invalid_field(
            "label",
            f"invalid label filter: got {text[:100]!r}, expected up to {MAX_FILTER_LABELS} "
            "comma-separated name=value pairs",
        )
    return tuple((name, value) for name, _, value in pairs)


@route(api.LIST, merge_shards("tasks", position_cursor=str))
async def list_tasks(service: HttpService, request: HttpRequest, query: TaskListQuery) -> TaskListInfo:
    task_filter = build_filter(query, request.caller)
    limit = query.limit
    before_seq = decode_number_cursor(query.cursor) or LAST_SEQ
    if query.consistency != "stale":
        await service.wait_for_staged_tasks(request)
    task_filter = await resolve_filter(service, request.caller, task_filter)
    counts = await count_by_state(service, task_filter) if query.counts else OMITTED
    total = await count_matching(service, task_filter) if query.total else OMITTED
    found = await find_tasks(service, task_filter, before_seq, limit + 1)
    if task_filter.state in (None, *TERMINAL_STATES) and not task_filter.selects_wait:
        service.require_history()
    page = fit_page(found[:limit], payload_bytes, service.settings.limits.page_bytes)
    tasks = [service.render_task(request, task) for task in page]
    cursor = str(page[-1].seq) if len(found) > len(page) else None
    return TaskListInfo(tasks, cursor, counts, total, positions=list_positions(service, request, page) or OMITTED)


async def find_tasks(service: HttpService, task_filter: TaskFilter, before_seq: int, limit: int) -> list[Task]:
    """Return matching live and finished tasks with a sequence number below `before_seq`, newest first."""
    if task_filter.selects_ended:
        return await find_ended_tasks(service, task_filter, SeqRange(below=before_seq), limit)
    if task_filter.state is not None:
        return await find_live_tasks(service, task_filter, before_seq, limit)
    with _track_retries(service) as retried:
        found = {task.id: task for task in await find_live_tasks(service, task_filter, before_seq, limit)}
        ended = await find_ended_tasks(service, task_filter, SeqRange(below=before_seq), limit)
    found.update((task.id, task) for task in ended)
    for task in filter(None, map(service.peer.find, retried)):
        if task.seq < before_seq and matches_filter(service.peer.machine, task_filter, task):
            found[task.id] = task
    return sorted(found.values(), key=lambda task: task.seq, reverse=True)[:limit]


@contextmanager
def _track_retries(service: HttpService) -> Iterator[Set[TaskId]]:
    """Collect the IDs of tasks that are manually retried inside the `with` block."""
    retried: set[TaskId] = set()

    def on_events(batch: Sequence[IndexedEvent]) -> None:
        events = [entry.event for entry in batch]
        retried.update(event.task for event in events if isinstance(event, TaskEvent) and event.kind == "retried")

    subscription = service.peer.subscribe(None, on_events)
    try:
        yield retried
    finally:
        subscription.close()


async def find_ended_tasks(service: HttpService, task_filter: TaskFilter, window: SeqRange, limit: int) -> list[Task]:
    """Return up to `limit` finished tasks from the history, omitting those that have been retried since.

    The list also ends once it is larger than two pages, so a short list does not mean that no more tasks match.
    """
    if task_filter.selects_wait:
        return []
    found: list[Task] = []
    while len(found) < limit and sum(map(payload_bytes, found)) <= 2 * service.settings.limits.page_bytes:
        rows = await service.read_history(task_filter, window, limit, service.peer.replica.history_floor())
        found += [row for row in rows if row.id not in service.peer.machine.tasks]
        if not is_full_page(rows, limit):
            break
        window = window.after(rows[-1].seq)
    return found[:limit]


async def find_live_tasks(service: HttpService, task_filter: TaskFilter, before_seq: int, limit: int) -> list[Task]:
    """Return up to `limit` live tasks, newest first, yielding to the event loop during the scan."""
    found: list[Task] = []
    below: int | None = before_seq
    while below is not None and len(found) < limit:
        selection = service.peer.machine.select_newest(task_filter, below, limit - len(found))
        found += selection.tasks
        below = selection.stopped_at
        if below is not None and len(found) < limit:
            await service.admission.background.yield_to_others()
    return found
