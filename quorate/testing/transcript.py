"""Format the events of a simulated test as a readable, deterministic transcript."""

from collections.abc import Mapping, Sequence

from quorate.netsim.report.formatter import EventFormatter
from quorate.netsim.scenario.trace import TraceEvent

LINES_MAX = 400
"""The maximum number of lines in a transcript. If there are more, the oldest are omitted."""
ID_SUFFIX_LENGTH = 4
"""How many trailing characters of a task's ID name it in the transcript, if the test gave it no idempotency key."""
GENERATED_KEY_PREFIX = "auto-"

TASK_EVENTS = frozenset({"attempt", "attempt_over", "crash_point", "effect", "submit"})
FAULT_EVENTS = {"fault", "fault_over", "freeze", "heal", "kill", "killed_at", "power", "start", "thaw", "wipe"}
SHOWN_EVENTS = TASK_EVENTS | FAULT_EVENTS | {"truncated", "violation"}


def format_transcript(events: Sequence[TraceEvent]) -> str:
    """Return one line per relevant event, prefixed with its virtual time."""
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
            lines.append(f"{event.at:9.3f}  {text}")
    if len(lines) > LINES_MAX:
        lines = [f"           ({len(lines) - LINES_MAX} earlier lines left out)", *lines[-LINES_MAX:]]
    return "\n".join(lines)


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
    return f"{fields['name']} {fields['what']}" + (
        f" (by {task} on {event.peer}, fence {fields['fence']})" if task else ""
    )
