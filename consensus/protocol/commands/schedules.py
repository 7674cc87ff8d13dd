"""Recurring tasks: set, dropped, paused, and their occasions fired."""

from typing import Annotated

import msgspec

from quorate.scheduling.cron.schedule import ScheduleSpec
from quorate.scheduling.model.options import PriorityOffset
from quorate.scheduling.model.task import Count, Ms, TaskId

NamePart = Annotated[str, msgspec.Meta(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$(?!\n)")]
"""Of the address of a schedule, `namespace/name`."""
Problem = Annotated[str, msgspec.Meta(max_length=500)]
Key = Annotated[str, msgspec.Meta(max_length=200)]


class SetSchedule(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="schedule_set"):
    """Make or change one. `next_ms`: its next occasion, as the peer that was asked reckons; while rule and zone stay
    what they are, so does the occasion that was next.
    """

    namespace: NamePart
    name: NamePart
    spec: ScheduleSpec
    next_ms: Ms


class DeleteSchedule(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="schedule_drop"):
    """Its live tasks go on; occasions that wait for one of them to end are dropped with it."""

    namespace: NamePart
    name: NamePart


class PauseSchedule(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="schedule_pause"):
    namespace: NamePart
    name: NamePart


class ResumeSchedule(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="schedule_resume"):
    """`next_ms`: the first occasion from now on, reckoned for what was asked under `generation`. Those of the pause
    were not missed: nobody wanted them."""

    namespace: NamePart
    name: NamePart
    generation: Count
    next_ms: Ms


class FireSchedule(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="fire"):
    """What becomes of a due occasion, decided by the leader; accepted only if `generation` and `due_ms` are those of
    the schedule, so each occasion is decided once.

    `fires_ms`: the occasion that creates `task` (0: none does). `next_ms`: the next one to be decided (0: there is
    none, and `problem` says why).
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
    head_start_ms: PriorityOffset | None = None
    """What a policy of the leader has decided for the task; None: the built-in rule."""


class TriggerSchedule(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="trigger"):
    """A task now, beside the occasions. `forced`: whatever the overlap rule says. Done value: the id of the task, ""
    when it waits for an earlier one to end; the same key again: the same answer.
    """

    namespace: NamePart
    name: NamePart
    task: TaskId
    forced: bool = False
    key: Key = ""
    head_start_ms: PriorityOffset | None = None
    """As in `Fire`, by the peer that was asked."""
