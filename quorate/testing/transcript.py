"""Format the events of a simulated test as a readable, deterministic transcript."""

from collections.abc import Container, Mapping, Sequence
from itertools import groupby

from quorate.netsim.report.formatter import EventFormatter
from quorate.netsim.scenario.trace import TraceEvent

LINES_MAX = 400
"""The maximum number of events in an excerpt."""
CONTEXT_LINES = 40
"""An excerpt always has this many lines on each side of a crash point, and at its end."""
ID_SUFFIX_LENGTH = 4
"""How many trailing characters of a task's ID name it in the transcript, if the test gave it no idempotency key."""
GENERATED_KEY_PREFIX = "auto-"

TASK_EVENTS = frozenset({"attempt", "attempt_over", "call", "crash_point", "effect", "step", "step_over", "submit"})
FAULT_EVENTS = {"fault", "fault_over", "freeze", "heal", "kill", "killed_at", "power", "start", "thaw", "wipe"}
SHOWN_EVENTS = TASK_EVENTS | FAULT_EVENTS | {"truncated", "violation"}


def format_transcript(events: Sequence[TraceEvent]) -> str:
    """Return one line per relevant event, prefixed with its virtual time."""
    return "\n".join(line for _, line in _list_lines(events))


def format_excerpt(events: Sequence[TraceEvent], repeated: Container[str]) -> str:
    """Return the lines of the transcript that are most likely to explain a failure.

    These are the lines around the crash point and the end, the faults, and all runs of the tasks and steps whose
    `call_id` is in `repeated`. The first of two charges may be long before the end of a test.
    """
    lines = _list_lines(events)
    anchors = [number for number, (event, _) in enumerate(lines) if event.kind == "crash_point"] + [len(lines)]

    def rank(number: int) -> tuple[bool, int]:
        event = lines[number][0]
        distance = min(abs(number - anchor) for anchor in anchors)
        is_repeated = event.fields.get("call", event.fields.get("task")) in repeated
        return not (distance <= CONTEXT_LINES or is_repeated or event.kind in FAULT_EVENTS), distance

    kept = set(sorted(range(len(lines)), key=rank)[:LINES_MAX])
    excerpt = []
    for is_kept, numbers in groupby(range(len(lines)), kept.__contains__):
        group = [lines[number][1] for number in numbers]
        excerpt += group if is_kept else [f"{'...':>9}  ({len(group)} left out; -vv shows all lines)"]
    return "\n".join(excerpt)


def _list_lines(events: Sequence[TraceEvent]) -> list[tuple[TraceEvent, str]]:
    formatter = EventFormatter(events)
    names = _task_names(events)
    fences: dict[str, int] = {}
    lines = []
    for event in events:
        if event.kind == "attempt":
            task = str(event.fields["task"])
            fence = int(event.fields["fence"])
            fences[task] = max(fence, fences.get(task, 0))
        if event.kind in SHOWN_EVENTS or (event.kind == "role" and event.fields.get("role") == "leader"):
            text = _describe(event, names, fences) if event.kind in TASK_EVENTS else formatter.describe(event)
            lines.append((event, f"{event.at:9.3f}  {text}"))
    return lines


def _task_names(events: Sequence[TraceEvent]) -> dict[str, str]:
    """Map each task ID to a display name made of its handler name and idempotency key."""
    keys = {event.fields["task"]: str(event.fields["key"]) for event in events if event.kind == "submit"}
    names: dict[str, str] = {}
    for event in events:
        if event.kind in {"submit", "attempt"}:
            task = str(event.fields["task"])
            key = keys.get(task, GENERATED_KEY_PREFIX)
            label = f"…{task[-ID_SUFFIX_LENGTH:]}" if key.startswith(GENERATED_KEY_PREFIX) else key
            names.setdefault(task, f"{event.fields['handler']} {label}")  # A failure handler must not rename its task.
    return names


def _describe(event: TraceEvent, names: Mapping[str, str], fences: Mapping[str, int]) -> str:
    """Describe a task event in one line of the transcript.

    `fences` holds each task's highest fencing token so far. A result with a lower token is described as rejected.
    """
    fields = event.fields
    if event.kind == "crash_point":
        return str(fields["text"])
    task = names.get(str(fields["task"]), "")
    if event.kind == "submit":
        return f"{task} is accepted"
    if event.kind == "attempt":
        return f"{event.peer} runs {task} (fence {fields['fence']})"
    if event.kind == "attempt_over":
        highest = fences.get(str(fields["task"]), 0)
        refused = f", rejected: the task was reassigned with fence {highest}" if int(fields["fence"]) < highest else ""
        return f"{event.peer} reports {task} (fence {fields['fence']}): {fields['how']}{refused}"
    if not task:
        return str(fields["what"])
    origin = f"{task} on {event.peer}, fence {fields['fence']}"
    if event.kind == "step":
        return f"{event.peer} {fields['what']} (in {task}, fence {fields['fence']})"
    if event.kind == "step_over":
        return f"{fields['what']} (in {origin})"
    step = f"step {fields['step']} of " if fields["step"] else ""
    return f"{fields['what']} (by {step}{origin})"
