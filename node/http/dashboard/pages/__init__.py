"""The pages of the dashboard and their actions. Importing this package registers them."""

# ruff: noqa: F401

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
