"""A run told in words: what a person needs to follow it, one line for each thing that matters.

Laws:
- Told from events alone, so that the same run is told in the same words everywhere.
- Requests and attempts are told one by one while they are few; of many, only how they ended between two things that
  matter more.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from quorate.netsim.report.formatter import OUTCOME_TEXT, EventFormatter
from quorate.netsim.report.roles import INSTANT_FAULTS
from quorate.netsim.scenario.trace import TraceEvent

MAX_LISTED_REQUESTS = 25
MAX_LISTED_ATTEMPTS = 12
SLOW_RESPONSE_S = 1.0
"""An answer within it needs no word about how long it took."""
MAJOR_EVENTS = (
    "start",
    "kill",
    "killed_at",
    "refused",
    "power",
    "wipe",
    "freeze",
    "thaw",
    "fault",
    "fault_over",
    "heal",
    "settled",
    "cut",
    "violation",
)
"""Told always; so is a role where somebody begins to lead."""
SELF_REPORTING_FAULTS = ("freeze", "kill", "power", "wipe")
"""Faults that need no word beside what they do."""


@dataclass(slots=True)
class _TranscriptLine:
    at: float
    text: str


def format_transcript(events: Sequence[TraceEvent]) -> str:
    """Lines of `seconds  sentence`, with a line break at the end of each."""
    lines = sorted(_lines(events), key=lambda line: line.at)
    return "".join(f"{line.at:9.3f}  {line.text}\n" for line in lines)


def _lines(events: Sequence[TraceEvent]) -> Iterator[_TranscriptLine]:
    teller = EventFormatter(events)
    before: TraceEvent | None = None
    for event in events:
        # Whoever died at a point was killed by it: one line says both.
        is_told = before is not None and before.kind == "killed_at" and event.kind in ("kill", "power")
        if _is_major(event) and not is_told:
            yield _TranscriptLine(event.at, teller.describe(event))
        before = event
    requests = [event for event in events if event.kind in ("invoke", "told")]
    if sum(event.kind == "invoke" for event in requests) <= MAX_LISTED_REQUESTS:
        yield from _list_requests(events, teller)
    else:
        yield from _summarize_requests(events, requests)
    attempts = _attempts(events)
    if len(attempts) <= 2 * MAX_LISTED_ATTEMPTS:
        yield from (_TranscriptLine(event.at, teller.describe(event)) for event in attempts)
    for kind in ("control", "program"):
        told = [event for event in events if event.kind == kind]
        if len(told) <= MAX_LISTED_REQUESTS:
            yield from (_TranscriptLine(event.at, teller.describe(event)) for event in told)
    yield from (_TranscriptLine(event.at, teller.describe(event)) for event in events if event.kind == "installed")
    snapshots = Counter(event.peer for event in events if event.kind == "snapshot")
    if snapshots.total() <= MAX_LISTED_ATTEMPTS:
        yield from (_TranscriptLine(event.at, teller.describe(event)) for event in events if event.kind == "snapshot")


def _is_major(event: TraceEvent) -> bool:
    if event.kind in ("fault", "fault_over") and event.fields.get("do") in SELF_REPORTING_FAULTS:
        return False
    if event.kind == "fault_over" and event.fields.get("do") in INSTANT_FAULTS:
        return False
    if event.kind == "role":
        return event.fields.get("role") == "leader"
    return event.kind in MAJOR_EVENTS


def _attempts(events: Sequence[TraceEvent]) -> list[TraceEvent]:
    """Beginnings and ends; what a process had in its hands when it died has no end worth telling."""
    told = []
    running: set[tuple[str, object]] = set()
    for event in events:
        attempt = (event.peer, event.fields.get("fence"))
        if event.kind == "attempt":
            running.add(attempt)
            told.append(event)
        elif event.kind == "attempt_over" and attempt in running:
            told.append(event)
        elif event.kind in ("kill", "power", "wipe"):
            running = {one for one in running if one[0] != event.peer}
    return told


def _list_requests(events: Sequence[TraceEvent], teller: EventFormatter) -> Iterator[_TranscriptLine]:
    """On one line with its answer, unless something that matters happened between the two."""
    told = {str(event.fields.get("n")): (place, event) for place, event in enumerate(events) if event.kind == "told"}
    for place, event in enumerate(events):
        if event.kind != "invoke":
            continue
        asked = teller.describe(event)
        found = told.get(str(event.fields.get("n")))
        if found is None:
            yield _TranscriptLine(event.at, f"{asked} → no answer")
            continue
        until, answer = found
        if any(_is_major(between) for between in events[place + 1 : until]):
            yield _TranscriptLine(event.at, asked)
            yield _TranscriptLine(answer.at, teller.describe(answer))
            continue
        took_s = answer.at - event.at
        late = f" after {took_s:.3f} s" if took_s > SLOW_RESPONSE_S else ""
        yield _TranscriptLine(event.at, f"{asked} → {teller.describe_outcome(answer.fields)}{late}")


def _summarize_requests(events: Sequence[TraceEvent], requests: Sequence[TraceEvent]) -> Iterator[_TranscriptLine]:
    """How many ended how, up to each thing that matters."""
    ends = [event.at for event in events if _is_major(event) and event.kind != "start"]
    ends.append(events[-1].at)
    answers: Counter[str] = Counter()
    waiting = iter(requests)
    event = next(waiting, None)
    for end in ends:
        since, until = None, end
        while event is not None and event.at <= end:
            since = event.at if since is None else since
            until = event.at
            if event.kind == "told":
                outcome = str(event.fields.get("outcome"))
                answers[OUTCOME_TEXT.get(outcome, outcome).replace("_", " ")] += 1
            event = next(waiting, None)
        if answers:
            how = ", ".join(f"{count} {answer}" for answer, count in sorted(answers.items()))
            yield _TranscriptLine(until, f"requests meanwhile: {how}")
            answers.clear()
