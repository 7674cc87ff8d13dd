"""The record of a recurring task, and what is derived from it.

Law: what an occasion has brought about is told by the counters; which of its tasks live is derived from the tasks
themselves, so the two can never disagree.
"""

import msgspec

from quorate.consensus.fsm.records.sorted_index import SortedIndex
from quorate.scheduling.cron.schedule import QueuedOccurrence, ScheduleSpec
from quorate.scheduling.model.task import Count, HlcTimestamp, Ms, Task, TaskId

Address = tuple[str, str]
"""(namespace, name)."""
Due = tuple[int, str, str]


class TriggerRecord(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What was answered to a key."""

    key: str
    task: TaskId


class ScheduleRecord(msgspec.Struct, array_like=True):
    """Field order is the storage format: append only."""

    namespace: str
    name: str
    spec: ScheduleSpec
    generation: Count
    """The log index of its last change: whoever reckons for an older one reckons for something else."""
    next_ms: Ms
    """The occasion that is decided next; 0: there is none."""
    set_stamp: HlcTimestamp
    paused: bool = False
    problem: str = ""
    """Why no further occasion could be reckoned, or why the last one created no task."""
    last_ms: Ms = 0
    """The last occasion that fired."""
    last_task: str = ""
    fired: Count = 0
    skipped: Count = 0
    """Occasions that created no task because one of an earlier occasion was live, or too many waited or lived."""
    missed: Count = 0
    """Occasions that nobody could fire in time and that were not caught up."""
    triggered: Count = 0
    waiting: list[QueuedOccurrence] = []
    triggers: list[TriggerRecord] = []
    """The last keys, oldest first."""

    @property
    def address(self) -> Address:
        return self.namespace, self.name

    @property
    def full_name(self) -> str:
        return f"{self.namespace}/{self.name}"


class ScheduleIndex:
    """Derived: by next occasion, live tasks by schedule, and schedules whose waiting occasion may go on."""

    def __init__(self) -> None:
        self.due: SortedIndex[Due] = SortedIndex()
        """(next occasion, namespace, name)."""
        self.releasable: SortedIndex[Due] = SortedIndex()
        """(0, namespace, name) of those with a waiting occasion and no live task."""
        self.live: dict[str, dict[TaskId, None]] = {}
        """Live tasks by the full name of their schedule."""
        self.stopped: dict[Address, None] = {}
        """Those that have no next occasion, although they are not paused."""

    def add(self, schedule: ScheduleRecord) -> None:
        """A record has come, or has changed."""
        if schedule.next_ms and not schedule.paused:
            self.due.add((schedule.next_ms, *schedule.address))
        elif not schedule.paused:
            self.stopped[schedule.address] = None
        if self._is_releasable(schedule):
            self.releasable.add((0, *schedule.address))

    def remove(self, schedule: ScheduleRecord) -> None:
        """The reverse, before the record changes."""
        if schedule.next_ms and not schedule.paused:
            self.due.remove((schedule.next_ms, *schedule.address))
        elif not schedule.paused:
            del self.stopped[schedule.address]
        if self._is_releasable(schedule):
            self.releasable.remove((0, *schedule.address))

    def begin(self, task: Task, full_name: str, schedules: dict[Address, ScheduleRecord]) -> None:
        """A task of a schedule has become live."""
        live = self.live.setdefault(full_name, {})
        schedule = schedules.get(_address(full_name)) if not live else None
        if schedule is not None and self._is_releasable(schedule):
            self.releasable.remove((0, *schedule.address))
        live[task.id] = None

    def end(self, task: Task, full_name: str, schedules: dict[Address, ScheduleRecord]) -> None:
        """A task of a schedule is live no more."""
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
