"""Commands that create, delete, pause and fire schedules."""

from typing import Annotated

import msgspec

from quorate.scheduling.cron.schedule import ScheduleSpec
from quorate.scheduling.model.options import PriorityOffset
from quorate.scheduling.model.task import Count, Ms, TaskId

NamePart = Annotated[str, msgspec.Meta(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$(?!\n)")]
"""One part of a schedule's full name, `namespace/name`."""
Problem = Annotated[str, msgspec.Meta(max_length=500)]
Key = Annotated[str, msgspec.Meta(max_length=200)]


class SetSchedule(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="schedule_set"):
    """Create or update a schedule.

    `next_ms` is the next occurrence as computed by the accepting peer. It is ignored if the rule and the time zone are
    unchanged.
    """

    namespace: NamePart
    name: NamePart
    spec: ScheduleSpec
    next_ms: Ms


class DeleteSchedule(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="schedule_drop"):
    """Delete a schedule and its queued occurrences. Tasks that it has already created continue."""

    namespace: NamePart
    name: NamePart


class PauseSchedule(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="schedule_pause"):
    namespace: NamePart
    name: NamePart


class ResumeSchedule(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="schedule_resume"):
    """Resume a paused schedule at `next_ms`, which was computed for the schedule's `generation`.

    Occurrences during the pause do not count as missed.
    """

    namespace: NamePart
    name: NamePart
    generation: Count
    next_ms: Ms


class FireSchedule(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="fire"):
    """Process a due occurrence of a schedule.

    The command is accepted only if `generation` and `due_ms` match the schedule, so each occurrence is processed once.
    `fires_ms` is the occurrence that creates `task`, or 0 for none. `next_ms` is the next occurrence, or 0 with an
    explanation in `problem`.
    """

    namespace: NamePart
    name: NamePart
    generation: Count
    due_ms: Ms
    fires_ms: Ms
    next_ms: Ms
    task: TaskId
    not_before_ms: Ms = 0
    missed: Count = 0
    problem: Problem = ""
    priority_offset_ms: PriorityOffset | None = None
    """The offset from the leader's priority policy, or None for the built-in policy."""


class TriggerSchedule(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="trigger"):
    """Run a schedule once, in addition to its regular occurrences. `forced` ignores the overlap policy.

    Result: the task ID, or "" if the run is queued behind an earlier one. `key` is an idempotency key.
    """

    namespace: NamePart
    name: NamePart
    task: TaskId
    forced: bool = False
    key: Key = ""
    priority_offset_ms: PriorityOffset | None = None
    """The offset from the accepting peer's priority policy, or None for the built-in policy."""
