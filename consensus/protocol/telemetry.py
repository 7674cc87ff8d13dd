"""The log lines and progress of an attempt, which never enter the Raft log."""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from quorate.scheduling.model.task import Count, Ms

MAX_LINE_BYTES = 32 * 1024
MAX_SOURCE_CHARS = 128
MAX_PAGE_LINES = 1_000
MAX_PAGE_BYTES = 64 * 1024
"""A page of log lines ends with the line that reaches this size."""
MAX_PROGRESS = 1 << 53
MAX_PROGRESS_MESSAGE_CHARS = 200

LineLevel = Literal["debug", "info", "warning", "error", "critical"]
Amount = Annotated[float, Meta(ge=0, le=MAX_PROGRESS)]


class LogLine(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One line that a handler printed or logged."""

    number: Count
    """The position in the attempt's output, from 1. A gap in the numbers means that lines were dropped."""
    offset: Count
    """The total size in bytes of the earlier lines, including dropped ones."""
    at_ms: Ms
    level: LineLevel
    source: Annotated[str, Meta(max_length=MAX_SOURCE_CHARS)]
    """`stdout`, `stderr` or the name of a logger."""
    text: Annotated[str, Meta(max_length=MAX_LINE_BYTES)]
    truncated_bytes: Count = 0
    """The number of bytes that were cut from the end of `text`."""


class LogPage(msgspec.Struct, frozen=True, array_like=True):
    """Consecutive stored lines of one attempt."""

    lines: Annotated[tuple[LogLine, ...], Meta(max_length=MAX_PAGE_LINES)] = ()
    previous: tuple[Count, Count] = (0, 0)
    """The number and the end offset of the stored line before `lines`, or zeros if there is none."""
    last_number: Count = 0
    """The number of the attempt's latest line, or 0 if no line is stored."""
    expired_until_ms: Ms = 0
    """The logs of attempts that started at or before this time may have been deleted."""


class Progress(msgspec.Struct, frozen=True, array_like=True):
    """The latest value that a handler passed to `Context.progress`."""

    done: Amount
    total: Amount | None
    message: Annotated[str, Meta(max_length=MAX_PROGRESS_MESSAGE_CHARS)]
    at_ms: Ms
