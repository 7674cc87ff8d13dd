"""The pages of the dashboard and their actions. Importing this package registers them."""

# ruff: noqa: F401

from quorate.node.http.dashboard.pages import (
    cluster,
    locks,
    overview,
    resources,
    task,
    tasks,
)
