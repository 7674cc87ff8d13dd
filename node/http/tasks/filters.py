"""Parses the task filters of listings, event streams and bulk actions."""

from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final, cast

import msgspec

from quorate.api.bulk import TaskFilterRequest
from quorate.api.tasks import MAX_FILTER_LABELS
from quorate.api.types import ErrorName, HandlerName, Identifier, ScheduleName, SearchText, Timestamp, UlidString
from quorate.consensus.fsm import TaskFilter
from quorate.node.admission.errors import invalid_field
from quorate.node.admission.tasks import to_epoch_ms
from quorate.node.security.authorization import Caller
from quorate.scheduling.model.task import State, TaskId

_PARAMETER_TYPES: Final[Mapping[str, Any]] = {
    "namespace": Identifier,
    "queue": Identifier,
    "handler": HandlerName,
    "schedule": ScheduleName,
    "parent": UlidString,
    "root": UlidString,
    "error": ErrorName,
    "search": SearchText,
}


def parse_filter(query: Mapping[str, str], caller: Caller) -> TaskFilter:
    """Build a filter from query parameters. Raise a `ProblemError` that names any invalid parameter."""
    for name, kind in _PARAMETER_TYPES.items():
        if name in query:
            _validate_parameter(name, query[name], kind)
    return TaskFilter(
        namespace=query.get("namespace"),
        queue=query.get("queue"),
        state=parse_state(query.get("state")),
        handler=query.get("handler"),
        labels=parse_labels(query.get("label")),
        schedule=query.get("schedule"),
        parent=cast(TaskId | None, query.get("parent")),
        root=cast(TaskId | None, query.get("root")),
        lineage_scope=caller.permissions.namespaces,
        reason=query.get("reason"),
        error=query.get("error"),
        search=query.get("search"),
        submitted_before_ms=parse_time("submitted_before", query),
        submitted_after_ms=parse_time("submitted_after", query),
        ended_before_ms=parse_time("ended_before", query),
        ended_after_ms=parse_time("ended_after", query),
    )


def parse_state(text: str | None) -> State | None:
    if text is None:
        return None
    try:
        return State(text)
    except ValueError:
        raise invalid_field(
            "state", f"unknown task state: got {text[:40]!r}, expected one of {', '.join(State)}"
        ) from None


def parse_labels(text: str | None) -> tuple[tuple[str, str], ...]:
    """Parse `team=red,day=1` into name-value pairs."""
    if text is None:
        return ()
    pairs = [part.partition("=") for part in text.split(",")]
    if len(pairs) > MAX_FILTER_LABELS or not all(name and sign for name, sign, _ in pairs):
        raise invalid_field(
            "label",
            (
                f"invalid label filter: got {text[:100]!r}, expected up to {MAX_FILTER_LABELS} "
                "comma-separated name=value pairs"
            ),
        )
    return tuple((name, value) for name, _, value in pairs)


def _validate_parameter(name: str, value: str, kind: Any) -> None:
    try:
        msgspec.convert(value, kind)
    except msgspec.ValidationError:
        expected = kind.__metadata__[0].description
        raise invalid_field(name, f"invalid filter value: got {value[:100]!r}, expected {expected}") from None


def parse_time(name: str, query: Mapping[str, str]) -> int | None:
    if name not in query:
        return None
    try:
        at: datetime = msgspec.convert(query[name], Timestamp)
    except msgspec.ValidationError:
        detail = f"got {query[name][:40]!r}, expected an RFC 3339 timestamp with a time zone, e.g. 2026-11-20T18:00:00Z"
        raise invalid_field(name, detail) from None
    return to_epoch_ms(at, name)


def build_filter(body: TaskFilterRequest, caller: Caller) -> TaskFilter:
    """Build a filter from the body of a bulk request."""
    times = {
        f"{name}_ms": None if at is None else to_epoch_ms(at, f"filter.{name}")
        for name in ("submitted_before", "submitted_after", "ended_before", "ended_after")
        for at in [getattr(body, name)]
    }
    return TaskFilter(
        namespace=body.namespace,
        queue=body.queue,
        state=body.state,
        handler=body.handler,
        labels=tuple(sorted(body.labels.items())),
        schedule=body.schedule,
        parent=cast(TaskId | None, body.parent),
        root=cast(TaskId | None, body.root),
        lineage_scope=caller.permissions.namespaces,
        reason=body.reason,
        error=body.error,
        search=body.search,
        ids=None if body.ids is None else frozenset(map(TaskId, body.ids)),
        **times,
    )
