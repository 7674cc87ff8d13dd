"""Exceptions that end an attempt: those that a handler raises to control its outcome, and `Interrupted`.

Any other exception is a handler error and is subject to the task's retry policy.
"""

import math

from quorate.conversion.durations import Duration, to_seconds
from quorate.errors import PicklableError

SNOOZE_MAX_S = 31 * 24 * 3600.0
SNOOZES_MAX = 10_000
"""Maximum number of times that a handler can postpone one task with `Snooze`. After that, the attempt fails."""


class Interrupted(BaseException):
    """Raised once in a synchronous handler whose attempt has timed out or was cancelled.

    Like `KeyboardInterrupt`, it is not an `Exception`. Clean up in `finally` blocks and let it propagate.
    `quorate.current().stop_reason` gives the cause.
    """


class Cancelled(BaseException):
    """Raised once in a synchronous workflow that was asked to cancel, at the place where it waits.

    Cleanup in `except` and `finally` blocks can call tasks. The workflow then ends as `cancelled`. If it is already in
    a `finally` block or the exit of a `with` block, the exception is raised only after that block.
    """


class RestartRequested(BaseException):
    """Raised by `quorate.restart`, with the JSON arguments of the next run."""

    def __init__(self, arguments: bytes) -> None:
        self.arguments = arguments


class Fail(PicklableError):
    """Fail the task without further retries. Its failure handler still runs, if it has one.

    Args:
        message: Description of the failure.
        code: Machine-readable cause, reported as `error.code`.
    """

    def __init__(self, message: str = "", code: str | int = "") -> None:
        super().__init__(message)
        self.code = str(code)


class Snooze(PicklableError):
    """Run the task again later, without counting a failure or using up `retry.max`.

    Args:
        seconds: Delay before the next attempt, in seconds or as a `timedelta`. A negative delay means now.
        reason: Explanation to record with the task.

    Raises:
        ValueError: The delay is longer than 31 days.
    """

    def __init__(self, seconds: Duration, reason: str = "") -> None:
        self.seconds = _validate_delay(to_seconds(seconds))
        super().__init__(reason or f"snoozed for {self.seconds:g} s")
        self.reason = reason


class RetryAfter(PicklableError):
    """Fail the attempt and retry after a specific delay, such as one from an HTTP `Retry-After` header.

    The failure counts against `retry.max`. The policy's delays and its `on` filter do not apply.

    Args:
        seconds: Delay before the next attempt, in seconds or as a `timedelta`. A negative delay means now.
        message: Description of the failure.
        code: Machine-readable cause, reported as `error.code`.

    Raises:
        ValueError: The delay is longer than 31 days.
    """

    def __init__(self, seconds: Duration, message: str = "", code: str | int = "") -> None:
        self.seconds = _validate_delay(to_seconds(seconds))
        super().__init__(message or f"retry requested in {self.seconds:g} s, if `Retry(max=...)` allows another")
        self.code = str(code)


def _validate_delay(seconds: float) -> float:
    if not math.isfinite(seconds) or seconds > SNOOZE_MAX_S:
        raise ValueError(f"seconds: got {seconds!r}, expected at most {SNOOZE_MAX_S:,.0f} (31 days)")
    return max(0.0, float(seconds))
