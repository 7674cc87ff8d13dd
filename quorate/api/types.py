"""Field types and limits that several resources share.

The `description` of a type appears in OpenAPI and in validation errors, after the word "expected".

Invariant: identifiers, handler names and IDs need no quoting in logs, metrics, headers or paths.
"""

from datetime import datetime
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from quorate.scheduling.model.handler import NAME_DESCRIPTION, NAME_PATTERN
from quorate.scheduling.model.types import MAX_DURATION_S, TRACEPARENT_PATTERN
from quorate.scheduling.model.types import PATTERN_END as PATTERN_END  # noqa: PLC0414 - exported
from quorate.scheduling.model.types import ErrorName as ErrorName  # noqa: PLC0414 - exported
from quorate.scheduling.model.ulid import PATTERN

MAX_TIMEOUT_S: Final = MAX_DURATION_S
MAX_WAIT_S: Final = 3600
MAX_LABELS: Final = 64
MAX_NAME_LENGTH: Final = 256
MAX_QUOTA: Final = 1_000_000_000
DEFAULT_PAGE_SIZE: Final = 100
MAX_PAGE_SIZE: Final = 1_000


def matching(pattern: str, description: str) -> Meta:
    """Return the constraint that a whole string matches a regular expression."""
    return Meta(pattern=f"^{pattern}{PATTERN_END}", description=description)


def integer_range(low: int, high: int) -> Meta:
    """Return the constraint that an integer is between two inclusive bounds."""
    return Meta(ge=low, le=high, description=f"an integer from {low} to {high:,}")


def seconds_range(low: float, high: float) -> Meta:
    """Return the constraint that a duration is between two inclusive bounds."""
    return Meta(ge=low, le=high, description=f"seconds, {low} to {high:,}")


UlidString = Annotated[str, matching(PATTERN.pattern, "a task ID (ULID)")]
HandlerName = Annotated[str, matching(NAME_PATTERN.pattern, NAME_DESCRIPTION)]
Traceparent = Annotated[
    str,
    matching(TRACEPARENT_PATTERN, "a W3C traceparent, such as 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"),
]
Identifier = Annotated[
    str,
    matching(
        "[A-Za-z0-9][A-Za-z0-9._-]{0,62}", "1 to 63 letters, digits, `.`, `_` and `-`, beginning with a letter or digit"
    ),
]
ScheduleName = Annotated[
    str,
    matching(
        "[A-Za-z0-9][A-Za-z0-9._-]{0,62}/[A-Za-z0-9][A-Za-z0-9._-]{0,62}",
        "a schedule as `namespace/name`, e.g. `default/nightly`",
    ),
]
Key = Annotated[str, matching(r"[^\x00-\x1f\x7f]{1,200}", "1 to 200 characters, no control characters")]
Ref = Annotated[
    str,
    matching(
        "[A-Za-z0-9_][A-Za-z0-9_.:-]{0,127}",
        "1 to 128 letters, digits, `_`, `.`, `:` and `-`, beginning with a letter, digit or `_`",
    ),
]
LabelValue = Annotated[str, Meta(max_length=256, description="at most 256 characters")]
FailureGroupName = Annotated[str, Meta(min_length=1, max_length=2_000, description="the name of a failure group")]
SearchText = Annotated[str, Meta(min_length=1, max_length=200, description="1 to 200 characters")]
Timestamp = Annotated[
    datetime, Meta(tz=True, description="an RFC 3339 timestamp with a time zone, e.g. 2026-11-20T18:00:00Z")
]
WaitSeconds = Annotated[float, Meta(ge=0, le=MAX_WAIT_S, description=f"seconds, at most {MAX_WAIT_S}")]
SessionId = Annotated[str, matching("[A-Za-z0-9_-]{1,64}", "a session ID returned by POST /v1/sessions")]
Owner = Annotated[str, matching(r"[^\x00-\x1f\x7f]{1,128}", "1 to 128 characters, no control characters")]
PrimitiveName = Annotated[
    str,
    matching(rf"[^\x00-\x1f\x7f]{{1,{MAX_NAME_LENGTH}}}", f"1 to {MAX_NAME_LENGTH} characters, no control characters"),
]
Priority = Annotated[int, Meta(ge=-100, le=100, description="an integer from -100 to 100; higher goes first")]
Labels = Annotated[
    dict[Identifier, LabelValue],
    Meta(max_length=MAX_LABELS, description=f"at most {MAX_LABELS} names with string values"),
]
Reason = Annotated[str, Meta(max_length=500, description="at most 500 characters")]
CancelReason = Annotated[str, Meta(max_length=200, description="at most 200 characters")]
ShortText = Annotated[str, Meta(max_length=256, description="at most 256 characters")]


class EmptyRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The body of an operation that takes no parameters."""


class ProblemInfo(msgspec.Struct, omit_defaults=True, rename={"kind": "type"}):
    """An error response in the format of RFC 9457.

    Attributes:
        kind: URN of the problem type. The JSON field is named `type`.
        title: Short summary of the problem type.
        status: HTTP status code.
        detail: Explanation of this error.
        outcome: `refused` if the request had no effect, or `unknown` if it may have been applied.
        field: The offending body field (such as `tasks[3].args`), header or query parameter.
    """

    kind: str
    title: str
    status: int
    detail: str
    outcome: str
    field: str = ""
