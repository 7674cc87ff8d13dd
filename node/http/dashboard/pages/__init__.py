"""The pages of the dashboard and their actions. Importing this package registers them."""

from quorate.node.http.dashboard.pages import cluster, overview, reconciliation, task, tasks

__all__ = ["cluster", "overview", "reconciliation", "task", "tasks"]
