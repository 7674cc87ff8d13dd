"""The words tasks are described with: ids, times, numbers with their bounds, states, errors."""

from enum import StrEnum
from typing import Annotated, NewType

import msgspec

TaskId = NewType("TaskId", str)
"""26 characters of Crockford base32 (a ULID), minted by the peer that took the submission."""

MAX_MS = 1 << 46
Ms = Annotated[int, msgspec.Meta(ge=0, le=MAX_MS)]
"""Milliseconds, of a wall (until the year 4199) or of a duration. The bound keeps every sum of a few of them an
integer that can be encoded."""
Instant = Annotated[int, msgspec.Meta(ge=0, le=1 << 48)]
"""A sum of a few `Ms`."""
Count = Annotated[int, msgspec.Meta(ge=0, le=1 << 48)]
"""A number that only rises: sequence, attempt, fence, incarnation."""
HlcTimestamp = Annotated[int, msgspec.Meta(ge=0, le=1 << 62)]
"""A hybrid logical clock stamp."""
Priority = Annotated[int, msgspec.Meta(ge=-100, le=100)]


class State(StrEnum):
    """The states of the contract, and no others."""

    HELD = "held"
    SCHEDULED = "scheduled"
    BLOCKED = "blocked"
    READY = "ready"
    RUNNING = "running"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    CANCELLED = "cancelled"

    __hash__ = str.__hash__
    """Of the text, as equality is; and without a call, because states are looked up all the time."""


TERMINAL_STATES = frozenset({State.SUCCEEDED, State.FAILED, State.CANCELLED})


class TaskError(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """Why an attempt or a task failed, as told back: `{type, message, code, traceback}`."""

    type: str
    message: str
    code: str = ""
    traceback: str = ""
