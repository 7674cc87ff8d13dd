"""Interpret task responses: outcomes of finished tasks, and the lines of NDJSON streams."""

from contextlib import suppress
from typing import Any, TypeVar

import msgspec

from quorate.api import tasks as tasks_api
from quorate.api.compatibility import is_unknown_line
from quorate.api.endpoint import Endpoint
from quorate.api.tasks import AcceptedLineInfo, MissingTaskInfo, RejectedLineInfo, TaskInfo
from quorate.connections.callers import FAILURE_LISTENERS
from quorate.conversion.converter import Converter
from quorate.conversion.exceptions.task_errors import make_task_error
from quorate.conversion.untyped import decode_untyped
from quorate.errors import (
    NotFoundError,
    QuorateError,
    RequestRejectedError,
    TaskCancelledError,
    TaskFailedError,
    make_rejection_error,
)
from quorate.scheduling.model.task import State

T = TypeVar("T")
U = TypeVar("U")


def task_error(task: TaskInfo) -> TaskFailedError | TaskCancelledError | None:
    """Return the exception for a failed or cancelled task, or None for any other state."""
    if task.state is State.FAILED:
        # Tell a test mode that the test has seen this failure, so that it does not report it as unnoticed.
        for listener in FAILURE_LISTENERS:
            listener(task.id)
        return make_task_error(task.id, msgspec.to_builtins(task.error) if task.error else {})
    if task.state is State.CANCELLED:
        # Only an error of the type "Cancelled" has the stack at which the task was cancelled. An error of any other
        # type is left over from an earlier attempt that failed.
        stack = task.error.traceback if task.error and task.error.type == "Cancelled" else ""
        return TaskCancelledError(task.id, task.reason or "", stack or "")
    return None


def task_result(task: TaskInfo, converter: Converter | None = None) -> Any:
    """Return the result of a finished task as its annotated type, or raise its error."""
    if error := task_error(task):
        try:
            raise error
        finally:
            del error  # Its traceback refers to this frame, and that cycle would keep `task` in memory.
    return decode_untyped(task.result) if converter is None else converter.decode_result(task.result)


def decode_wait_line(line: bytes) -> TaskInfo | NotFoundError | None:
    """Decode a line of the response to `POST /v1/tasks/wait`. Return None for an unknown kind of line."""
    info = _decode_either(tasks_api.WAIT, line, "id", TaskInfo, MissingTaskInfo)
    if isinstance(info, MissingTaskInfo):
        return NotFoundError(info.status, {"task": info.id, **msgspec.to_builtins(info.problem)})
    return info


def decode_submit_line(line: bytes) -> AcceptedLineInfo | RejectedLineInfo | None:
    """Decode a line of the response to a streamed submission. Return None for an unknown kind of line."""
    return _decode_either(tasks_api.SUBMIT, line, "line", AcceptedLineInfo, RejectedLineInfo)


def _decode_either(
    endpoint: Endpoint[Any], line: bytes, key: str, usual: type[T], alternative: type[U]
) -> T | U | None:
    """Decode a line of an NDJSON response as the type `usual`, or else as the error type `alternative`.

    Return None for a kind of line that a newer peer has added. Such a line has neither `key`, the identifying field of
    both types, nor "status", the HTTP status that every error has. Any other line that fits neither type is invalid,
    and raises the error from decoding it as `usual`.
    """
    try:
        return endpoint.decode_as(line, usual)
    except QuorateError:
        with suppress(QuorateError):
            return endpoint.decode_as(line, alternative)
        if is_unknown_line(line, key, "status"):
            return None
        raise


def line_error(line: RejectedLineInfo, position: int | None) -> RequestRejectedError:
    """Return the exception for a task that was rejected in a streamed submission.

    `position` is the task's index in the caller's input, or None if the caller submitted only this task.
    """
    prefix = "" if position is None else f"tasks[{position}]"
    field = ".".join(part for part in (prefix, line.field) if part)  # For example, "tasks[3].queue".
    problem = {"status": line.status, "type": line.kind, "title": line.title, "detail": line.detail, "field": field}
    return make_rejection_error(line.status, problem | {"outcome": line.outcome})
