"""The exceptions that Quorate raises.

A failed request raises one of three errors, which tell the caller whether it took effect:

- `RequestRejectedError`: the cluster rejected it, and it had no effect.
- `ConnectError`: no peer sent a usable response, and it had no effect.
- `OutcomeUnknownError`: it may have taken effect. Retrying with the same idempotency key is safe.

The errors of `quorate.context`, `quorate.guards` and `quorate.testing` also derive from `QuorateError`. `Fail`,
`RetryAfter` and `Snooze` do not, because they are instructions that a handler raises and must not catch by accident.
"""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

__all__ = [
    "ConflictError",
    "ConnectError",
    "IncompleteListWarning",
    "InvalidResponseError",
    "LeaseLostError",
    "NoQuorumError",
    "NotFoundError",
    "OutcomeUnknownError",
    "PipelineError",
    "QuorateError",
    "RequestRejectedError",
    "TaskCancelledError",
    "TaskFailedError",
    "ThrottleDeadlockError",
    "UpdateRejectedError",
    "UpdateUnansweredError",
    "UpdateUnreadError",
]

ORIGIN = "__quorate_origin__"
"""The key of the `ErrorOrigin` in the `__dict__` of a task's error."""


class PicklableError(Exception):
    """An exception that can be pickled and copied with its attributes, whatever parameters its constructor has."""

    def __reduce__(self) -> tuple[Any, ...]:
        # By default, pickle calls the constructor with the message, which fails for subclasses with other parameters.
        return _restore_error, (type(self), self.args), self.__dict__


def _restore_error(kind: type[PicklableError], args: tuple[object, ...]) -> PicklableError:
    error = kind.__new__(kind)
    error.args = args
    return error


class QuorateError(PicklableError):
    """The base class of all errors that Quorate raises."""


class RequestRejectedError(QuorateError):
    """The cluster rejected a request, which therefore had no effect.

    Attributes:
        status: HTTP status code.
        kind: Machine-readable reason, such as "bad_field" or "held".
        field: Path of the offending request field, or an empty string.
        detail: Human-readable explanation.
        problem: The complete response body (RFC 9457).
        retry_after_s: Seconds after which the same request may succeed, or 0 if the server gave no hint.
    """

    def __init__(self, status: int, problem: Mapping[str, Any], retry_after_s: float = 0.0) -> None:
        self.status = status
        self.problem = dict(problem)
        self.retry_after_s = retry_after_s
        self.kind = str(problem.get("type", "")).rpartition(":")[2]
        self.field = str(problem.get("field", ""))
        self.detail = str(problem.get("detail") or problem.get("title") or f"status {status}")
        super().__init__(f"{self.field}: {self.detail}" if self.field else self.detail)


class NotFoundError(RequestRejectedError):
    """The task, key or other resource does not exist (404)."""


class ConflictError(RequestRejectedError):
    """The resource's state does not allow the operation (409), or its version is not the expected one (412)."""


class NoQuorumError(RequestRejectedError):
    """No responding peer had quorum and was ready to serve the request (503)."""


class LeaseLostError(QuorateError):
    """A lease expired or was revoked, so another process may have taken over the lock or leadership."""


class OutcomeUnknownError(QuorateError):
    """A write got no usable response and may have taken effect. Retrying with the same idempotency key is safe."""


class ConnectError(QuorateError):
    """No peer was reachable, or no peer responded to a read. The request had no effect."""


class InvalidResponseError(ConnectError):
    """The response to a read could not be decoded. For a write, the client raises `OutcomeUnknownError` instead."""


class PipelineError(QuorateError):
    """Some submissions of a `quorate.pipeline` block failed. All its other submissions are durable.

    Attributes:
        failures: The request and the error of each failed submission, in order. The request includes its idempotency
            key, so it is safe to pass it to `Client.submit` again.
    """

    def __init__(self, failures: Sequence[tuple[Mapping[str, Any], Exception]]) -> None:
        self.failures = list(failures)
        request, error = failures[0]
        super().__init__(
            f"{len(failures):,} of the pipelined submissions failed; the first was a task of "
            f"{request.get('handler')!r}: {error}"
        )


class ErrorOrigin(NamedTuple):
    """The task that an error came from, and the fields of its `ErrorInfo`. For internal use."""

    task: str
    error: Mapping[str, Any]

    def __str__(self) -> str:
        return f"task {self.task} failed: {self.error.get('type', '')}: {self.error.get('message', '')}"

    def __repr__(self) -> str:
        return f"<error of task {self.task}>"


def find_origin(error: BaseException) -> ErrorOrigin | None:
    """Return the origin of a task's error, or None for any other exception. For internal use."""
    origin: ErrorOrigin | None = object.__getattribute__(error, "__dict__").get(ORIGIN)
    return origin


class TaskFailedError(QuorateError):
    """The awaited task failed.

    The error is also an instance of the exception class that the handler raised, or of the nearest base class that this
    process has imported, so `except ZeroDivisionError` catches it. It has the plain attributes of that exception, which
    take precedence over the following ones. The `code` of an `HTTPError`, for example, is an integer.

    Attributes:
        task: Task ID.
        type: Class name of the exception that the last attempt raised.
        message: Message of that exception.
        code: Application-specific error code, or an empty string.
        traceback: Formatted traceback from the peer that ran the attempt. Python prints it with this exception.
    """

    def __init__(self, task: str, error: Mapping[str, Any]) -> None:
        self.task = task
        self.type: str = error.get("type", "")
        self.message: str = error.get("message", "")
        self.code: str = error.get("code", "")
        self.traceback: str = error.get("traceback", "")
        origin = vars(self)[ORIGIN] = ErrorOrigin(task, error)
        super().__init__(str(origin))
        if self.traceback:
            self.add_note(f"\nRemote traceback of task or step {task}:\n{self.traceback.rstrip()}")


class TaskCancelledError(QuorateError):
    """The awaited task was cancelled.

    Attributes:
        task: Task ID.
        reason: The reason given for the cancellation, or an empty string.
        traceback: Where the handler was if the task was running, or an empty string.
    """

    def __init__(self, task: str, reason: str, traceback: str = "") -> None:
        self.traceback = traceback
        self.task = task
        self.reason = reason
        super().__init__(f"task {task} was cancelled" + (f": {reason}" if reason else ""))
        if traceback:
            self.add_note(f"\n{traceback.rstrip()}")


class ThrottleDeadlockError(TaskFailedError):
    """The awaited task could never start, because the workflows that hold its throttle were waiting for it."""


class UpdateRejectedError(QuorateError):
    """The workflow rejected an update, or could not convert its value.

    Attributes:
        task: Task ID of the workflow.
        message: The reason that the workflow gave.
    """

    def __init__(self, task: str, name: str, message: str) -> None:
        self.task = task
        self.message = message
        super().__init__(f"workflow {task} rejected the update {name}: {message}")


class _NoReplyError(QuorateError):
    def __init__(self, task: str, message: str) -> None:
        self.task = task
        super().__init__(message)


class UpdateUnreadError(_NoReplyError):
    """The workflow ended without reading an update, which has had no effect and never will.

    Attributes:
        task: Task ID of the workflow.
    """


class UpdateUnansweredError(_NoReplyError):
    """The workflow read an update, and ended or restarted without answering it. It may have acted on the update.

    Attributes:
        task: Task ID of the workflow.
    """


class IncompleteListWarning(PicklableError, UserWarning):
    """A listing of all shards lacks the items of some, or has outdated ones if it is a stale read.

    Attributes:
        shards: The state of each affected shard, "unreachable" or "no_quorum", by name.
    """

    def __init__(self, shards: Mapping[str, str]) -> None:
        self.shards = dict(shards)
        affected = ", ".join(f"{name} ({state.replace('_', ' ')})" for name, state in shards.items())
        super().__init__(f"the list may be incomplete because these shards are unavailable: {affected}")


_BY_STATUS: dict[int, type[RequestRejectedError]] = {
    404: NotFoundError,
    409: ConflictError,
    412: ConflictError,
    503: NoQuorumError,
}


def make_rejection_error(status: int, problem: Mapping[str, Any], retry_after_s: float = 0.0) -> RequestRejectedError:
    """Create the most specific `RequestRejectedError` for an error response."""
    if str(problem.get("type", "")).endswith(":unknown_endpoint"):
        # An older peer that lacks the endpoint has not said that the resource is missing.
        return RequestRejectedError(status, problem, retry_after_s)
    return _BY_STATUS.get(status, RequestRejectedError)(status, problem, retry_after_s)
