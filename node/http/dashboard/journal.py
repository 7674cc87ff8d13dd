"""Builds the timeline of a workflow from its journal, with one row for each call, signal or intervention.

Invariant: the journal is read backwards, and only as far as the page's first row. The latest rows, which an open page
requests every two seconds, therefore do not cost more in a long journal.
"""

import asyncio
import itertools
import math
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Final

import msgspec

from quorate.api import workflows
from quorate.api.parameters import RecordNumber
from quorate.api.tasks import ErrorInfo, TaskInfo
from quorate.api.types import MAX_PAGE_SIZE
from quorate.api.workflows import JournalEntryInfo
from quorate.node.http.dashboard.api_client import ApiClient
from quorate.node.http.dashboard.page import PageRequest
from quorate.node.http.parameters import parse_parameter

ROWS: Final = 50
_ROW_EVENTS: Final = frozenset(
    {"called", "signalled", "patched", "cancel_requested", "timed_out", "released", "retried"}
)
_WRITTEN_LATE: Final = frozenset({"called", "call_cancelled", "patched", "signal_skipped", "observed", "replied"})
"""The events that a workflow commits with its next write. All others can make its code continue."""


class _Entry(JournalEntryInfo):
    value: msgspec.Raw = msgspec.Raw()  # It is not parsed, since it can be large.


class _Page(msgspec.Struct):
    entries: list[_Entry]


@dataclass
class Row:
    """A call or an event. `end` is None while a call is unfinished."""

    entry: _Entry
    start: datetime
    end: datetime | None
    outcome: str = ""
    last: _Entry | None = None
    """The latest entry that ended the call or one of its tries, answered the signal, or waits with the timer."""
    errors: list[ErrorInfo] = field(default_factory=list)
    signals: list[str] = field(default_factory=list)
    """For a timer, the signals whose wait it limits."""
    read_by: int = 0
    """For a signal, the number of the entry that records its first reading, or 0."""


@dataclass(frozen=True)
class Journal:
    """One page of a workflow's timeline.

    Attributes:
        rows: The rows, oldest first.
        end: The time up to which unfinished calls are drawn.
        scale: The position of each row's start and end in the chart, from 0 to 100.
        earlier: The value of `before` for the preceding page, or None if there is none.
    """

    rows: list[Row]
    end: datetime
    scale: dict[datetime, float]
    earlier: int | None


async def fetch_journal(request: PageRequest, task: TaskInfo, length: int) -> Journal:
    """Fetch the latest rows, or those before the entry that the query parameter `before` names."""
    before = parse_parameter("before", request.query.get("before", str(length)), RecordNumber)
    end = task.ended_at or request.now
    entries = await _read_entries(request.api, task.id, length, before)
    awaited = task.workflow.awaited_signals if task.workflow else ()
    found = [row for row in _resolve_waits(_list_rows(entries, end), awaited) if row.entry.number < before]
    rows = found[-ROWS:]
    return Journal(rows, end, _scale_times(rows, end), rows[0].entry.number if len(found) > ROWS else None)


async def _read_entries(api: ApiClient, task_id: str, length: int, before: int) -> list[_Entry]:
    """Return the end of a journal, which includes more than `ROWS` rows before the entry `before` if there are any."""
    entries: list[_Entry] = []
    end = length
    rows = 0
    while end and rows <= ROWS:
        start = max(0, end - min(4 * ROWS + len(entries), MAX_PAGE_SIZE))
        chunk: list[_Entry] = []
        while (cursor := start + len(chunk)) < end:  # A page is also limited in bytes.
            page = await api.get_as(workflows.JOURNAL, _Page, task_id, cursor=cursor, limit=end - cursor)
            if not page.entries:
                return []  # The workflow has just restarted, or its journal was removed.
            chunk += page.entries
            await asyncio.sleep(0)  # A local request never yields to the peer's other work.
        entries[:0] = chunk
        end = start
        rows += sum(entry.event in _ROW_EVENTS and entry.kind != "signal" and entry.number < before for entry in chunk)
    return entries


def _list_rows(entries: Sequence[_Entry], now: datetime) -> list[Row]:
    """Pair each call with the entries that ended it. `now` is the end of the workflow if it has ended."""
    rows: dict[int, Row] = {}
    calls: dict[str, Row] = {}
    resumed_at = None
    for entry in entries:
        if entry.event == "called":
            # Steps and timers are recorded after they have begun, so the event before them marks their start.
            start = resumed_at if resumed_at and entry.kind in ("step", "timer") else entry.at
            row = rows[entry.number] = calls[entry.call] = Row(entry, start, None, "pending")
            if entry.kind == "detached":
                row.end = start
                row.outcome = "submitted"
            elif entry.due is not None:
                row.end, row.outcome = (max(start, entry.due), "elapsed") if entry.due <= now else (None, "waiting")
        elif entry.event in _ROW_EVENTS:
            rows[entry.number] = Row(entry, entry.at, entry.at, "received" if entry.event == "signalled" else "")
        elif entry.position in rows:
            rows[entry.position].outcome = _name_answer(entry)
            rows[entry.position].last = entry
        elif entry.event == "observed" and entry.kind == "signal" and int(entry.name) in rows:
            signal = rows[int(entry.name)]
            signal.read_by = signal.read_by or entry.number
        elif entry.event == "signals_withdrawn":
            for position in rows.keys() & entry.positions:
                rows[position].outcome = "passed on" if entry.next_run else "unread"
        elif (call := calls.get(entry.call)) is not None:
            _apply(call, entry)
        resumed_at = resumed_at if entry.event in _WRITTEN_LATE else entry.at
    return list(rows.values())


def _resolve_waits(rows: Sequence[Row], awaited: Collection[str]) -> list[Row]:
    """Join each wait for a signal with its timeout, which is a timer that the same line of code has started.

    A wait without such a timer keeps its row until its signal arrives, which then has a row of its own.
    """
    timers: dict[str, Row] = {}  # The latest timer of each line.
    waits: dict[str, Row] = {}  # The unanswered wait for each signal.
    last_reads: dict[str, int] = {}
    for row in rows:
        entry = row.entry
        if entry.kind == "timer" and entry.line:
            timers[entry.line] = row
            # A wait that the code repeats after a timeout is not recorded again.
            row.signals = [name for name, wait in waits.items() if wait.entry.line == entry.line]
        elif entry.kind == "signal":
            if last_reads.get(entry.name, 0) < entry.number:  # A signal can overtake the record of its wait.
                waits[entry.name] = row
            row.outcome, row.end = ("waiting", None) if entry.name in awaited else ("not awaited", row.start)
            timer = timers.get(entry.line)
            if timer is not None and (timer.end is None or timer.end > entry.at):
                if timer.last is None:
                    timer.signals = []  # The line may wait for another signal each time.
                timer.signals.append(entry.name)
                timer.last = entry
        elif entry.event == "signalled":
            waits.pop(entry.name, None)
            last_reads[entry.name] = row.read_by or last_reads.get(entry.name, 0)
    for timer in rows:
        for name in waits.keys() & timer.signals:
            # After a timeout, the code may go on to wait without one.
            if waits[name].entry.line == timer.entry.line and (timer.end is None or name not in awaited):
                del waits[name]
    return [row for row in rows if row.entry.kind != "signal" or waits.get(row.entry.name) is row]


def _name_answer(entry: _Entry) -> str:
    if entry.event == "signal_skipped":
        return "skipped"
    return "replied" if entry.rejection is None else "rejected"


def _apply(row: Row, entry: _Entry) -> None:
    if entry.event == "call_cancelled":
        row.end, row.outcome = (entry.at, "ended_early") if row.entry.kind == "timer" else (None, "cancelling")
        return
    row.last = entry
    row.errors += [entry.error] if entry.error else []
    if entry.retry_s is None:
        row.end = entry.at
        row.outcome = entry.outcome or ""
    else:
        row.outcome = "retrying" if entry.error else "snoozed"


def _scale_times(rows: Sequence[Row], now: datetime) -> dict[datetime, float]:
    """Make the gaps logarithmic, so that a wait of days leaves room for the steps of milliseconds around it."""
    times = sorted({time for row in rows for time in (row.start, row.end or now)})
    gaps = [math.log1p((later - earlier).total_seconds() * 20) for earlier, later in itertools.pairwise(times)]
    offsets = list(itertools.accumulate(gaps, initial=0.0))
    return {time: round(100 * offset / (offsets[-1] or 1), 2) for time, offset in zip(times, offsets, strict=False)}
