"""The Django tasks that this process has declared, by handler name, and the project's submit middleware.

Invariant: a name from a request or from the cluster is only ever looked up here. It is never used as an import path.
"""

import functools
import importlib
from typing import Any

import msgspec
from django.apps import apps
from django.conf import settings
from django.utils.module_loading import module_has_submodule

from quorate.api.types import Identifier
from quorate.contrib.django.api import Task
from quorate.node.handlers.discovery import find_members
from quorate.scheduling.model.handler import NAME_DESCRIPTION, NAME_PATTERN
from quorate.scheduling.model.hooks import Hook

_tasks: dict[str, Task] = {}


def add(task: Task) -> None:
    """Record a task, unless it is a copy of a recorded one that `Task.using` has made."""
    known = _tasks.get(task.module_path)
    if known is None or known.func is not task.func:
        _tasks[task.module_path] = task


def find(name: str) -> Task | None:
    """Look up a task. Import the `tasks` modules of the installed apps if it has not been declared yet."""
    return _tasks.get(name) or load().get(name)


def load() -> dict[str, Task]:
    """Import the `tasks` modules of the installed apps, and return all declared tasks.

    The result includes the tasks in those modules that default to another backend, because `Task.using` can send them
    to Quorate.
    """
    for value in module_attributes():
        if issubclass(type(value), Task) and not task_problem(value):
            add(value)
    return dict(_tasks)


def list_submit_middleware() -> list[Hook]:
    """Return the submit middleware that a worker finds, although a view may have imported none of its modules."""
    # During the setup, importing the URL configuration would leave out the admin pages of the remaining apps.
    return _find_submit_middleware() if apps.ready else []


@functools.cache
def _find_submit_middleware() -> list[Hook]:
    import_urls()
    hooks = [value for value in module_attributes() if issubclass(type(value), Hook)]
    return [hook for hook in dict.fromkeys(hooks) if hook.kind == "submit_middleware"]


def import_urls() -> None:
    """Import the URL configuration, whose views import every task that a request can submit."""
    if urls := getattr(settings, "ROOT_URLCONF", ""):
        importlib.import_module(urls)


def module_attributes() -> list[Any]:
    """Import the `tasks` module of each installed app. Return what the apps declare, and the modules they import."""
    configs = list(apps.get_app_configs())
    for app in configs:
        if module_has_submodule(app.module, "tasks"):
            importlib.import_module(f"{app.name}.tasks")
    roots = [app.name for app in configs if not app.name.startswith(("django.", "quorate."))]
    return find_members([*roots, *filter(None, [getattr(settings, "ROOT_URLCONF", "")])])


def task_problem(task: Task) -> str:
    """Return the reason why a cluster cannot run a task, or "" if it can."""
    if not NAME_PATTERN.fullmatch(task.module_path):
        return f"cannot use {task.module_path!r} as a handler name: expected {NAME_DESCRIPTION}"
    return queue_problem(task.queue_name)


def queue_problem(queue: str) -> str:
    try:
        msgspec.convert(queue, Identifier)
    except msgspec.ValidationError:
        return f"invalid queue name {queue!r}: expected 1 to 63 letters, digits, `.`, `_` or `-`"
    return ""
