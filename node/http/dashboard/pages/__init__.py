"""The pages of the dashboard and their actions. Importing this package registers them."""

from quorate.node.http.dashboard.pages import (
    breakers,
    cluster,
    locks,
    overview,
    queues,
    reconciliation,
    schedules,
    task,
    tasks,
)

__all__ = [
    "breakers",
    "cluster",
    "locks",
    "overview",
    "queues",
    "reconciliation",
    "schedules",
    "task",
    "tasks",
]
