"""Render the HTML report with its data, styles and script inlined.

Invariants:
- The page loads no external resources.
- All text from the run is escaped and cannot become markup or code.
- A fault, attempt or leadership that never ended extends to the end of the run.
"""

from collections.abc import Iterator, Sequence
from importlib.resources import files
from typing import Any

import jinja2
import msgspec

from quorate.netsim.report.formatter import (
    CRASH_EVENTS,
    INSTANT_FAULTS,
    EventFormatter,
    describe_fault,
    describe_outcome,
)
from quorate.netsim.scenario.trace import TraceEvent

MAX_MESSAGES = 100_000
"""Maximum number of network messages in the HTML report, to keep it fast. The page says how many were left out."""
MAX_ROWS = 50_000
DEFAULT_LATENCY_S = 0.001
"""The latency shown for a message whose arrival time is unknown."""
MARKS = ("start", "kill", "killed_at", "power", "wipe", "snapshot", "installed")
STATE_AFTER = {"start": "follower", "thaw": "follower", "freeze": "frozen"} | dict.fromkeys(CRASH_EVENTS, "down")
VISIBLE_STATES = ("leader", "candidate", "down", "frozen")
UNLISTED_EVENTS = ("message", "commit")
"""Event kinds that are left out of the event table."""


class ChartSpan(msgspec.Struct):
    """A bar or a mark in one lane of the timeline chart. Bars that overlap in time have different values of `row`."""

    peer: str
    kind: str
    since: float
    until: float
    title: str
    label: str = ""
    term: int = 0
    row: int = 0


class ChartFault(msgspec.Struct):
    """A fault. The chart shades the links between the peers in `on` and those in `to`."""

    kind: str
    on: list[str]
    to: list[str]
    since: float
    until: float
    title: str


def render_page(title: str, events: Sequence[TraceEvent], facts: dict[str, str], transcript: str) -> str:
    """Return the report as one HTML document. `facts` holds the labels and values for its header."""
    assets = {name: files(__package__).joinpath(f"page.{name}").read_text("utf-8") for name in ("html", "css", "js")}
    template = jinja2.Environment(autoescape=True, undefined=jinja2.StrictUndefined).from_string(assets.pop("html"))
    chart = msgspec.to_builtins(build_chart(events))
    return template.render(assets, title=title, facts=facts, transcript=transcript, chart=chart)


def build_chart(events: Sequence[TraceEvent]) -> dict[str, Any]:
    """Return the data that `page.js` draws."""
    seconds = max((event.at for event in events), default=0.0)
    peers = sorted({event.peer for event in events} - {""})
    formatter = EventFormatter(events)
    tasks = list(_tasks(events, seconds, formatter))
    requests = list(_requests(events, seconds, formatter))
    messages = [_message(event) for event in events if event.kind == "message"]
    listed = [event for event in events if event.kind not in UNLISTED_EVENTS]
    # The chart opens without the idle end of the run.
    settled_at = max((event.at for event in events if event.kind in ("settled", "violation")), default=seconds)
    return {
        "peers": peers,
        "seconds": seconds,
        "view_until": min(seconds, settled_at * 1.03),
        "spans": [span for peer in peers for span in _states(peer, events, seconds, formatter)],
        "marks": [ChartSpan(e.peer, e.kind, e.at, e.at, formatter.describe(e)) for e in events if e.kind in MARKS],
        "faults": list(_faults(events, seconds)),
        "tasks": tasks,
        "task_rows": {peer: _assign_rows([task for task in tasks if task.peer == peer]) for peer in peers},
        "requests": requests,
        "request_rows": _assign_rows(requests),
        "messages": messages[:MAX_MESSAGES],
        "rows": [(round(e.at, 6), e.kind, e.peer, formatter.describe(e)) for e in listed[:MAX_ROWS]],
        "omitted": max(0, len(messages) - MAX_MESSAGES) + max(0, len(listed) - MAX_ROWS),
        "violation": next(({"at": event.at, **event.fields} for event in events if event.kind == "violation"), None),
    }


def _states(peer: str, events: Sequence[TraceEvent], seconds: float, formatter: EventFormatter) -> list[ChartSpan]:
    """Return the periods in which a peer was leader, candidate, down or frozen."""
    spans = [ChartSpan(peer, "down", 0.0, seconds, f"{peer} is down")]
    for event in (event for event in events if event.peer == peer):
        kind = STATE_AFTER.get(event.kind, "")
        term = int(event.fields.get("term", 0))
        if event.kind == "role" and spans[-1].kind not in ("down", "frozen"):
            kind = str(event.fields["role"])
        if kind and not kind == spans[-1].kind == "down":
            spans[-1].until = event.at
            label = f"term {term}" if event.kind == "role" else kind
            spans.append(ChartSpan(peer, kind, event.at, seconds, formatter.describe(event), label, term))
    return [span for span in spans if span.kind in VISIBLE_STATES and (span.until > span.since or span is spans[-1])]


def _faults(events: Sequence[TraceEvent], seconds: float) -> Iterator[ChartFault]:
    ends = {event.fields["n"]: event.at for event in events if event.kind == "fault_over"}
    for at, _, _, fields in (event for event in events if event.kind == "fault"):
        kind = str(fields["do"])
        on, to = (str(fields.get(side, "")).replace(",", " ").split() for side in ("on", "to"))
        until = at if kind in INSTANT_FAULTS else ends.get(fields["n"], seconds)
        yield ChartFault(kind, on, to, at, until, describe_fault(fields))


def _tasks(events: Sequence[TraceEvent], seconds: float, formatter: EventFormatter) -> Iterator[ChartSpan]:
    running: dict[tuple[object, ...], ChartSpan] = {}
    for event in events:
        key = (event.peer, event.fields.get("task"), event.fields.get("fence"))
        if event.kind == "attempt":
            running[key] = ChartSpan(event.peer, "running", event.at, seconds, formatter.describe(event))
            yield running[key]
        elif event.kind == "attempt_over" and key in running:
            span = running.pop(key)
            span.until = event.at
            span.kind = str(event.fields["how"])
            span.title = formatter.describe(event)
        elif event.kind in CRASH_EVENTS:
            for span in [running.pop(lost) for lost in list(running) if lost[0] == event.peer]:
                span.until = event.at
                span.kind = "killed"
                span.title += "; the attempt was lost with its peer"


def _requests(events: Sequence[TraceEvent], seconds: float, formatter: EventFormatter) -> Iterator[ChartSpan]:
    responses = {event.fields["n"]: event for event in reversed(events) if event.kind == "response"}
    for event in (event for event in events if event.kind == "invoke"):
        span = ChartSpan(event.peer, "unanswered", event.at, seconds, formatter.describe(event))
        if response := responses.get(event.fields["n"]):
            span.until = response.at
            span.kind = str(response.fields["outcome"])
            span.title += f" → {describe_outcome(response.fields)}"
        yield span


def _message(event: TraceEvent) -> dict[str, object]:
    return {"source": event.peer, "since": event.at, "until": event.at + DEFAULT_LATENCY_S, **event.fields}


def _assign_rows(bars: Sequence[ChartSpan]) -> int:
    """Assign each bar to the first free row, and return the number of rows."""
    free_at: dict[int, float] = {}
    for bar in bars:
        bar.row = next((row for row, at in free_at.items() if at <= bar.since), len(free_at))
        free_at[bar.row] = bar.until
    return len(free_at)
