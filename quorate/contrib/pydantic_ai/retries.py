"""Adapt the retry policy of a step to the answer of a provider.

Invariant: the error stays as it is, so the workflow catches its original class after the last try.
"""

import contextlib
from datetime import UTC
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from typing import Any

from pydantic_ai import FallbackExceptionGroup, durable_exec
from pydantic_ai.exceptions import ModelRequestRejectedError

from quorate.context import current
from quorate.node.workers.errors import RetryAdvice, advise_retry
from quorate.scheduling.model.outcomes import SNOOZE_MAX_S
from quorate.scheduling.model.task import Retry

TEMPORARY_CLIENT_ERRORS = frozenset({HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.CONFLICT, HTTPStatus.TOO_MANY_REQUESTS})


def classify_error(error: Exception, retry: Retry) -> None:
    """Tell the runtime whether a retry can succeed, and how long it must wait. `retry.on` overrides the former."""
    is_permanent = not retry.on and _is_permanent(error)
    advise_retry(error, RetryAdvice(is_permanent, round(min(_find_delay_s(error), SNOOZE_MAX_S) * 1000)))


def _read_response(error: Exception, name: str) -> Any:
    """Read an attribute of a model's error, or of the response in the error of an HTTP client."""
    return getattr(error, name, None) or getattr(getattr(error, "response", None), name, None)


def _is_permanent(error: Exception) -> bool:
    if isinstance(error, FallbackExceptionGroup):
        return all(map(_is_permanent, error.exceptions))
    status = _read_response(error, "status_code") or _read_response(error, "status")  # As in aiohttp and urllib.
    if isinstance(status, int) and status >= HTTPStatus.BAD_REQUEST:
        return status < HTTPStatus.INTERNAL_SERVER_ERROR and status not in TEMPORARY_CLIENT_ERRORS
    return isinstance(error, ModelRequestRejectedError) or durable_exec.is_non_retryable(error)


def _find_delay_s(error: Exception) -> float:
    if isinstance(error, ExceptionGroup):
        return max(map(_find_delay_s, error.exceptions))
    return durable_exec.model_error_retry_after(error, maximum=SNOOZE_MAX_S) or _parse_retry_after_s(error)


def _parse_retry_after_s(error: Exception) -> float:
    """Read the header. A date is compared with the cluster's clock, which the timer of the retry follows."""
    with contextlib.suppress(AttributeError, KeyError, TypeError, ValueError, OverflowError):
        text = _read_response(error, "headers")["retry-after"].strip()
        if text.replace(".", "", 1).isdecimal():
            return float(text)
        due = parsedate_to_datetime(text)
        return max(0.0, (due.replace(tzinfo=due.tzinfo or UTC) - current().now()).total_seconds())
    return 0.0
