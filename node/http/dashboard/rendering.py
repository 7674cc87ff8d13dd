"""Renders the dashboard's templates, and formats values for them."""

import json
import re
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Final, get_args

import msgspec
from jinja2 import Environment, PackageLoader, StrictUndefined, pass_context
from jinja2.runtime import Context
from markupsafe import Markup

from quorate.api.tasks import TaskInfo
from quorate.conversion.blobs import REFERENCE, find_blobs, size_of
from quorate.conversion.plain import encode_json
from quorate.node.http.dashboard.page import safe_page_url
from quorate.scheduling.model.journal import Hold
from quorate.scheduling.model.lifecycle import RETRIED_HOLDS, RETRYING, is_skipped
from quorate.scheduling.model.task import State

MAX_JSON_CHARS: Final = 20_000
"""The length at which arguments and results are cut off on a page."""
MAX_PREVIEW_BYTES: Final = 120
_REFERENCE: Final = re.compile(REFERENCE.pattern + rb"[^{}]*\}")
_HOLDS: Final = frozenset(get_args(Hold)) - {""}
_UNITS: Final = ((86_400, "d"), (3600, "h"), (60, "min"), (1, "s"))


def format_duration(seconds: float) -> str:
    """Format a duration with at most two units, such as `12 ms`, `4.2 s` or `3 h 5 min`."""
    if seconds < 0.01:
        return f"{max(seconds, 0) * 1000:.1f} ms".replace(".0", "")
    if seconds < 0.9995:
        return f"{seconds * 1000:.0f} ms"
    if seconds < 10:
        return f"{seconds:.1f} s".replace(".0", "")
    parts: list[tuple[int, str]] = []
    left = round(seconds)
    for size, unit in _UNITS:
        if parts or left >= size:
            parts.append((left // size, unit))
            left %= size
    return " ".join(f"{count} {unit}" for count, unit in parts[:2] if count)


def format_timestamp(at: datetime) -> str:
    return at.astimezone(UTC).isoformat(" ", "milliseconds").replace("+00:00", " UTC")


@pass_context
def format_relative_time(context: Context, at: datetime | None) -> Markup:
    """Format a time as `5 min ago` or `in 2 h`, with the exact time as a tooltip."""
    if at is None:
        return Markup('<span class="muted">&ndash;</span>')
    seconds = (context["now"] - at).total_seconds()
    span = " ".join(format_duration(round(abs(seconds))).split()[:2])
    text = "just now" if abs(seconds) < 1 else f"{span} ago" if seconds > 0 else f"in {span}"
    return Markup('<time datetime="{}" title="{}">{}</time>').format(at.isoformat(), format_timestamp(at), text)


def format_json(value: object) -> str:
    """Format a value as indented JSON of bounded length."""
    text = ""
    for part in json.JSONEncoder(indent=2, ensure_ascii=False, default=str).iterencode(value):
        text += part
        if len(text) > MAX_JSON_CHARS:
            return text[:MAX_JSON_CHARS] + "\n... (shortened; use the CLI or the API to get the whole value)"
    return text


def format_preview(value: msgspec.Raw) -> str:
    """Return the start of a JSON value, or "" if it is empty. It is not parsed, since it can be large."""
    data = memoryview(_REFERENCE.sub(lambda found: f"<{format_size(size_of(found[2].decode()))}>".encode(), value))
    text = bytes(data[:MAX_PREVIEW_BYTES]).decode(errors="ignore")
    return "" if text in ("{}", "[]", "null") else text + ("…" if len(data) > MAX_PREVIEW_BYTES else "")


def format_whole(value: msgspec.Raw) -> str:
    """Indent a value of a journal. The size of such a value is limited, because its large parts are blobs."""
    return msgspec.json.format(bytes(value), indent=2).decode()


def list_blobs(value: object) -> list[tuple[str, str]]:
    """Return the ID and the formatted size of each blob in a value."""
    return [(blob, format_size(size_of(blob))) for blob in dict.fromkeys(find_blobs(encode_json(value)))]


def format_size(size_bytes: int) -> str:
    return f"{size_bytes / 1e6:.1f} MB" if size_bytes >= 1_000_000 else f"{size_bytes / 1e3:.0f} kB"


def format_wait(text: str) -> str:
    """Turn the list of what a workflow waits for into a phrase without task IDs."""
    return re.sub(r" \([0-9A-Z]{26}\)", "", text)


def format_count(count: int, noun: str = "") -> str:
    """Format a number with separators, followed by the singular or plural of `noun` if one is given."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}" if noun else f"{count:,}"


def _is_interrupted(task: TaskInfo) -> bool:
    """Return whether a workflow, or the child task of one, has stopped for a reason that needs an operator."""
    if task.reason in RETRIED_HOLDS:
        return task.state in (State.SCHEDULED, State.HELD)
    return bool(task.workflow and task.workflow.waiting_for) and task.reason in _HOLDS


_environment = Environment(
    loader=PackageLoader("quorate.node.http.dashboard"),
    autoescape=True,
    undefined=StrictUndefined,
    auto_reload=False,
    trim_blocks=True,
    lstrip_blocks=True,
)
_environment.filters.update(
    ago=format_relative_time,
    blobs=list_blobs,
    duration=format_duration,
    json=format_json,
    number=format_count,
    preview=format_preview,
    utc=format_timestamp,
    wait=format_wait,
    whole=format_whole,
    page_url=safe_page_url,
)
_environment.tests.update(
    interrupted=_is_interrupted,
    retrying=lambda task: task.state is State.SCHEDULED and task.reason == RETRYING,
    skipped=lambda task: is_skipped(task.state, task.reason),
)


def render(template: str, context: Mapping[str, object]) -> bytes:
    return _environment.get_template(template).render(context).encode(errors="replace")
