"""Schedule policies and limits, and the plain-data form of a schedule that a handler declares."""

from typing import Annotated, Final, Literal

import msgspec

from quorate.scheduling.model.types import Ms

Overlap = Literal["allow", "skip", "queue", "replace"]
CatchUp = Literal["none", "last", "all"]

MAX_JITTER_S: Final = 24 * 3600
MAX_WINDOW_S: Final = 7 * 24 * 3600
MAX_DECLARED: Final = 1_000
"""Maximum number of schedules that the handlers of one peer can declare."""
MAX_DECLARED_ARGS_BYTES: Final = 2_048
"""Maximum size of the arguments of a declared schedule. All schedules of a peer must fit in one command."""

NAME_PATTERN: Final = r"^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$(?!\n)"
NamePart = Annotated[str, msgspec.Meta(pattern=NAME_PATTERN)]
"""One part of a schedule's full name, `namespace/name`."""

DECLARED_SCHEDULE_PRINCIPAL = "schedule"
"""The principal of the tasks of declared schedules, which no client has submitted."""


class ScheduleDeclaration(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    """A schedule from the `cron` option of `@quorate.task`. `ScheduleSpec` describes the fields."""

    name: NamePart
    rule: Annotated[str, msgspec.Meta(max_length=200)]
    namespace: NamePart = "default"
    zone: Annotated[str, msgspec.Meta(max_length=64)] = "UTC"
    args: Annotated[bytes, msgspec.Meta(max_length=MAX_DECLARED_ARGS_BYTES)] = b"{}"
    """The handler's arguments as JSON."""
    jitter_ms: Ms = 0
    overlap: Overlap = "skip"
    catch_up: CatchUp = "last"
    window_ms: Ms | None = None
    deadline_after_ms: Ms = 0

    @property
    def full_name(self) -> str:
        return f"{self.namespace}/{self.name}"
