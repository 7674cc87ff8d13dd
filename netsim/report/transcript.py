"""Format a trace as a readable transcript with one line per significant event.

Requests and attempts are listed individually if there are few of them. Otherwise, request outcomes are summarized
between major events.

Invariant: the transcript depends only on the trace.
"""

import math
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import groupby

from quorate.netsim.report.formatter import (
    CRASH_EVENTS,
    EVENT_TEXT,
    INSTANT_FAULTS,
    EventFormatter,
    describe_outcome,
    name_outcome,
)
from quorate.netsim.scenario.trace import TraceEvent

MAX_LISTED_REQUESTS = 25
MAX_LISTED_ATTEMPTS = 12
LISTING_LIMITS = {"control": 25, "client": 25, "installed": math.inf, "snapshot": 12}
"""The events of each of these kinds are listed only if there are at most this many."""
SLOW_RESPONSE_S = 1.0
"""The latency of a response is shown only if it exceeds this value."""
MAJOR_EVENTS = (*EVENT_TEXT, "start", "killed_at", "fault", "fault_over", "violation")
"""Event kinds that the transcript always lists individually. Leader elections are also always listed."""
SELF_REPORTING_FAULTS = ("freeze", "kill", "power", "wipe")
"""Faults that the transcript omits, because the resulting event (such as "a is killed") is already listed."""

_Line = tuple[float, str]
"""The time and the text of a line."""


def format_transcript(events: Sequence[TraceEvent]) -> str:
    """Return the transcript. Each line has a time in seconds, a description and a trailing newline."""
    return "".join(f"{at:9.3f}  {text}\n" for at, text in sorted(_lines(events), key=lambda line: line[0]))


def _lines(events: Sequence[TraceEvent]) -> Iterator[_Line]:
    formatter = EventFormatter(events)
    previous_kind = ""
    for event in events:
        # A `killed_at` line already describes the kill that follows it.
        if _is_major(event) and not (previous_kind == "killed_at" and event.kind in ("kill", "power")):
            yield event.at, formatter.describe(event)
        previous_kind = event.kind
    counts = Counter(event.kind for event in events)
    yield from _list_requests(events, formatter) if counts["invoke"] <= MAX_LISTED_REQUESTS else _summarize(events)
    if len(attempts := _attempts(events)) <= 2 * MAX_LISTED_ATTEMPTS:
        yield from ((event.at, formatter.describe(event)) for event in attempts)
    for kind, limit in LISTING_LIMITS.items():
        if counts[kind] <= limit:
            yield from ((event.at, formatter.describe(event)) for event in events if event.kind == kind)


def _is_major(event: TraceEvent) -> bool:
    if event.kind in ("fault", "fault_over") and event.fields.get("do") in SELF_REPORTING_FAULTS:
        return False
    if event.kind == "fault_over" and event.fields.get("do") in INSTANT_FAULTS:
        return False
    if event.kind == "role":
        return event.fields.get("role") == "leader"
    return event.kind in MAJOR_EVENTS


def _attempts(events: Sequence[TraceEvent]) -> list[TraceEvent]:
    """Return the trace events in which task attempts start or end. Attempts lost in a crash have only a start."""
    selected = []
    running: set[tuple[str, object]] = set()
    for event in events:
        attempt = (event.peer, event.fields.get("fence"))
        if event.kind == "attempt":
            running.add(attempt)
            selected.append(event)
        elif event.kind == "attempt_over" and attempt in running:
            selected.append(event)
        elif event.kind in CRASH_EVENTS:
            running = {other for other in running if other[0] != event.peer}
    return selected


def _list_requests(events: Sequence[TraceEvent], formatter: EventFormatter) -> Iterator[_Line]:
    """Yield one line for each request with its response, or two lines if an event such as a crash came between them."""
    responses = {event.fields.get("n"): position for position, event in enumerate(events) if event.kind == "response"}
    for position, event in enumerate(events):
        if event.kind != "invoke":
            continue
        request = formatter.describe(event)
        end = responses.get(event.fields.get("n"))
        if end is None:
            yield event.at, f"{request} → no response"
        elif any(map(_is_major, events[position + 1 : end])):
            yield event.at, request
            yield events[end].at, formatter.describe(events[end])
        else:
            latency_s = events[end].at - event.at
            latency_text = f" after {latency_s:.3f} s" if latency_s > SLOW_RESPONSE_S else ""
            yield event.at, f"{request} → {describe_outcome(events[end].fields)}{latency_text}"


def _summarize(events: Sequence[TraceEvent]) -> Iterator[_Line]:
    """Yield the counts of request outcomes between consecutive major events."""
    ends = [event.at for event in events if _is_major(event) and event.kind != "start"]
    requests = (event for event in events if event.kind in ("invoke", "response"))
    for _, group in groupby(requests, key=lambda event: bisect_left(ends, event.at)):
        period = list(group)
        if outcomes := Counter(sorted(name_outcome(event.fields) for event in period if event.kind == "response")):
            yield period[-1].at, f"request summary: {', '.join(f'{count} {name}' for name, count in outcomes.items())}"
