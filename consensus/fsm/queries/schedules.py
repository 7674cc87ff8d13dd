"""Queries for schedules."""

from collections.abc import Iterator

from quorate.consensus.fsm.records.schedules import ScheduleRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks.schedules import validate_next
from quorate.consensus.protocol.rejections import expand_summary
from quorate.scheduling.cron.schedule import fired_until_ms
from quorate.scheduling.model.hlc import format_rfc3339
from quorate.scheduling.model.task import TaskId


class ScheduleQueries:
    """Read-only view of the replicated schedules."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.records = store.schedules.records
        """Schedules by (namespace, name)."""
        self.uncomputed = store.schedule_index.uncomputed
        """The addresses of the schedules whose next occurrence the leader has yet to compute."""

    def get(self, namespace: str, name: str) -> ScheduleRecord | None:
        return self._store.schedules.records.get((namespace, name))

    def in_namespace(self, namespace: str) -> list[ScheduleRecord]:
        """Return the schedules of a namespace (of all namespaces if empty), sorted by name."""
        records = self._store.schedules.records
        return [records[key] for key in sorted(records) if not namespace or key[0] == namespace]

    def live(self, schedule: ScheduleRecord) -> list[TaskId]:
        """Return the IDs of a schedule's unfinished tasks, oldest first."""
        tasks = self._store.tasks.records
        return sorted(self._store.schedule_index.live.get(schedule.full_name, ()), key=lambda task: tasks[task].seq)

    def problem_of(self, schedule: ScheduleRecord) -> str:
        """Return why a schedule is stalled or its last occurrence created no task, or "" if it is healthy."""
        if until_ms := self.repeats_until_ms(schedule):
            return f"the clock was set back, and the occurrences until {format_rfc3339(until_ms)} have already run"
        rejection = None if schedule.problem else validate_next(self._store, schedule)
        return expand_summary(schedule.problem) if rejection is None else f"{rejection.reason}: {rejection.detail}"

    def repeats_until_ms(self, schedule: ScheduleRecord) -> int:
        """Return the time until which an active schedule's next occurrences have already fired, or 0."""
        return 0 if schedule.paused else fired_until_ms(schedule.fired_spans, schedule.next_ms)

    def next_ms(self) -> int | None:
        """Return the time of the earliest upcoming occurrence of any schedule, or None."""
        due = self._store.schedule_index.due
        return due[0][0] if due else None

    def stalled(self) -> list[ScheduleRecord]:
        """Return the schedules whose next occurrence could not be computed, sorted by name."""
        records = self._store.schedules.records
        return [records[address] for address in sorted(self._store.schedule_index.stopped) if records[address].problem]

    def due(self, now_ms: int) -> Iterator[ScheduleRecord]:
        """Iterate over the schedules that are due at `now_ms`, earliest first."""
        records = self._store.schedules.records
        for at_ms, namespace, name in self._store.schedule_index.due:
            if at_ms > now_ms:
                return
            yield records[namespace, name]
