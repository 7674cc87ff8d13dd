"""Format a trace as a readable transcript with one line per significant event.

Requests and attempts are listed individually if there are few of them. Otherwise, request outcomes are summarized
between major events.

Invariant: the transcript depends only on the trace.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from quorate.netsim.report.formatter import INSTANT_FAULTS, OUTCOME_TEXT, EventFormatter
from quorate.netsim.scenario.trace import TraceEvent

MAX_LISTED_REQUESTS = 25
MAX_LISTED_ATTEMPTS = 12
SLOW_RESPONSE_S = 1.0
"""The latency of a response is shown only if it exceeds this value."""
MAJOR_EVENTS = (
    "start",
    "kill",
    "killed_at",
    "refused",
    "power",
    "wipe",
    "revert",
    "freeze",
    "thaw",
    "fault",
    "fault_over",
    "heal",
    "settled",
    "truncated",
    "violation",
)
"""Event kinds that the transcript always lists individually. Leader elections are also always listed."""
SELF_REPORTING_FAULTS = ("freeze", "kill", "power", "wipe")
"""Faults that the transcript omits, because the resulting event (such as "a is killed") is already listed."""


@dataclass(slots=True)
class _TranscriptLine:
    at: float
    text: str


def format_transcript(events: Sequence[TraceEvent]) -> str:
    """Return the transcript. Each line has a time in seconds, a description and a trailing newline."""
    lines = sorted(_lines(events), key=lambda line: line.at)
    return "".join(f"{line.at:9.3f}  {line.text}\n" for line in lines)


def _lines(events: Sequence[TraceEvent]) -> Iterator[_TranscriptLine]:
    formatter = EventFormatter(events)
    previous: TraceEvent | None = None
    for event in events:
        # A `killed_at` line already describes the kill that follows it.
        is_duplicate = previous is not None and previous.kind == "killed_at" and event.kind in ("kill", "power")
        if _is_major(event) and not is_duplicate:
            yield _TranscriptLine(event.at, formatter.describe(event))
        previous = event
    requests = [event for event in events if event.kind in ("invoke", "response")]
    if sum(event.kind == "invoke" for event in requests) <= MAX_LISTED_REQUESTS:
        yield from _list_requests(events, formatter)
    else:
        yield from _summarize_requests(events, requests)
    for selected, limit in (
        (_attempts(events), 2 * MAX_LISTED_ATTEMPTS),
        ([event for event in events if event.kind == "control"], MAX_LISTED_REQUESTS),
        ([event for event in events if event.kind == "client"], MAX_LISTED_REQUESTS),
        ([event for event in events if event.kind == "installed"], len(events)),
        ([event for event in events if event.kind == "snapshot"], MAX_LISTED_ATTEMPTS),
    ):
        if len(selected) <= limit:
            yield from (_TranscriptLine(event.at, formatter.describe(event)) for event in selected)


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
        elif event.kind in ("kill", "power", "wipe"):
            running = {other for other in running if other[0] != event.peer}
    return selected


def _list_requests(events: Sequence[TraceEvent], formatter: EventFormatter) -> Iterator[_TranscriptLine]:
    """Yield one line for each request with its response, or two lines if an event such as a crash came between them."""
    responses = {
        str(event.fields.get("n")): (position, event)
        for position, event in enumerate(events)
        if event.kind == "response"
    }
    for position, event in enumerate(events):
        if event.kind != "invoke":
            continue
        request = formatter.describe(event)
        found = responses.get(str(event.fields.get("n")))
        if found is None:
            yield _TranscriptLine(event.at, f"{request} → no response")
            continue
        until, response = found
        if any(_is_major(between) for between in events[position + 1 : until]):
            yield _TranscriptLine(event.at, request)
            yield _TranscriptLine(response.at, formatter.describe(response))
            continue
        latency_s = response.at - event.at
        latency_text = f" after {latency_s:.3f} s" if latency_s > SLOW_RESPONSE_S else ""
        yield _TranscriptLine(event.at, f"{request} → {formatter.describe_outcome(response.fields)}{latency_text}")


def _summarize_requests(events: Sequence[TraceEvent], requests: Sequence[TraceEvent]) -> Iterator[_TranscriptLine]:
    """Yield the counts of request outcomes between consecutive major events."""
    ends = [event.at for event in events if _is_major(event) and event.kind != "start"]
    ends.append(events[-1].at)
    outcomes: Counter[str] = Counter()
    waiting = iter(requests)
    event = next(waiting, None)
    for end in ends:
        since, until = None, end
        while event is not None and event.at <= end:
            since = event.at if since is None else since
            until = event.at
            if event.kind == "response":
                outcome = str(event.fields.get("outcome"))
                outcomes[OUTCOME_TEXT.get(outcome, outcome).replace("_", " ")] += 1
            event = next(waiting, None)
        if outcomes:
            summary = ", ".join(f"{count} {response}" for response, count in sorted(outcomes.items()))
            yield _TranscriptLine(until, f"request summary: {summary}")
            outcomes.clear()
