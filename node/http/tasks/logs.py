"""Handlers that fetch the logs and the progress of a task from the peers that ran it."""

import asyncio
from typing import Final, NamedTuple

from msgspec.structs import replace

from quorate.api import explain as api
from quorate.api.explain import (
    AttemptLogInfo,
    LogLineInfo,
    LogsQuery,
    LogStatus,
    ProgressInfo,
    ProgressQuery,
    TaskLogsInfo,
)
from quorate.consensus.protocol.members import RaftConfig, is_temporary
from quorate.consensus.protocol.messages import ProgressReply, ProgressRequest, TaskLogReply, TaskLogRequest
from quorate.consensus.protocol.telemetry import MAX_PAGE_BYTES, MAX_PAGE_LINES, LogPage
from quorate.conversion.text import strip_control_characters
from quorate.node.admission.errors import invalid_field, not_found
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import route
from quorate.node.http.serialization import format_time
from quorate.node.http.service import HttpService
from quorate.node.http.task_info import has_ended, read_timeline
from quorate.node.task_logs.files import OFFLINE, end_offset
from quorate.node.task_logs.store import TelemetryExchange
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.task import State, Task

FULL_PAGES: Final = 2
"""The attempts in a response share the size of this many full pages."""


class AttemptRecord(NamedTuple):
    """Where and when an attempt ran. `peer` is empty if that is no longer known."""

    peer: str
    started_ms: int
    offline: bool = False


@route(api.LOGS)
async def get_logs(service: HttpService, request: HttpRequest, query: LogsQuery) -> TaskLogsInfo:
    number = query.attempt
    after = query.after_line
    tail = query.tail
    if after is not None and number is None:
        raise invalid_field("after_line", "`after_line` requires `attempt`, because each attempt numbers its own lines")
    task = service.require_task(request)
    records = find_attempts(task)
    is_workflow = service.peer.machine.workflows.is_workflow(task)
    if number is not None:
        if number > task.started_attempts:
            detail = f"attempt {number} not found; task {task.id} has started {task.started_attempts} so far"
            raise not_found("attempt", detail)
        records = {number: records.get(number, AttemptRecord("", wall_ms_of(task.submitted_stamp) * is_workflow))}
    # The task's record changes in place while the logs are fetched.
    ended = has_ended(task)
    running = task.attempt if task.state is State.RUNNING else 0
    share = min(1.0, FULL_PAGES / max(1, len(records)))
    max_lines = min(int(share * MAX_PAGE_LINES), MAX_PAGE_LINES if tail is None else tail)

    async def fetch(attempt: int, record: AttemptRecord) -> AttemptLogInfo:
        seq, log = (OFFLINE, OFFLINE) if record.offline else (task.seq, attempt)
        message = TaskLogRequest(
            0, task.id, seq, log, after or 0, max_lines, int(share * MAX_PAGE_BYTES), from_end=tail is not None
        )
        status, detail, page = await _fetch_page(
            service, record, message, query.peer_timeout, is_running=attempt == running
        )
        if status == "empty" and attempt == running:
            detail = "The attempt has not logged anything yet."
        lines = _render_lines(page)
        return AttemptLogInfo(attempt, record.peer or None, attempt == running, status, detail, lines, page.last_number)

    attempts = await asyncio.gather(*[fetch(attempt, record) for attempt, record in sorted(records.items())])
    return TaskLogsInfo(task.id, ended, attempts, is_workflow)


@route(api.PROGRESS)
async def get_progress(service: HttpService, request: HttpRequest, query: ProgressQuery) -> ProgressInfo:
    task = service.require_task(request)
    workflow = service.peer.machine.workflows.get(task.id) or (None if task.runtime is None else task.runtime.summary)
    stored = None
    if workflow is not None and workflow.progress is not None:
        done, total, text = workflow.progress
        stored = ProgressInfo(task.id, "reported", None, None, done, total, strip_control_characters(text))
    if task.state is not State.RUNNING:
        return stored or ProgressInfo(task.id, "not_running")
    attempt = task.attempt
    peer = task.peer
    question = ProgressRequest(0, task.id, task.fence)
    reply: ProgressReply | None = ProgressReply(0, None)
    if service.telemetry is not None:
        reply = await service.telemetry.fetch(peer, question, ProgressReply, query.peer_timeout)
    if reply is None or (progress := reply.progress) is None:
        return stored or ProgressInfo(task.id, "unreachable" if reply is None else "not_reported", attempt, peer)
    message = strip_control_characters(progress.message)
    at = format_time(progress.at_ms)
    return ProgressInfo(task.id, "reported", attempt, peer, progress.done, progress.total, message, at)


def find_attempts(task: Task) -> dict[int, AttemptRecord]:
    """Return the attempts that the task's timeline records, by number."""
    records: dict[int, AttemptRecord] = {}
    for event in read_timeline(task):
        if event.kind == "running" and event.attempt <= task.started_attempts:
            records[event.attempt] = AttemptRecord(event.peer, wall_ms_of(event.stamp))
        elif event.kind == "reconciled":
            started = task.started_stamp if event.attempt == task.attempt else 0
            records.setdefault(event.attempt, AttemptRecord(event.peer, wall_ms_of(started), offline=True))
    return records


async def _fetch_page(
    service: HttpService, record: AttemptRecord, message: TaskLogRequest, timeout_s: float, *, is_running: bool
) -> tuple[LogStatus, str, LogPage]:
    peer = record.peer
    telemetry = service.telemetry
    if telemetry is None:
        return "unavailable", "This cluster does not keep task logs.", LogPage()
    if not peer or is_temporary(peer):
        return await _search(telemetry, service.peer.raft.config, record, message, timeout_s, is_running=is_running)
    reply = await telemetry.fetch(peer, message, TaskLogReply, timeout_s)
    if reply is None:
        return "unreachable", f"Peer {peer}, which keeps the log of this attempt, is unreachable.", LogPage()
    if reply.page is None:
        return "unavailable", f"Peer {peer} is too busy or cannot read its task logs. Try again.", LogPage()
    if reply.page.last_number:
        return "available", "", reply.page
    if record.started_ms <= reply.page.expired_until_ms:
        return "expired", f"Any log of this attempt has expired: peer {peer} has deleted logs of this age.", reply.page
    return "empty", "The attempt logged nothing.", reply.page


async def _search(
    telemetry: TelemetryExchange,
    config: RaftConfig,
    record: AttemptRecord,
    message: TaskLogRequest,
    timeout_s: float,
    *,
    is_running: bool,
) -> tuple[LogStatus, str, LogPage]:
    """Find the log of an attempt that ran on a temporary peer, or on an unknown one."""
    pages: dict[str, LogPage | None] = {}
    request = replace(message, accepts_copy=True)
    workers = [peer for peer in config.members if is_temporary(peer) and record.peer in ("", peer)]
    # The workers come first, because they delete a log only after a permanent peer has stored it.
    for peers in (workers, config.permanent):
        replies = await asyncio.gather(*[telemetry.fetch(peer, request, TaskLogReply, timeout_s) for peer in peers])
        pages.update(zip(peers, [None if reply is None else reply.page for reply in replies], strict=True))
        # A worker that has changed its recipient leaves a shorter copy behind.
        longest = max(filter(None, pages.values()), key=lambda page: page.last_number, default=LogPage())
        if longest.last_number:
            return "available", "", longest
    if is_running and pages.get(record.peer) is not None:
        pages = {record.peer: pages[record.peer]}  # It would still have the log, whatever happened to the other peers.
    silent = [peer for peer, page in pages.items() if page is None]
    expired = [peer for peer, page in pages.items() if page is not None and record.started_ms <= page.expired_until_ms]
    if not record.peer and (silent or expired):
        detail = "The timeline no longer records which peer ran this attempt, and no reachable peer has a log for it."
        return "unavailable", detail, LogPage()
    if silent:
        return "unreachable", f"Peer {silent[0]}, which may keep the log of this attempt, is unreachable.", LogPage()
    if expired:
        detail = f"Any log of this attempt has expired: peer {expired[0]} has deleted logs of this age."
        return "expired", detail, LogPage()
    if record.peer and not workers:
        return (
            "empty",
            f"The attempt logged nothing, or worker {record.peer} was lost before it sent a copy.",
            LogPage(),
        )
    return "empty", "The attempt logged nothing.", LogPage()


def _render_lines(page: LogPage) -> list[LogLineInfo]:
    rendered = []
    number, offset = page.previous
    for line in page.lines:
        dropped_lines = max(0, line.number - number - 1)
        dropped_bytes = max(0, line.offset - offset)
        # The writer has cleaned the text, but a handler can also write to the files directly.
        source = strip_control_characters(line.source)
        text = strip_control_characters(line.text)
        at = format_time(line.at_ms)
        rendered.append(
            LogLineInfo(line.number, at, line.level, source, text, line.truncated_bytes, dropped_lines, dropped_bytes)
        )
        number = line.number
        offset = end_offset(line)
    return rendered
