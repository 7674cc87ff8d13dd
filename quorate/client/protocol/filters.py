"""Filters for task lists and event streams."""

from collections.abc import Mapping
from datetime import datetime
from typing import Any, Literal, TypedDict

from quorate.scheduling.model.task import State

DEFAULT_NAMESPACE = "default"

Consistency = Literal["linearizable", "stale"]
"""Read consistency. A "stale" read uses one peer's local state and works without quorum."""


class EventFilters(TypedDict, total=False):
    """Filters that apply to both tasks and task events. All given filters must match.

    Attributes:
        namespace: Namespace name.
        queue: Queue name.
        state: Task state. Lists and bulk actions also accept "waiting", which selects waiting workflows.
        handler: Handler name.
        labels: Labels that the task must have. Values cannot contain commas.
        schedule: Schedule that created the task.
    """

    namespace: str
    queue: str
    state: State | str
    handler: str
    labels: Mapping[str, str]
    schedule: str


class StreamFilters(EventFilters, total=False):
    """Filters for `client.events`, in addition to those of `EventFilters`.

    Attributes:
        primitive: Stream the events of this kind of primitive, such as "lock" or "value", instead of task events.
        name: Name of one primitive of that kind.
    """

    primitive: str
    name: str


class RecordFilters(EventFilters, total=False):
    """Filters for `client.tasks` and bulk actions, in addition to those of `EventFilters`.

    Attributes:
        parent: ID of the task that created the task.
        root: ID of the task's ancestor that has no parent itself.
        reason: Reason why the task is waiting, such as "quota" or "paused".
        error: Type of the task's last error.
        search: Case-sensitive text in the handler name, idempotency key, last error or first 16 KiB of arguments.
        submitted_before: Upper bound on the submission time.
        submitted_after: Lower bound on the submission time.
        ended_before: Upper bound on the end time.
        ended_after: Lower bound on the end time.
        workflows: Select only workflows. Those that another workflow of their namespace has called are omitted,
            unless `handler`, `awaiting`, `parent` or `root` is given.
        awaiting: Select only workflows that are now waiting for a signal or an update of this name.
        open_failures: Select only the failed tasks that `client.diagnostics.open_failures` counts.
        failure_group: Select only the open failures in the group of this name.
        retried: Select only tasks that a manual retry has resumed or run again, and the new runs.
    """

    parent: str
    root: str
    reason: str
    error: str
    search: str
    submitted_before: datetime | str
    submitted_after: datetime | str
    ended_before: datetime | str
    ended_after: datetime | str
    workflows: bool
    awaiting: str
    open_failures: bool
    failure_group: str
    retried: bool


class TaskFilters(RecordFilters, total=False):
    """The arguments of `client.tasks`: those of `RecordFilters`, and the following.

    Attributes:
        consistency: "linearizable" (the default) or "stale".
    """

    consistency: Consistency


def build_query(filters: Any) -> dict[str, str]:
    """Convert filters to query parameters, omitting empty ones."""
    present = {name: value for name, value in filters.items() if value}
    labels = present.pop("labels", {})
    query: dict[str, str] = {}
    for name, value in present.items():
        if value is True:
            query[name] = "true"
        elif isinstance(value, datetime):
            query[name] = value.isoformat()
        else:
            query[name] = str(value)
    if labels:
        query["label"] = ",".join(f"{name}={value}" for name, value in labels.items())
    return query
