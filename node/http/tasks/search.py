"""`GET /v1/tasks`: live tasks and history as one list, newest first.

Laws: the order is that of acceptance (`seq`), which never changes, so pages are stable while tasks come and end.
The live part is read first: a task that ends in between is then seen twice, not missed, and its ended record wins. One
that goes the other way, because it is tried again, is looked up once more.
"""

import asyncio
import binascii
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Iterator, Sequence, Set
from contextlib import contextmanager
from typing import Final

from aiohttp import web

from quorate.consensus.fsm import LAST_SEQ, SeqRange, TaskFilter
from quorate.consensus.protocol.events import TaskEvent
from quorate.consensus.replica.reactor import IndexedEvent
from quorate.node.admission.errors import invalid_field
from quorate.node.http.request import HttpRequest
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.filters import TASK_FILTERS, parse_filter
from quorate.node.http.tasks.get import prepare_read
from quorate.node.http.tasks.task_info import current_reason, encode, render_task
from quorate.scheduling.model.task import TERMINAL_STATES, Task, TaskId

DEFAULT_PAGE_SIZE: Final = 100
MAX_PAGE_SIZE: Final = 1_000


async def list_tasks(service: HttpService, call: HttpRequest) -> web.StreamResponse:
    asked = call.query(*TASK_FILTERS, "limit", "cursor", "consistency")
    wanted = parse_filter(asked)
    call.authorize(wanted.namespace)
    limit = parse_limit(asked.get("limit"))
    before_seq = decode_cursor(asked.get("cursor"))
    index, headers = await prepare_read(service, call, asked.get("consistency"))
    found = await find_tasks(service, wanted, before_seq, limit + 1)
    page = _encode_page(service, found[:limit])
    cursor = encode(encode_cursor(found[len(page) - 1].seq)) if len(found) > len(page) else b"null"
    body = b'{"tasks":[' + b",".join(page) + b'],"cursor":' + cursor + b"}"
    return service.responses.json(body, index=index, headers=headers)


def _encode_page(service: HttpService, found: Sequence[Task]) -> list[bytes]:
    """Rendered, as many as a page may hold; at least one if there is any."""
    machine = service.peer.machine
    page: list[bytes] = []
    size = 0
    for task in found:
        size += len(task.args) + len(task.result or b"")
        if page and size > service.settings.limits.page_bytes:
            break
        page.append(encode(render_task(task, machine)))
    return page


async def find_tasks(service: HttpService, wanted: TaskFilter, before_seq: int, limit: int) -> list[Task]:
    """Live and ended ones with a lower `seq`, the newest first."""
    if wanted.state in TERMINAL_STATES or wanted.ended_before_ms is not None or wanted.ended_after_ms is not None:
        return await find_ended_tasks(service, wanted, SeqRange(below=before_seq), limit)
    if wanted.state is not None:
        return await find_live_tasks(service, wanted, before_seq, limit)
    with _track_retries(service) as again:
        found = {task.id: task for task in await find_live_tasks(service, wanted, before_seq, limit)}
        ended = await find_ended_tasks(service, wanted, SeqRange(below=before_seq), limit)
    found.update((task.id, task) for task in ended)
    for task in filter(None, map(service.peer.find, again)):
        if task.seq < before_seq and matches_filter(service, wanted, task):
            found[task.id] = task
    return sorted(found.values(), key=lambda task: task.seq, reverse=True)[:limit]


@contextmanager
def _track_retries(service: HttpService) -> Iterator[Set[TaskId]]:
    """Is given the tasks that come to live again meanwhile."""
    again: set[TaskId] = set()

    def note(told: Sequence[IndexedEvent]) -> None:
        events = [each.event for each in told]
        again.update(event.task for event in events if isinstance(event, TaskEvent) and event.kind == "again")

    subscription = service.peer.subscribe(None, note)
    try:
        yield again
    finally:
        subscription.close()


def matches_filter(service: HttpService, wanted: TaskFilter, task: Task) -> bool:
    """Whether the filter wants it, the reason why it stays where it is included."""
    return wanted.matches(task) and wanted.reason in (None, current_reason(task, service.peer.machine))


async def find_ended_tasks(service: HttpService, wanted: TaskFilter, window: SeqRange, limit: int) -> list[Task]:
    """As many as asked for, if there are: what lives again has a row of its earlier end, which says nothing now."""
    machine = service.peer.machine
    found: list[Task] = []
    while len(found) < limit:
        rows = await service.history(wanted, window, limit, machine.history_floor())
        found += [row for row in rows if row.id not in service.peer.machine.tasks]
        if len(rows) < limit:
            break
        window = window.after(rows[-1].seq)
    return found[:limit]


async def find_live_tasks(service: HttpService, wanted: TaskFilter, before_seq: int, limit: int) -> list[Task]:
    """Looked for slice by slice; the loop gets a turn between two."""
    found: list[Task] = []
    below: int | None = before_seq
    while below is not None and len(found) < limit:
        slice_ = service.peer.machine.select_newest(wanted, below, limit - len(found))
        found += slice_.tasks
        below = slice_.stopped_at
        if below is not None and len(found) < limit:
            await asyncio.sleep(0)
    return found


def parse_limit(text: str | None) -> int:
    if text is None:
        return DEFAULT_PAGE_SIZE
    if not (text.isascii() and text.isdigit() and len(text) <= 6 and 1 <= int(text) <= MAX_PAGE_SIZE):
        raise invalid_field("limit", f"got {text[:20]!r}, expected a whole number from 1 to {MAX_PAGE_SIZE}")
    return int(text)


def encode_cursor(seq: int) -> str:
    return urlsafe_b64encode(seq.to_bytes(8)).rstrip(b"=").decode()


def decode_cursor(cursor: str | None) -> int:
    if cursor is None:
        return LAST_SEQ
    try:
        data = urlsafe_b64decode(cursor.encode("ascii") + b"=")
    except (binascii.Error, ValueError):
        data = b""
    if len(data) != 8 or encode_cursor(int.from_bytes(data)) != cursor:
        raise invalid_field(
            "cursor",
            "this is no cursor of a list; send back what the last page gave, or leave it out for the first page",
        )
    return int.from_bytes(data)
