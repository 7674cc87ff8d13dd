"""How a call of a Django task is stored in the arguments of a Quorate task.

Keyword arguments are stored under their own names, so the CLI, schedules and the routing of a rolling deploy treat a
Django task like any other handler. One reserved argument holds the positional arguments and Django's metadata.
"""

import inspect
import json
from collections.abc import Mapping
from datetime import datetime
from typing import Any

import msgspec
from django.conf import settings
from django.utils import timezone

from quorate.contrib.django.api import Task, TaskResult, TaskResultStatus, normalize_json, task_backends
from quorate.conversion.formats import to_base_datetime

RESERVED_ARGUMENT = "_django"


class Metadata(msgspec.Struct, omit_defaults=True):
    """The value of the reserved argument. It is absent if the task was not submitted through Django."""

    args: list[Any] = []
    id: str = ""
    backend: str = ""
    priority: int | None = None
    run_after: datetime | None = None
    enqueued_at: datetime | None = None


def copy_as_json(value: Any) -> Any:
    """Return the value as it will be after a JSON round trip. Raises TypeError or ValueError if it has no JSON form."""
    return json.loads(json.dumps(normalize_json(value), allow_nan=False))


def function_signature(task: Task) -> inspect.Signature:
    """Return the signature of the outermost function, because a decorator may supply arguments of the inner one."""
    return inspect.signature(task.func, follow_wrapped=False)


def encode_arguments(result: TaskResult) -> dict[str, Any]:
    task = result.task
    enqueued_at = result.enqueued_at
    metadata = Metadata(
        result.args, result.id, result.backend, int(task.priority), to_aware(task.run_after), to_aware(enqueued_at)
    )
    return {**result.kwargs, RESERVED_ARGUMENT: msgspec.to_builtins(metadata)}


def decode_arguments(task: Task, task_id: str, queue: str, arguments: Mapping[str, Any], alias: str = "") -> TaskResult:
    """Rebuild the result that `enqueue` returned. Raises `msgspec.ValidationError` if the metadata is invalid."""
    kwargs = dict(arguments)
    metadata = msgspec.convert(kwargs.pop(RESERVED_ARGUMENT, {}), Metadata)
    alias = alias or (metadata.backend if metadata.backend in task_backends.settings else task.backend)
    queues = task_backends[alias].queues
    configured = task.using(
        priority=metadata.priority,
        queue_name=queue if not queues or queue in queues else None,
        run_after=from_aware(metadata.run_after),
        backend=alias,
    )
    result = new_result(configured, metadata.id or task_id, metadata.args, kwargs)
    update_result(result, enqueued_at=from_aware(metadata.enqueued_at))
    return result


def new_result(task: Task, result_id: str, args: list[Any], kwargs: dict[str, Any]) -> TaskResult:
    return TaskResult(
        task=task,
        id=result_id,
        status=TaskResultStatus.READY,
        enqueued_at=None,
        started_at=None,
        last_attempted_at=None,
        finished_at=None,
        args=args,
        kwargs=kwargs,
        backend=task.backend,
        errors=[],
        worker_ids=[],
    )


def update_result(result: TaskResult, **fields: Any) -> None:
    """Set fields of the frozen result, as Django's own backends do."""
    for name, value in fields.items():
        object.__setattr__(result, name, value)


def after_enqueue(result: TaskResult, at: datetime | None) -> datetime | None:
    """Return a time of the task's execution, but none before `enqueued_at`, which was read from another clock."""
    at = from_aware(to_aware(at))
    return at if at is None or result.enqueued_at is None else max(at, result.enqueued_at)


def to_aware(at: datetime | None) -> datetime | None:
    """Interpret a naive time, which a project with `USE_TZ = False` uses, in the project's time zone."""
    if at is None:
        return None
    return to_base_datetime(at if timezone.is_aware(at) else at.replace(tzinfo=timezone.get_default_timezone()))


def from_aware(at: datetime | None) -> datetime | None:
    if at is None or settings.USE_TZ:
        return at
    return at.astimezone(timezone.get_default_timezone()).replace(tzinfo=None)
