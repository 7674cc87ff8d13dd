"""Render the HTML report with its data, styles and script inlined.

Invariants:
- The page loads no external resources.
- All text from the run is escaped and cannot become markup or code.
- A fault, attempt or leadership that never ended extends to the end of the run.
"""

import html
from collections.abc import Iterable, Sequence
from importlib.resources import files

import msgspec

from quorate.netsim.report.formatter import INSTANT_FAULTS, EventFormatter
from quorate.netsim.scenario.trace import TraceEvent

MAX_MESSAGES = 100_000
"""Maximum number of network messages in the HTML report, to keep it fast. The page says how many were left out."""
MAX_ROWS = 50_000
DEFAULT_LATENCY_S = 0.001
"""The latency shown for a message whose arrival time is unknown."""
MARKS = ("start", "kill", "killed_at", "power", "wipe", "snapshot", "installed")
VISIBLE_STATES = ("leader", "candidate", "down", "frozen")
UNLISTED_EVENTS = ("message", "commit")
"""Event kinds that are left out of the event table."""


class ChartSpan(msgspec.Struct):
    """A bar in one peer's section of the timeline chart. Bars that overlap in time have different values of `row`."""

    peer: str
    kind: str
    since: float
    until: float
    title: str
    label: str = ""
    term: int = 0
    row: int = 0


class ChartMark(msgspec.Struct):
    peer: str
    kind: str
    at: float
    title: str


class ChartFault(msgspec.Struct):
    """A fault. The chart shades the links between the peers in `on` and those in `to`."""

    kind: str
    on: tuple[str, ...]
    to: tuple[str, ...]
    since: float
    until: float
    title: str


class ChartRequest(msgspec.Struct):
    via: str
    since: float
    until: float
    outcome: str
    title: str
    row: int = 0


class ChartMessage(msgspec.Struct):
    source: str
    target: str
    since: float
    until: float
    what: str


class EventRow(msgspec.Struct, array_like=True):
    at: float
    kind: str
    peer: str
    text: str


class ChartViolation(msgspec.Struct):
    at: float
    check: str
    text: str


class Chart(msgspec.Struct):
    title: str
    facts: dict[str, str]
    peers: list[str]
    seconds: float
    view_until: float
    """The end of the time range that the chart shows when it opens.

    The idle end of the run lies outside that range.
    """
    spans: list[ChartSpan]
    marks: list[ChartMark]
    faults: list[ChartFault]
    tasks: list[ChartSpan]
    task_rows: dict[str, int]
    requests: list[ChartRequest]
    request_rows: int
    messages: list[ChartMessage]
    omitted: int
    """Number of messages and rows that were dropped because of the size limits."""
    rows: list[EventRow]
    violation: ChartViolation | None


def build_chart(title: str, peers: Sequence[str], events: Sequence[TraceEvent], facts: dict[str, str]) -> Chart:
    """Build the chart for a run. `facts` holds the labels and values for the page header."""
    seconds = max((event.at for event in events), default=0.0)
    formatter = EventFormatter(events)
    tasks = list(_tasks(events, seconds, formatter))
    requests = list(_requests(events, seconds, formatter))
    messages = list(_messages(events))
    rows = [
        EventRow(round(event.at, 6), event.kind, event.peer, formatter.describe(event))
        for event in events
        if event.kind not in UNLISTED_EVENTS
    ]
    return Chart(
        title=title,
        facts=facts,
        peers=list(peers),
        seconds=seconds,
        view_until=_initial_view_end(events, seconds),
        spans=list(_spans(peers, events, seconds, formatter)),
        marks=[ChartMark(e.peer, e.kind, e.at, formatter.describe(e)) for e in events if e.kind in MARKS],
        faults=list(_faults(events, seconds, formatter)),
        tasks=tasks,
        task_rows={peer: _assign_rows([task for task in tasks if task.peer == peer]) for peer in peers},
        requests=requests,
        request_rows=_assign_rows(requests),
        messages=messages[:MAX_MESSAGES],
        omitted=max(0, len(messages) - MAX_MESSAGES) + max(0, len(rows) - MAX_ROWS),
        rows=rows[:MAX_ROWS],
        violation=next((_violation(e) for e in events if e.kind == "violation"), None),
    )


def _spans(
    peers: Sequence[str], events: Sequence[TraceEvent], seconds: float, formatter: EventFormatter
) -> Iterable[ChartSpan]:
    """Yield the periods in which each peer was leader, candidate, down or frozen."""
    for peer in peers:
        open_span = ChartSpan(peer, "down", 0.0, seconds, f"{peer} is down")
        for event in events:
            if event.peer != peer:
                continue
            following = _next_span(open_span, event, formatter)
            if following is None:
                continue
            open_span.until = event.at
            if open_span.kind in VISIBLE_STATES and open_span.until > open_span.since:
                yield open_span
            open_span = following
            open_span.until = seconds
        if open_span.kind in VISIBLE_STATES:
            yield open_span


def _next_span(current: ChartSpan, event: TraceEvent, formatter: EventFormatter) -> ChartSpan | None:
    """Return the chart bar that this event starts, or None if the peer's state is unchanged."""
    peer, at = event.peer, event.at
    match event.kind:
        case "start" | "thaw":
            return ChartSpan(peer, "follower", at, at, "")
        case "kill" | "power" | "wipe":
            return (
                None if current.kind == "down" else ChartSpan(peer, "down", at, at, formatter.describe(event), "down")
            )
        case "freeze":
            return ChartSpan(peer, "frozen", at, at, f"{peer} is frozen", "frozen")
        case "role" if current.kind not in ("down", "frozen"):
            role, term = str(event.fields.get("role", "")), int(event.fields.get("term", 0))
            return ChartSpan(peer, role, at, at, formatter.describe(event), f"term {term}", term)
    return None


def _faults(events: Sequence[TraceEvent], seconds: float, formatter: EventFormatter) -> Iterable[ChartFault]:
    opened: dict[str, ChartFault] = {}
    for event in events:
        if event.kind not in ("fault", "fault_over"):
            continue
        number = str(event.fields.get("n"))
        if event.kind == "fault":
            targets, title = formatter.targets[number], formatter.describe_fault(event.fields)
            kind = str(event.fields.get("do", ""))
            until = event.at if kind in INSTANT_FAULTS else seconds
            fault = ChartFault(kind, targets.on, targets.to, event.at, until, title)
            opened[number] = fault
            yield fault
        elif number in opened and opened[number].kind not in INSTANT_FAULTS:
            opened.pop(number).until = event.at


def _tasks(events: Sequence[TraceEvent], seconds: float, formatter: EventFormatter) -> Iterable[ChartSpan]:
    running: dict[tuple[str, str, str], ChartSpan] = {}
    for event in events:
        key = (event.peer, str(event.fields.get("task", "")), str(event.fields.get("fence", "")))
        if event.kind == "attempt":
            span = ChartSpan(
                event.peer,
                "running",
                event.at,
                seconds,
                formatter.describe(event),
                formatter.describe_task(event.fields),
            )
            running[key] = span
            yield span
        elif event.kind == "attempt_over" and key in running:
            span = running.pop(key)
            span.until, span.title = event.at, formatter.describe(event)
            span.kind = str(event.fields.get("how", "over"))
        elif event.kind in ("kill", "power", "wipe"):
            for item in [item for item in running if item[0] == event.peer]:
                span = running.pop(item)
                span.until, span.kind = event.at, "killed"
                span.title += "; the attempt was lost with its peer"


def _requests(events: Sequence[TraceEvent], seconds: float, formatter: EventFormatter) -> Iterable[ChartRequest]:
    waiting: dict[str, ChartRequest] = {}
    for event in events:
        if event.kind not in ("invoke", "response"):
            continue
        key = str(event.fields.get("n", event.fields.get("client", "")))
        if event.kind == "invoke":
            title = formatter.describe(event)
            waiting[key] = ChartRequest(event.peer, event.at, seconds, "unanswered", title)
            yield waiting[key]
        elif key in waiting:
            item = waiting.pop(key)
            item.until, item.outcome = event.at, str(event.fields.get("outcome", ""))
            item.title += f" → {formatter.describe_outcome(event.fields)}"


def _messages(events: Sequence[TraceEvent]) -> Iterable[ChartMessage]:
    for event in events:
        if event.kind == "message":
            to, what = str(event.fields.get("to", "")), str(event.fields.get("what", "message"))
            yield ChartMessage(
                event.peer, to, event.at, float(event.fields.get("until", event.at + DEFAULT_LATENCY_S)), what
            )


def _assign_rows(bars: Sequence[ChartSpan] | Sequence[ChartRequest]) -> int:
    """Assign each bar to the first free row, and return the number of rows."""
    free_at: list[float] = []
    for bar in bars:
        for row, at in enumerate(free_at):
            if at <= bar.since:
                bar.row, free_at[row] = row, bar.until
                break
        else:
            bar.row = len(free_at)
            free_at.append(bar.until)
    return len(free_at)


def _initial_view_end(events: Sequence[TraceEvent], seconds: float) -> float:
    """Return the end of the time range that the chart first shows: just after the cluster settled or a check failed."""
    last = max((event.at for event in events if event.kind in ("settled", "violation")), default=seconds)
    return min(seconds, last * 1.03)


def _violation(event: TraceEvent) -> ChartViolation:
    return ChartViolation(event.at, str(event.fields.get("check", "")), str(event.fields.get("text", "")))


ASSETS = ("page.html", "page.css", "page.js")


def render_page(
    title: str, peers: Sequence[str], events: Sequence[TraceEvent], facts: dict[str, str], transcript: str
) -> str:
    """Return the report as one HTML document. `facts` holds the labels and values for its header."""
    chart = build_chart(title, peers, events, facts)
    template, style, script = (files(__package__).joinpath(name).read_text("utf-8") for name in ASSETS)
    filled = {
        "title": html.escape(title),
        "verdict": _verdict(chart),
        "facts": "".join(f"<dt>{html.escape(name)}</dt><dd>{html.escape(text)}</dd>" for name, text in facts.items()),
        "summary": html.escape(_summary(chart)),
        "transcript": html.escape(transcript),
        "style": style,
        "program": script,
        "data": as_script_data(chart),
    }
    for name, text in filled.items():
        template = template.replace(f"<!--{name}-->", text)
    return template


def as_script_data(chart: Chart) -> str:
    """Encode the chart as JSON that is safe to embed in a script element."""
    encoded = msgspec.json.encode(chart).decode()
    for char in "<>&\u2028\u2029":
        encoded = encoded.replace(char, f"\\u{ord(char):04x}")
    return encoded


def _verdict(chart: Chart) -> str:
    violation = chart.violation
    if violation is None:
        return '<p class="verdict ok">✓ All checks passed.</p>'
    text = html.escape(f"{violation.check}: {violation.text}")
    return f'<p class="verdict bad">✗ At {violation.at:.3f} s: {text}</p>'


def _summary(chart: Chart) -> str:
    leaderships = sum(span.kind == "leader" for span in chart.spans)
    return (
        f"{len(chart.peers)} peers, {leaderships} leader terms, {len(chart.faults)} faults, "
        f"{len(chart.tasks)} attempts, {len(chart.requests)} requests."
    )
