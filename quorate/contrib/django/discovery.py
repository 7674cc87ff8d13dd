"""Set up Django in a worker, and turn the project's tasks into handlers."""

import inspect
import logging
import os
import socket
import traceback
from typing import Any

import django
from django.apps import apps
from django.conf import ENVIRONMENT_VARIABLE, settings
from django.core.exceptions import ImproperlyConfigured
from django.utils import timezone

from quorate import tasks
from quorate.context import current
from quorate.contrib.django import catalog, database, payload, pools
from quorate.contrib.django.api import Task, TaskContext, TaskError, TaskResult, TaskResultStatus, signals
from quorate.contrib.django.backend import find_relay
from quorate.scheduling.model.handler import HandlerDefinition
from quorate.scheduling.model.hooks import Hook, on_worker_start, on_worker_stop
from quorate.scheduling.model.outcomes import Snooze


def discover() -> list[HandlerDefinition | Hook]:
    """Set up Django if necessary, and find the project's tasks.

    Each worker calls this function if `modules` lists `quorate.contrib.django`. You can also pass its result as the
    `handlers` of an embedded peer that does not use worker processes.

    Returns:
        The middleware that manages database connections, a handler for every Django task, and the `@quorate.task`
        functions and hooks that the installed apps, their `tasks` modules or the URL configuration import.

    Raises:
        ImproperlyConfigured: `DJANGO_SETTINGS_MODULE` is not set.
    """
    if not settings.configured and not os.environ.get(ENVIRONMENT_VARIABLE):
        raise ImproperlyConfigured(
            f"{ENVIRONMENT_VARIABLE} is not set; set it to your settings module, such as mysite.settings"
        )
    if not apps.ready:
        django.setup()
        _silence_default_console_handler()
    catalog.import_urls()
    return [
        database.manage_connections,
        database.manage_async_connections,
        *pools.list_hooks(),
        start_relay,
        stop_relay,
        *map(_create_handler, catalog.load().values()),
        *(value for value in catalog.module_attributes() if issubclass(type(value), HandlerDefinition | Hook)),
    ]


@on_worker_start
def start_relay() -> None:
    """Deliver the transactional submissions that web processes leave behind when they are killed."""
    if (relay := find_relay()) is not None:
        relay.start()


@on_worker_stop
def stop_relay() -> None:
    if (relay := find_relay()) is not None:
        relay.stop()


def _silence_default_console_handler() -> None:
    """Keep Django's default `DEBUG` handler from repeating the records that the worker's root handler prints."""
    if settings.LOGGING:
        return
    for handler in logging.getLogger("django").handlers:
        if handler.name == "console":
            handler.addFilter(lambda _record: not logging.getLogger().handlers)


def _create_handler(task: Task) -> HandlerDefinition:
    """Wrap a Django task in a handler that sends Django's signals.

    An exception in a signal receiver is logged and does not change the outcome of the task.
    """

    def run(**arguments: Any) -> Any:
        result = _begin_attempt(task, arguments)
        sender = type(result.task.get_backend())
        signals.task_started.send_robust(sender, task_result=result)
        try:
            value = payload.copy_as_json(_call(result))
        except Snooze:
            raise
        except Exception as error:
            signals.task_finished.send_robust(sender, task_result=_record_failure(result, error))
            raise
        signals.task_finished.send_robust(sender, task_result=_record_success(result, value))
        return value

    async def run_async(**arguments: Any) -> Any:
        result = _begin_attempt(task, arguments)
        sender = type(result.task.get_backend())
        await signals.task_started.asend_robust(sender, task_result=result)
        try:
            value = payload.copy_as_json(await _call(result))
        except Snooze:
            raise
        except Exception as error:
            await signals.task_finished.asend_robust(sender, task_result=_record_failure(result, error))
            raise
        await signals.task_finished.asend_robust(sender, task_result=_record_success(result, value))
        return value

    function: Any = run_async if inspect.iscoroutinefunction(task.func) else run
    function.__signature__ = _handler_signature(task)
    return tasks.task(task.module_path, queue=task.queue_name, priority=int(task.priority))(function)


def _handler_signature(task: Task) -> inspect.Signature:
    """Declare the keyword arguments that the function accepts.

    All of them are optional, because the caller may pass them by position. They have no annotations, because Django
    passes JSON values to a task without converting them.
    """
    parameter = inspect.Parameter
    own = list(payload.function_signature(task).parameters.values())
    by_name = (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY)
    names = [each.name for each in own if each.kind in by_name and not (task.takes_context and each.name == "context")]
    return inspect.Signature(
        [
            *(parameter(name, parameter.KEYWORD_ONLY, default=None) for name in (*names, payload.RESERVED_ARGUMENT)),
            *(parameter(each.name, each.kind) for each in own if each.kind is parameter.VAR_KEYWORD),
        ]
    )


def _begin_attempt(task: Task, arguments: dict[str, Any]) -> TaskResult:
    context = current()
    result = payload.decode_arguments(task, context.task, context.queue, arguments)
    now = payload.after_enqueue(result, timezone.now())
    # Django derives the attempt number from the length of `worker_ids`. Earlier workers are not known here.
    workers = [*[""] * (context.attempt - 1), f"{socket.gethostname()}:{os.getpid()}"]
    payload.update_result(
        result, status=TaskResultStatus.RUNNING, started_at=now, last_attempted_at=now, worker_ids=workers
    )
    return result


def _call(result: TaskResult) -> Any:
    context = [TaskContext(task_result=result)] if result.task.takes_context else []
    return result.task.func(*context, *result.args, **result.kwargs)


def _record_success(result: TaskResult, value: Any) -> TaskResult:
    now = payload.after_enqueue(result, timezone.now())
    payload.update_result(result, status=TaskResultStatus.SUCCESSFUL, finished_at=now, _return_value=value)
    return result


def _record_failure(result: TaskResult, error: Exception) -> TaskResult:
    path = f"{type(error).__module__}.{type(error).__qualname__}"
    now = payload.after_enqueue(result, timezone.now())
    errors = [TaskError(exception_class_path=path, traceback="".join(traceback.format_exception(error)))]
    payload.update_result(result, status=TaskResultStatus.FAILED, finished_at=now, errors=errors)
    return result
