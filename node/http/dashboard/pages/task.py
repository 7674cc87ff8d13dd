"""The detail page of a task, and the actions on it."""

import asyncio
import secrets
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Final

import msgspec

from quorate.api import explain, tasks, workflows
from quorate.api.explain import AttemptLogInfo
from quorate.api.tasks import TaskInfo, TimelineEventInfo
from quorate.node.admission.errors import ProblemError, invalid_field
from quorate.node.http.dashboard.journal import fetch_journal
from quorate.node.http.dashboard.page import PageRequest, Redirect, View, action, page
from quorate.node.http.dashboard.pages.tasks import TaskPage, fetch_page

ACTIONS: Final = {
    "retry": (tasks.RETRY, None, "The task will run again."),
    "retry-from-failure": (tasks.RETRY, {"from": "failure"}, "The workflow will continue from its failure."),
    "retry-from-start": (tasks.RETRY, {"from": "start"}, "The workflow will start again."),
    "ready": (tasks.READY, None, "The task is no longer held."),
    "skip": (tasks.READY, {"skip": True}, "The workflow continues without the compensation."),
    "cancel": (tasks.CANCEL, None, "The task was cancelled."),
    "force": (tasks.CANCEL, {"force": True}, "The workflow was cancelled without its cleanup."),
}
LOG_LINES: Final = 100
PEER_TIMEOUT: Final = "0.5"
"""Seconds that the page waits for the peer that ran an attempt."""
_ATTEMPT_STARTS: Final = frozenset({"running", "reconciled"})
_ATTEMPT_OUTCOMES: Final = {
    "succeeded": "succeeded",
    "failed": "failed",
    "retrying": "failed",
    "failing": "failed",
    "parked": "failed",
    "cancelled": "cancelled",
    "snoozed": "snoozed",
    "suspended": "suspended",
    "requeued": "lost",
    "handed_back": "requeued",
}
"""The outcome of an attempt, by the timeline event that ends it."""


@dataclass
class Attempt:
    """One attempt, as the task's timeline describes it."""

    number: int
    peer: str | None
    started_at: datetime
    ended_at: datetime | None = None
    outcome: str = "running"
    detail: str = ""


@page("task")
async def show_task(request: PageRequest) -> View:
    task_id = request.require("id")
    task = await request.api.get(tasks.GET, task_id)
    timeline = await request.api.get(tasks.TIMELINE, task_id)
    attempts = list_attempts(timeline.events)
    log, progress = await asyncio.gather(
        _fetch_log(request, task, attempts), request.api.get(explain.PROGRESS, task_id, peer_timeout=PEER_TIMEOUT)
    )
    scope = task.namespace if request.caller.is_namespace_scoped else None  # Children can be in any namespace.
    return View(
        "task.html",
        {
            "page": "workflows" if task.workflow else "tasks",
            "task": task,
            "timeline": timeline,
            "attempts": attempts,
            "log": log,
            "log_lines_max": LOG_LINES,
            "progress": progress,
            "scope": scope,
            "children": await _fetch_children(request, task_id, scope),
            "why": None if task.has_ended else await request.api.get(explain.WHY, task_id),
            "may_act": request.may(tasks.RETRY),
            "journal": task.workflow and await fetch_journal(request, task, task.workflow.journal_length),
            "may_signal": request.may(workflows.SIGNAL),
            "form_key": secrets.token_urlsafe(12),  # A double click must not signal twice.
        },
    )


async def _fetch_children(request: PageRequest, task_id: str, namespace: str | None) -> TaskPage | None:
    """Fetch a page of the task's children, or return None while the peer's history is incomplete."""
    try:
        return await fetch_page(request, {"parent": task_id, "namespace": namespace})
    except ProblemError as problem:
        if problem.status != 503:
            raise
        return None


async def _fetch_log(request: PageRequest, task: TaskInfo, attempts: Sequence[Attempt]) -> AttemptLogInfo | None:
    """Fetch the end of the latest attempt's log, or the part that the visitor has selected.

    A workflow begins an attempt after each wait, so the logs of its attempts are joined.
    """
    query = request.query
    if not attempts and "attempt" not in query:
        return None
    try:
        found = await request.api.get(
            explain.LOGS,
            task.id,
            attempt=query.get("attempt") or (None if task.workflow else attempts[-1].number),
            after_line=query.get("after_line"),
            tail=None if "after_line" in query else LOG_LINES,
            peer_timeout=PEER_TIMEOUT,
        )
    except ProblemError as problem:
        if problem.status != 404 or "attempt" in query:
            raise
        return None  # The latest attempt was withdrawn before it started.
    log = found.attempts[-1] if found.attempts else None
    if log is not None:
        log.lines = [line for each in found.attempts for line in each.lines[:LOG_LINES]][-LOG_LINES:]
    return log


@action("change-task")
async def change_task(request: PageRequest) -> Redirect:
    name = request.choose("action", [*ACTIONS, "signal"])
    if name == "signal":
        return await _send_signal(request)
    endpoint, body, notice = ACTIONS[name]
    task = await request.api.send(endpoint, request.require("id"), body)
    if name == "cancel" and not task.has_ended:
        notice = "The workflow was asked to cancel, and ends after its cleanup."
    return Redirect(request.back, notice)


async def _send_signal(request: PageRequest) -> Redirect:
    name = request.require("name").strip()
    text = request.form.get("value", "").strip() or "null"
    try:
        value = msgspec.json.decode(text, type=msgspec.Raw)
    except (msgspec.DecodeError, RecursionError):
        raise invalid_field("value", f'got {text[:40]!r}, expected JSON such as true, 5 or "text" in quotes') from None
    api = request.api.with_header("Idempotency-Key", request.require("key"))
    task = await api.send(workflows.SIGNAL, (request.require("id"), name), {"value": value})
    if task.warnings:
        return Redirect(request.back, f"The signal was sent, but {task.warnings[0]}.", failed=True)
    return Redirect(request.back, f"The signal {name} was sent.")


def list_attempts(events: Sequence[TimelineEventInfo]) -> list[Attempt]:
    """Pair each start of an attempt with the event that ended it."""
    attempts: list[Attempt] = []
    for event in events:
        if event.kind in _ATTEMPT_STARTS:
            attempts.append(Attempt(event.attempt, event.peer, event.at))
        elif event.kind in _ATTEMPT_OUTCOMES and attempts and attempts[-1].ended_at is None:
            last = attempts[-1]
            last.ended_at = event.at
            last.outcome = _ATTEMPT_OUTCOMES[event.kind]
            last.detail = event.detail
    return attempts
