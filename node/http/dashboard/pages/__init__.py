"""The pages of the dashboard and their actions. Importing this package registers them."""

from quorate.node.http.dashboard.pages import overview, task, tasks

__all__ = ["overview", "task", "tasks"]
