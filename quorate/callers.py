"""Tell the clients of a process whether a handler is calling them, without making them import the workers."""

from collections.abc import Callable

TASK_FINDERS: list[Callable[[], str]] = []
"""One function for each worker in this process, which does the work of `find_calling_task`."""


def find_calling_task() -> str:
    """Return the ID of the task whose handler is running the calling code, or an empty string."""
    for find in TASK_FINDERS:
        if task := find():
            return task
    return ""
