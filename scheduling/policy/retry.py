"""When a failed attempt is tried again.

Law: the delay is a function of the task and the number of the retry. The jitter that keeps a crowd apart comes from
the task's id, so every peer and every replay finds the same delay.
"""

import math
from hashlib import blake2b

import msgspec

from quorate.scheduling.model.task import Retry, TaskError, TaskId

INITIAL_BACKOFF_MS = 2_000
MAX_BACKOFF_MS = 300_000
MAX_DOUBLINGS = 8
"""After so many the doubling has passed the longest delay: 2 s * 2**8 > 300 s."""
MAX_SCHEDULE_DELAY_S = 366 * 24 * 3600
"""A row of a schedule beyond a year is taken as a year: a delay is a finite number whatever was asked."""

PRESETS: dict[str, Retry] = {
    "online": Retry(max=99, schedule=(30, 30, 60, 60, 120, 120, 180, 180, 300), preset="online"),
    "on-premises": Retry(max=9, schedule=(120, 120, 240, 900), preset="on-premises"),
}
"""Ready-made tables, row n before retry n; the last row repeats until `max`. `online`: something that is looked after
and will be back soon; `on-premises`: something that a person may have to restart."""

FAILURE_HANDLER_RETRY = Retry(max=30)
"""How a failure handler is tried again, whatever the task's own rule says: about two hours."""
PERMANENT_ERRORS = frozenset({"Fail", "BadArguments", "MissingResult", "ResultNotSerializable", "ResultTooLarge"})
"""Errors of a failure handler that another attempt cannot mend: it said so itself, or the data is at fault."""


def resolve_retry(retry: Retry) -> Retry:
    """With the rows of its preset; rows without `max` are each used once. Raises ValueError naming what is wrong."""
    if not retry.preset:
        return msgspec.structs.replace(retry, max=len(retry.schedule)) if retry.schedule and not retry.max else retry
    table = PRESETS.get(retry.preset)
    if table is None:
        raise ValueError(f"preset: got {retry.preset!r}, expected one of {', '.join(sorted(PRESETS))}")
    if retry.schedule and retry.schedule != table.schedule:
        raise ValueError("schedule: a preset has its own; send one of the two")
    return msgspec.structs.replace(table, max=retry.max or table.max, on=retry.on)


def retry_delay_ms(retry: Retry, task: TaskId, nth: int) -> int:
    """The delay before retry `nth` (from 1): its row of the schedule, the last one repeated; without a schedule 1-2
    s, 2-4 s ... 150-300 s."""
    if retry.schedule:
        return _clamp_delay_ms(retry.schedule[min(nth, len(retry.schedule)) - 1])
    ceiling_ms = min(MAX_BACKOFF_MS, INITIAL_BACKOFF_MS << min(nth - 1, MAX_DOUBLINGS))
    half_ms = ceiling_ms // 2
    return half_ms + _jitter(task, nth) % (half_ms + 1)


def split_errors(text: str) -> tuple[str, ...]:
    """`Exception1;Exception2:ErrorCode2` as names."""
    return tuple(name for part in text.split(";") if (name := part.strip()))


def is_retryable(retry: Retry, error: TaskError, kinds: tuple[str, ...] = ()) -> bool:
    """Whether this error is tried again while retries are left. No list: every one. `kinds`: the names of the error's
    class and of the classes it derives from."""
    return not retry.on or any(_matches_error(name, error, kinds) for name in retry.on)


def _matches_error(name: str, error: TaskError, kinds: tuple[str, ...]) -> bool:
    kind, colon, code = name.partition(":")
    return (kind == error.type or kind in kinds) and (not colon or code == error.code)


def next_retry_ms(
    retry: Retry | None, task: TaskId, failures: int, error: TaskError, kinds: tuple[str, ...] = ()
) -> int | None:
    """The delay after the attempt that made the count `failures`, or None: the task has failed."""
    if retry is None or failures > retry.max or not is_retryable(retry, error, kinds):
        return None
    return retry_delay_ms(retry, task, failures)


def next_failure_handler_retry_ms(task: TaskId, failures: int, error: TaskError) -> int | None:
    """The same for the failure handler's own attempts."""
    if failures > FAILURE_HANDLER_RETRY.max or error.type in PERMANENT_ERRORS:
        return None
    return retry_delay_ms(FAILURE_HANDLER_RETRY, task, failures)


def _clamp_delay_ms(row_s: float) -> int:
    if math.isnan(row_s):
        return 0
    return int(min(max(row_s, 0.0), MAX_SCHEDULE_DELAY_S) * 1000)


def _jitter(task: TaskId, nth: int) -> int:
    return int.from_bytes(
        blake2b(f"{task}/{nth}".encode(errors="replace"), digest_size=8, person=b"retry").digest(), "big"
    )
