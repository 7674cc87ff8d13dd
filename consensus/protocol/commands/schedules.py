"""Commands that create, delete, pause and fire schedules."""

from typing import Annotated

import msgspec

from quorate.consensus.protocol.bounds import Index
from quorate.consensus.protocol.commands.entry import LogStruct
from quorate.scheduling.cron.schedule import ScheduleSpec
from quorate.scheduling.model.options import PriorityOffset
from quorate.scheduling.model.schedules import NamePart
from quorate.scheduling.model.task import Count, Ms, TaskId

Problem = Annotated[str, msgspec.Meta(max_length=500)]


class ScheduleCommand(LogStruct, frozen=True):
    namespace: NamePart
    name: NamePart


class SetSchedule(ScheduleCommand, frozen=True, tag="schedule_set"):
    """Create or update a schedule.

    `next_ms` is the time of the next run, computed by the peer that received the request. An update that changes
    neither the schedule's timing rule nor its time zone ignores `next_ms` and keeps the stored time.
    """

    spec: ScheduleSpec
    next_ms: Ms
    computed_ms: Ms | None = None
    """The time from which `next_ms` was computed. If it is far from the cluster's, the leader computes it again."""


class DeleteSchedule(ScheduleCommand, frozen=True, tag="schedule_drop"):
    """Delete a schedule and its queued occurrences. Tasks that it has already created continue."""


class PauseSchedule(ScheduleCommand, frozen=True, tag="schedule_pause"):
    """Pause a schedule until it is resumed."""


class ResumeSchedule(ScheduleCommand, frozen=True, tag="schedule_resume"):
    """Resume a paused schedule, with its next run at `next_ms`.

    `generation` is the version of the schedule from which that time was computed. Runs that would have been due during
    the pause do not count as missed.
    """

    generation: Index
    next_ms: Ms
    computed_ms: Ms | None = None
    """See `SetSchedule.computed_ms`."""


class FireSchedule(ScheduleCommand, frozen=True, tag="fire"):
    """Create the task for a schedule that is due, and advance the schedule to its next run.

    The command is accepted only if the schedule still has the version `generation` and the due time `due_ms`, so no run
    is processed twice. `fires_ms` is the scheduled time of the new task, or 0 if no task is to be created. `next_ms` is
    the time of the next run. If that cannot be computed, it is 0 and `problem` says why.
    """

    generation: Index
    due_ms: Ms
    fires_ms: Ms
    next_ms: Ms
    task: TaskId
    not_before_ms: Ms = 0
    missed: Count = 0
    problem: Problem = ""
    priority_offset_ms: PriorityOffset | None = None
    """How far a priority plugin moves the new task forward in its queue, or None if no plugin is used."""


class TriggerSchedule(ScheduleCommand, frozen=True, tag="trigger"):
    """Run a schedule once, in addition to its regular occurrences. `forced` ignores the overlap policy.

    Result: the task ID, or "" if the run is queued behind an earlier one.
    """

    task: TaskId
    forced: bool = False
    priority_offset_ms: PriorityOffset | None = None
    """How far a priority plugin moves the new task forward in its queue, or None if no plugin is used."""


class ExpireDeclarations(LogStruct, frozen=True, tag="undeclare"):
    """Let the releases that live peers run take over from those whose last worker has gone."""
