"""The values that a workflow publishes for its clients.

Invariant: the values of a workflow share one sequence of versions, which neither a restart nor a retry resets.
"""

from dataclasses import dataclass
from typing import Annotated, Generic, TypeVar

import msgspec

from quorate.scheduling.model.types import Count, State

T_co = TypeVar("T_co", covariant=True)

MAX_PUBLISHED_NAMES = 16
MAX_PUBLISHED_BYTES = 32 * 1024
"""The limit on the JSON form of one value."""

Moment = tuple[Count, Count, Count, Count]
"""Orders the values of one name.

It counts the entries delivered, the timers fired since, the values set since, and the retries with corrected code.
"""
BEFORE_START: Moment = (0, 0, 0, 0)


class Publication(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """A JSON value that the code has set, and when it did so."""

    value: Annotated[bytes, msgspec.Meta(max_length=MAX_PUBLISHED_BYTES)]
    moment: Moment


class VersionedValue(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """A committed JSON value."""

    value: bytes
    version: Count


@dataclass(frozen=True, slots=True)
class PublishedValue(Generic[T_co]):
    """A value that a workflow has published, together with the workflow's state at the time of the read.

    Attributes:
        value: The latest value, or None if the workflow has not set one.
        version: A number that increases whenever the value changes, or 0 if the workflow has not set one.
        state: The state of the workflow. A workflow that has failed or was cancelled keeps its last value.
    """

    value: T_co | None
    version: int
    state: State

    @property
    def has_ended(self) -> bool:
        """Whether the workflow has succeeded, failed or been cancelled."""
        return self.state in (State.SUCCEEDED, State.FAILED, State.CANCELLED)
