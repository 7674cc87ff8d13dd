"""What happened in a test, in words.

Law: told from the events of the world alone, so that the same seed tells the same story everywhere.
"""

from collections.abc import Mapping, Sequence

from quorate.netsim.report.formatter import EventFormatter
from quorate.netsim.scenario.trace import TraceEvent

LINES_MAX = 400
"""Of a longer story the end is told."""
ID_SUFFIX_LENGTH = 4
"""Characters of an id where a task has no key of its own."""
GENERATED_KEY_PREFIX = "auto-"
"""How keys begin that nobody chose."""

TASK_EVENTS = frozenset({"attempt", "attempt_over", "effect", "submit"})
SHOWN_EVENTS = TASK_EVENTS | {
    "cut",
    "fault",
    "fault_over",
    "freeze",
    "heal",
    "kill",
    "killed_at",
    "power",
    "start",
    "thaw",
    "violation",
    "wipe",
}


def format_transcript(events: Sequence[TraceEvent]) -> str:
    """Lines of `seconds  sentence`; times are virtual."""
    teller, names = EventFormatter(events), _task_names(events)
    fences: dict[str, int] = {}
    lines = []
    for event in events:
        if event.kind == "attempt":
            task, fence = str(event.fields["task"]), int(event.fields["fence"])
            fences[task] = max(fence, fences.get(task, 0))
        if event.kind in SHOWN_EVENTS or (event.kind == "role" and event.fields.get("role") == "leader"):
            words = _describe(event, names, fences) if event.kind in TASK_EVENTS else teller.describe(event)
            lines.append(f"{event.at:9.3f}  {words}")
    if len(lines) > LINES_MAX:
        lines = [f"           ({len(lines) - LINES_MAX} earlier lines left out)", *lines[-LINES_MAX:]]
    return "\n".join(lines)


def _task_names(events: Sequence[TraceEvent]) -> dict[str, str]:
    """Tasks by handler, and by the key they were submitted under."""
    keys = {event.fields["task"]: str(event.fields["key"]) for event in events if event.kind == "submit"}
    names: dict[str, str] = {}
    for event in events:
        if event.kind in {"submit", "attempt"}:
            task = str(event.fields["task"])
            key = keys.get(task, GENERATED_KEY_PREFIX)
            names[task] = (
                f"{event.fields['handler']} {f'…{task[-ID_SUFFIX_LENGTH:]}' if key.startswith(GENERATED_KEY_PREFIX) else key}"
            )
    return names


def _describe(event: TraceEvent, names: Mapping[str, str], fences: Mapping[str, int]) -> str:
    """`fences`: the highest by task until then; what is reported under a lower one is refused."""
    facts = event.fields
    task = names.get(str(facts["task"]), "")
    if event.kind == "submit":
        return f"{task} is accepted"
    if event.kind == "attempt":
        return f"{event.peer} runs {task} (fence {facts['fence']})"
    if event.kind == "attempt_over":
        highest = fences.get(str(facts["task"]), 0)
        refused = f", refused: fence {highest} was given the task since" if int(facts["fence"]) < highest else ""
        return f"{event.peer} reports {task} (fence {facts['fence']}): {facts['how']}{refused}"
    return f"{facts['name']} {facts['what']}" + (
        f" (by {task} on {event.peer}, fence {facts['fence']})" if task else ""
    )
