"""Which tasks, or events, a program wants to see."""

from collections.abc import Mapping
from datetime import datetime
from typing import Any, Literal, TypedDict

from quorate.scheduling.model.task import State

Consistency = Literal["linearizable", "stale"]
"""`stale`: answered by the peer alone, as it stands there; also without a quorum."""


class EventFilters(TypedDict, total=False):
    namespace: str
    queue: str
    state: State | str
    handler: str
    labels: Mapping[str, str]
    """All of them; a value with a comma cannot be asked for."""
    group: str
    schedule: str


class StreamFilters(EventFilters, total=False):
    primitive: str
    """Instead of tasks: what happens to locks (`lock`), kept values (`value`) ..."""
    name: str
    """Of one of them."""


class TaskFilters(EventFilters, total=False):
    reason: str
    """Why it stays where it is: `quota`, `paused` ..."""
    error: str
    """Type of the last error."""
    submitted_before: datetime | str
    submitted_after: datetime | str
    ended_before: datetime | str
    ended_after: datetime | str
    consistency: Consistency


def build_query(filters: Any) -> dict[str, str]:
    said = {name: value for name, value in filters.items() if value}
    labels = said.pop("labels", {})
    query = {name: value.isoformat() if isinstance(value, datetime) else str(value) for name, value in said.items()}
    if labels:
        query["label"] = ",".join(f"{name}={value}" for name, value in labels.items())
    return query
