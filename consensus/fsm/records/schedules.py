"""Schedule records and their index.

Invariant: a schedule's record counts its past runs but does not list their tasks. The list of its unfinished tasks is
computed from the task table, so the list cannot become outdated.
"""

from collections.abc import Mapping

import msgspec

from quorate.consensus.fsm.records.sorted_index import Groups, LargeGroups, Lookup, SortedIndex, SortedSet
from quorate.consensus.protocol.bounds import Index
from quorate.scheduling.cron.schedule import FiredSpan, QueuedOccurrence, ScheduleSpec
from quorate.scheduling.messages import Detail
from quorate.scheduling.model.task import Count, HlcTimestamp, Ms, Task, TaskId

ScheduleKey = tuple[str, str]
"""The (namespace, name) of a schedule."""


class ScheduleRecord(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    """A schedule and its progress. Field order is the storage format, so only append fields."""

    namespace: str
    name: str
    spec: ScheduleSpec
    generation: Index
    """The schedule's version: the log index of its last change. Commands based on an older version are rejected."""
    next_ms: Ms
    """Time of the next occurrence, or 0 if there is none."""
    set_stamp: HlcTimestamp
    paused: bool = False
    problem: Detail = ""
    """Why the next occurrence could not be computed, or why the last one created no task."""
    last_ms: Ms = 0
    """Time of the last occurrence that fired."""
    last_task: str = ""
    fired: Count = 0
    skipped: Count = 0
    """Number of occurrences that created no task because of the overlap policy or a limit."""
    missed: Count = 0
    """Number of scheduled runs that never took place because their time was missed, for example in an outage."""
    triggered: Count = 0
    waiting: list[QueuedOccurrence] = []
    declared_by: list[str] = []
    """The applications that last declared the schedule in code, sorted. Empty if a client created the schedule."""
    starts_ms: Ms = 0
    """The timestamp up to which the occurrences are processed. The leader computes a missing `next_ms` from it."""
    fired_spans: list[FiredSpan] = []
    """Ascending time spans that contain every occurrence that has fired, so that none repeats if time goes back."""
    release: Count = 0
    """The `ReleaseRecord.number` of the code that has declared `spec`."""

    @property
    def has_releasable_run(self) -> bool:
        """Whether a queued run starts as soon as the earlier ones have ended. A pause does not stop a manual run."""
        # `occurrence_ms` is 0 for a manual run.
        return bool(self.waiting) and not (self.paused and self.waiting[0].occurrence_ms)

    @property
    def address(self) -> ScheduleKey:
        return self.namespace, self.name

    @property
    def full_name(self) -> str:
        return f"{self.namespace}/{self.name}"


class ScheduleIndex:
    """In-memory index of schedules, rebuilt on restore."""

    def __init__(self, schedules: Mapping[ScheduleKey, ScheduleRecord]) -> None:
        self._schedules = schedules
        self.due: SortedIndex[tuple[int, ScheduleKey]] = SortedIndex()
        """The time of the next occurrence of each active schedule."""
        self.releasable: SortedSet[ScheduleKey] = SortedSet()
        """The schedules whose queued run can start because the previous run has ended."""
        self.live: Groups[str, int] = Groups()
        """The `seq` of the unfinished tasks, by the full name of their schedule."""
        self.runs: Groups[str, TaskId] = Groups()
        """The runs that have not ended completely, by the full name of their schedule.

        A run is listed once for each of these: its unfinished task, its stopping handler and its abandoned children.
        An unfinished task that waits in `retries` adds no entry.
        """
        self.retries: LargeGroups[str, tuple[int, int]] = LargeGroups()
        """The manual retries that wait until their schedule has no other run, by the full name of that schedule.

        Each item has the task's `key_turn`, which orders the waiting tasks, and its `seq`.
        """
        self.retryable: SortedSet[str] = SortedSet()
        """The full names of the schedules that have `retries` and no `runs`."""
        self.stalled: Lookup[ScheduleKey, ScheduleRecord] = Lookup()
        """The active schedules whose next occurrence could not be computed."""
        self.uncomputed: Lookup[ScheduleKey, ScheduleRecord] = Lookup()
        """The active schedules that wait for the leader to compute their next occurrence."""

    def adjust(self, schedule: ScheduleRecord, change: int) -> None:
        """Add a schedule to the indexes if `change` is 1, or remove it if `change` is -1.

        A schedule is `releasable` if it has a queued run that can start now, because all earlier runs have ended. A
        paused schedule can be releasable too, because a pause does not stop a manually triggered run.
        """
        if schedule.has_releasable_run and schedule.full_name not in self.runs:
            self.releasable.adjust(schedule.address, change)
        if schedule.paused:
            return
        if schedule.next_ms:
            self.due.adjust((schedule.next_ms, schedule.address), change)
        elif schedule.problem:  # The next occurrence could not be computed.
            self.stalled.adjust(schedule.address, schedule, change)
        else:  # The leader has yet to compute the next occurrence.
            self.uncomputed.adjust(schedule.address, schedule, change)

    def adjust_run(self, full_name: str, run: TaskId, change: int) -> None:
        """Add one entry to `runs` if `change` is 1, or remove one if `change` is -1.

        The schedule's queued run or manual retry may start only while it has no such entry, so `releasable` and
        `retryable` are updated too. A run can outlast its schedule, so the schedule may no longer exist.
        """
        self.runs.adjust(full_name, run, change)
        self._update_retryable(full_name)
        namespace, _, name = full_name.partition("/")
        schedule = self._schedules.get((namespace, name))
        if schedule is not None and schedule.has_releasable_run:
            self.releasable.include(schedule.address, is_member=full_name not in self.runs)

    def adjust_task(self, task: Task, change: int) -> None:
        """Add an unfinished task of a schedule to the indexes if `change` is 1, or remove it if `change` is -1."""
        self.live.adjust(task.schedule, task.seq, change)
        if task.key_turn:  # A manual retry that waits for its turn does not count as a run yet.
            self.retries.adjust(task.schedule, (task.key_turn, task.seq), change)
            self._update_retryable(task.schedule)
        else:
            self.adjust_run(task.schedule, task.id, change)

    def _update_retryable(self, full_name: str) -> None:
        self.retryable.include(full_name, full_name in self.retries and full_name not in self.runs)
