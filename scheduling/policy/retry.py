"""Retry policies and backoff.

Invariant: a delay depends only on the policy, the task ID and the retry number. The task ID seeds the jitter, so every
peer and every log replay computes the same delay.
"""

from hashlib import blake2b

from quorate.scheduling.model.task import Failed, Retry, TaskError, TaskId
from quorate.scheduling.model.types import MAX_DURATION_S, RaisedError

INITIAL_BACKOFF_MS = 2_000
MAX_BACKOFF_MS = 300_000
MAX_DOUBLINGS = 8
"""The backoff stops doubling after eight retries, because it then exceeds its maximum: 2 s * 2**8 > 300 s."""

FAILURE_HANDLER_RETRY = Retry(max=30)
"""The retry policy of every `on_failure` handler. Its 30 retries span about two hours."""
PERMANENT_ERRORS = frozenset({"Fail", "BadArguments", "MissingResult"})
"""Errors after which a failure handler is not retried, because another attempt would fail in the same way."""


def retry_delay_ms(retry: Retry, task: TaskId, nth: int) -> int:
    """Return the delay before retry `nth`, counted from 1.

    The last delay of a schedule repeats. Without a schedule, the delays are 1-2 s, 2-4 s and so on, up to 150-300 s.
    """
    if retry.schedule:
        delay_s = retry.schedule[min(nth, len(retry.schedule)) - 1]
        return int(min(delay_s, MAX_DURATION_S) * 1000) if delay_s > 0 else 0  # The comparison also catches NaN.
    ceiling_ms = min(MAX_BACKOFF_MS, INITIAL_BACKOFF_MS << min(nth - 1, MAX_DOUBLINGS))
    half_ms = ceiling_ms // 2
    jitter = blake2b(f"{task}/{nth}".encode(errors="replace"), digest_size=8, person=b"retry").digest()
    return half_ms + int.from_bytes(jitter) % (half_ms + 1)


def is_retryable(retry: Retry, error: TaskError) -> bool:
    """Return whether `retry.on` matches the error or an exception inside it. An empty filter matches every error."""
    return not retry.on or any(_matches_error(name, part) for part in (error, *error.members) for name in retry.on)


def _matches_error(name: str, error: RaisedError) -> bool:
    kind, colon, code = name.partition(":")
    return kind in error.kinds and (not colon or code == error.code)


def next_retry_ms(retry: Retry | None, task: TaskId, failures: int, error: TaskError) -> int | None:
    """Compute the backoff before the next attempt.

    Args:
        retry: Retry policy, or None for no retries.
        task: Task ID, which seeds the jitter.
        failures: Number of failed attempts, including this one.
        error: The error that this attempt raised.

    Returns:
        The delay in milliseconds, or None if the task must not be retried.
    """
    if retry is None or failures > retry.max or not is_retryable(retry, error):
        return None
    return retry_delay_ms(retry, task, failures)


def next_retry_for_outcome_ms(retry: Retry | None, task: TaskId, failures: int, failed: Failed) -> int | None:
    """Return the result of `next_retry_ms`, unless the handler has overridden it with `Fail` or `RetryAfter`."""
    if failed.retry_override == "fail":
        return None
    if failed.retry_override == "retry":
        return failed.delay_ms if retry is not None and failures <= retry.max else None
    return next_retry_ms(retry, task, failures, failed.error)


def next_failure_handler_retry_ms(task: TaskId, failures: int, error: TaskError) -> int | None:
    """Return the backoff before the next attempt of a failure handler, or None to give up."""
    if failures > FAILURE_HANDLER_RETRY.max or error.type in PERMANENT_ERRORS:
        return None
    return retry_delay_ms(FAILURE_HANDLER_RETRY, task, failures)
