"""Schedule records and their index.

Invariant: a schedule's record counts its past runs but does not list their tasks. The list of its unfinished tasks is
computed from the task table, so the list cannot become outdated.
"""

import msgspec

from quorate.consensus.fsm.records.sorted_index import SortedIndex
from quorate.scheduling.cron.schedule import FiredSpan, QueuedOccurrence, ScheduleSpec
from quorate.scheduling.model.task import Count, HlcTimestamp, Ms, Task, TaskId

Address = tuple[str, str]
"""The (namespace, name) of a schedule."""
Due = tuple[int, str, str]


class TriggerRecord(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The task created by a manual trigger with an idempotency key."""

    key: str
    task: TaskId


class ScheduleSource(msgspec.Struct, frozen=True, array_like=True):
    """The definition of a schedule that one peer last advertised."""

    peer: str
    spec: ScheduleSpec
    revision: Count
    """Orders the definitions of one schedule by the time at which they were deployed."""
    outdated: bool = False
    """Whether the peer has been offline since another peer stopped declaring the schedule."""


class ScheduleRecord(msgspec.Struct, array_like=True):
    """A schedule and its progress. Field order is the storage format, so only append fields."""

    namespace: str
    name: str
    spec: ScheduleSpec
    generation: Count
    """The schedule's version: the log index of its last change. Commands based on an older version are rejected."""
    next_ms: Ms
    """Time of the next occurrence, or 0 if there is none."""
    set_stamp: HlcTimestamp
    paused: bool = False
    problem: str = ""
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
    triggers: list[TriggerRecord] = []
    """Recent manual triggers, oldest first."""
    sources: list[ScheduleSource] = []
    """The peers that declare the schedule in code, sorted by ID. Empty if a client created the schedule."""
    starts_ms: Ms = 0
    """The timestamp up to which the occurrences are processed. The leader computes a missing `next_ms` from it."""
    fired_spans: list[FiredSpan] = []
    """Ascending time spans that contain every occurrence that has fired, so that none repeats if time goes back."""

    def source_of(self, peer: str) -> ScheduleSource | None:
        return next((source for source in self.sources if source.peer == peer), None)

    def can_expire(self, peer: str, *, is_member: bool) -> bool:
        """Return whether the declaration of an offline peer may be dropped.

        A paused schedule is kept for a member, so that it is still paused if the member returns with the same code.
        """
        source = self.source_of(peer)
        return source is not None and (not is_member or (source.outdated and not self.paused))

    @property
    def address(self) -> Address:
        return self.namespace, self.name

    @property
    def full_name(self) -> str:
        return f"{self.namespace}/{self.name}"


class ScheduleIndex:
    """In-memory index of schedules, rebuilt on restore."""

    def __init__(self) -> None:
        self.due: SortedIndex[Due] = SortedIndex()
        """(time of the next occurrence, namespace, name) for each active schedule."""
        self.releasable: SortedIndex[Due] = SortedIndex()
        """The schedules whose queued run can start because the previous run has ended, as (0, namespace, name)."""
        self.live: dict[str, dict[TaskId, None]] = {}
        """Unfinished tasks by the full name of their schedule."""
        self.stopped: dict[Address, None] = {}
        """Schedules that are not paused but have no next occurrence."""
        self.uncomputed: dict[Address, None] = {}
        """The stopped schedules that wait for the leader to compute their next occurrence."""

    def add(self, schedule: ScheduleRecord) -> None:
        """Index a new or changed schedule."""
        if schedule.next_ms and not schedule.paused:
            self.due.add((schedule.next_ms, *schedule.address))
        elif not schedule.paused:
            self.stopped[schedule.address] = None
            if not schedule.problem:
                self.uncomputed[schedule.address] = None
        if self._is_releasable(schedule):
            self.releasable.add((0, *schedule.address))

    def remove(self, schedule: ScheduleRecord) -> None:
        """Remove a schedule from the index. Call this before changing the record."""
        if schedule.next_ms and not schedule.paused:
            self.due.remove((schedule.next_ms, *schedule.address))
        elif not schedule.paused:
            del self.stopped[schedule.address]
            self.uncomputed.pop(schedule.address, None)
        if self._is_releasable(schedule):
            self.releasable.remove((0, *schedule.address))

    def begin(self, task: Task, full_name: str, schedules: dict[Address, ScheduleRecord]) -> None:
        """Add a new or retried task to the unfinished tasks of its schedule."""
        live = self.live.setdefault(full_name, {})
        schedule = schedules.get(_address(full_name)) if not live else None
        if schedule is not None and self._is_releasable(schedule):
            self.releasable.remove((0, *schedule.address))
        live[task.id] = None

    def end(self, task: Task, full_name: str, schedules: dict[Address, ScheduleRecord]) -> None:
        """Record that a task of a schedule has ended."""
        live = self.live[full_name]
        del live[task.id]
        if live:
            return
        del self.live[full_name]
        schedule = schedules.get(_address(full_name))
        if schedule is not None and self._is_releasable(schedule):
            self.releasable.add((0, *schedule.address))

    def _is_releasable(self, schedule: ScheduleRecord) -> bool:
        return bool(schedule.waiting) and not schedule.paused and not self.live.get(schedule.full_name)


def _address(full_name: str) -> Address:
    namespace, _, name = full_name.partition("/")
    return namespace, name
