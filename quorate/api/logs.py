"""Schemas and endpoints for the logs and the progress of a task's attempts."""

from datetime import datetime
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from quorate.api.endpoint import Endpoint
from quorate.api.parameters import ReadQuery

MAX_TAIL: Final = 1_000
MAX_NUMBER: Final = 1 << 48
"""The highest attempt or line number in a request."""

LogStatus = Literal["available", "empty", "expired", "unreachable", "unavailable"]


class LogLineInfo(msgspec.Struct):
    """One line that a handler printed or logged.

    Attributes:
        number: Position in the attempt's output, from 1.
        at: When the line was written, by the cluster's clock.
        level: `debug`, `info`, `warning`, `error` or `critical`. Printed lines have the level `info`.
        source: `stdout`, `stderr` or the name of the logger.
        text: The line, without escape sequences and without control characters other than tabs.
        truncated_bytes: Number of bytes that were cut from the end of this line.
        dropped_lines: Number of lines that were dropped immediately before this one.
        dropped_bytes: Size of those lines.
    """

    number: int
    at: datetime
    level: str
    source: str
    text: str
    truncated_bytes: int = 0
    dropped_lines: int = 0
    dropped_bytes: int = 0


class AttemptLogInfo(msgspec.Struct):
    """A part of the log of one attempt, or the reason why there is none.

    Attributes:
        attempt: Attempt number, from 1.
        peer: The peer that ran the attempt, or null if the task's timeline no longer records it.
        running: Whether the attempt is still running.
        status: `available`, `empty` (the attempt has logged nothing), `expired` (the peer has deleted logs of this
            age), `unreachable` (the peer did not respond) or `unavailable` (the log cannot be read for another reason).
        detail: An explanation of any status other than `available`.
        lines: The requested lines, oldest first.
        last_line: Number of the attempt's latest line. If `lines` ends earlier, request the rest with `after_line`.
    """

    attempt: int
    peer: str | None
    running: bool
    status: LogStatus
    detail: str = ""
    lines: list[LogLineInfo] = []
    last_line: int = 0


class TaskLogsInfo(msgspec.Struct):
    """The logs of a task.

    Attributes:
        id: Task ID.
        has_ended: Whether the task had finished before the logs were read.
        attempts: The requested attempt, or all that the task's timeline records, oldest first.
        is_workflow: Whether the task is a workflow, which begins a new attempt after each suspension.
    """

    id: str
    has_ended: bool
    attempts: list[AttemptLogInfo]
    is_workflow: bool = False


class ProgressInfo(msgspec.Struct):
    """The latest progress of a task's running attempt, or of a workflow.

    Attributes:
        id: Task ID.
        status: `reported`, `not_reported` (the handler has reported nothing yet), `not_running` or `unreachable` (the
            peer that runs the attempt did not respond).
        attempt: Number of the running attempt.
        peer: The peer that runs it.
        done: Amount of work that is complete.
        total: Total amount of work, or null if the handler did not give one.
        message: The handler's description of the current step.
        at: When the handler reported these values.
    """

    id: str
    status: Literal["reported", "not_reported", "not_running", "unreachable"]
    attempt: int | None = None
    peer: str | None = None
    done: float | None = None
    total: float | None = None
    message: str = ""
    at: datetime | None = None


class ProgressQuery(ReadQuery, kw_only=True):
    """The options of a request to the peer that ran an attempt.

    Attributes:
        peer_timeout: Seconds to wait for the peer that ran an attempt before reporting it as unreachable.
    """

    peer_timeout: Annotated[float, Meta(ge=0.05, le=10.0)] = 2.0


class LogsQuery(ProgressQuery, kw_only=True):
    """Selects the log lines of a task.

    Attributes:
        attempt: Return only this attempt.
        after_line: Return only lines with a higher number. Requires `attempt`.
        tail: Return at most this many lines from the end of each attempt, instead of its first lines.
    """

    attempt: Annotated[int, Meta(ge=1, le=MAX_NUMBER)] | None = None
    after_line: Annotated[int, Meta(ge=0, le=MAX_NUMBER)] | None = None
    tail: Annotated[int, Meta(ge=0, le=MAX_TAIL)] | None = None


LOGS: Final = Endpoint(
    "GET",
    "/v1/tasks/{id}/logs",
    "logs",
    "Get the lines that the attempts of a task printed or logged",
    TaskLogsInfo,
    permission="read",
    query=LogsQuery,
    namespaced=True,
)
PROGRESS: Final = Endpoint(
    "GET",
    "/v1/tasks/{id}/progress",
    "progress",
    "Get the latest progress of a running task",
    ProgressInfo,
    permission="read",
    query=ProgressQuery,
    namespaced=True,
)
