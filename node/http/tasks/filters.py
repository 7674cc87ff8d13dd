"""Parses the task filters of listings, event streams and bulk actions."""

from typing import Any, Final

import msgspec

from quorate.api.bulk import TaskFilterRequest
from quorate.api.events import EventQuery
from quorate.api.tasks import MAX_FILTER_LABELS, TaskListQuery
from quorate.consensus.fsm import TaskFilter
from quorate.node.admission.errors import invalid_field
from quorate.node.admission.tasks import to_epoch_ms
from quorate.node.security.authorization import Caller

_COPIED_FIELDS: Final = (
    "namespace",
    "queue",
    "state",
    "handler",
    "schedule",
    "parent",
    "root",
    "reason",
    "error",
    "search",
)
_TIME_FIELDS: Final = ("submitted_before", "submitted_after", "ended_before", "ended_after")


def build_filter(source: TaskFilterRequest | TaskListQuery | EventQuery, caller: Caller) -> TaskFilter:
    """Build a filter from a query or from the body of a bulk request."""
    given, prefix = msgspec.structs.asdict(source), "filter." if isinstance(source, TaskFilterRequest) else ""
    fields: dict[str, Any] = {name: given.get(name) for name in _COPIED_FIELDS}
    fields |= {f"{name}_ms": to_epoch_ms(at, prefix + name) for name in _TIME_FIELDS if (at := given.get(name))}
    if isinstance(source, TaskFilterRequest):
        fields |= {"labels": tuple(sorted(source.labels.items())), "ids": source.ids and frozenset(source.ids)}
    else:
        fields["labels"] = parse_labels(source.label)
    return TaskFilter(lineage_scope=caller.permissions.namespaces, **fields)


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
